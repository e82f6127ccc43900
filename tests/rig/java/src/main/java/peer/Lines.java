package peer;

import java.io.FileDescriptor;
import java.io.FileOutputStream;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;

/** The lines for the test. Each is flushed. */
final class Lines {
  private final PrintStream stream =
      new PrintStream(new FileOutputStream(FileDescriptor.out), true, StandardCharsets.UTF_8);

  void print(String line) {
    stream.println(line);
  }

  void error(Throwable problem) {
    String text = problem.getClass().getSimpleName() + ": " + problem.getMessage();
    print("error " + text.replaceAll("\\s+", " "));
  }
}
