package peer;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.function.Consumer;

/** Amazon's DynamoDB lock client as a peer process. The argument chooses its commands. */
public final class Main {
  private Main() {}

  public static void main(String[] arguments) throws IOException {
    Settings settings = Settings.from(System.getenv());
    switch (String.join(" ", arguments)) {
      case "interop" -> interop(settings);
      case "comparison" -> comparison(settings);
      default -> throw new IllegalArgumentException("the one argument is `interop` or `comparison`");
    }
  }

  private static void interop(Settings settings) throws IOException {
    Lines lines = new Lines();
    Interop interop = new Interop(new Locks(settings), lines);
    lines.print("ready " + Locks.NAME + " " + Locks.version());
    serve(Executors.newSingleThreadExecutor(), interop::execute);
  }

  private static void comparison(Settings settings) throws IOException {
    Events events = new Events();
    Comparison comparison = new Comparison(new Locks(settings), events);
    Thread checks = new Thread(() -> comparison.checkHeld(settings.checkMs()), "checks");
    checks.setDaemon(true);
    checks.start();
    events.ready(Locks.NAME, Locks.version(), "keep");
    serve(Executors.newCachedThreadPool(), comparison::execute);
  }

  /** Commands run on other threads, so that the end of the input is noticed while a command waits. */
  private static void serve(ExecutorService threads, Consumer<String> execute) throws IOException {
    BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    for (String line = input.readLine(); line != null && !line.equals("quit"); line = input.readLine()) {
      String command = line;
      threads.execute(() -> execute.accept(command));
    }
    // `halt` instead of `exit`, because shutdown hooks could still release locks.
    Runtime.getRuntime().halt(0);
  }
}
