package peer;

import com.fasterxml.jackson.core.JsonFactory;
import com.fasterxml.jackson.core.JsonGenerator;
import java.io.IOException;
import java.io.StringWriter;
import java.io.UncheckedIOException;

/** The events of the comparison, one line of JSON each. */
final class Events {
  private final Lines lines = new Lines();
  private final JsonFactory json = new JsonFactory();

  private interface Fields {
    void write(JsonGenerator line) throws IOException;
  }

  private void print(String event, long at, Fields fields) {
    StringWriter text = new StringWriter();
    try (JsonGenerator line = json.createGenerator(text)) {
      line.writeStartObject();
      line.writeStringField("event", event);
      line.writeNumberField("at", at);
      fields.write(line);
      line.writeEndObject();
    } catch (IOException unexpected) {
      throw new UncheckedIOException(unexpected);
    }
    lines.print(text.toString());
  }

  void ready(String name, String version, String... offers) {
    print(
        "ready",
        System.nanoTime(),
        line -> {
          line.writeStringField("name", name);
          line.writeStringField("version", version);
          line.writeArrayFieldStart("offers");
          for (String offer : offers) {
            line.writeString(offer);
          }
          line.writeEndArray();
        });
  }

  /** The end of a command that was received earlier. */
  void done(String event, long at, long received, String key) {
    print(
        event,
        at,
        line -> {
          line.writeNumberField("received", received);
          line.writeStringField("key", key);
        });
  }

  void following(long at, long received, String key, int count) {
    print(
        "following",
        at,
        line -> {
          line.writeNumberField("received", received);
          line.writeStringField("key", key);
          line.writeNumberField("count", count);
        });
  }

  void turn(int worker, long from, long until) {
    print(
        "turn",
        System.nanoTime(),
        line -> {
          line.writeNumberField("worker", worker);
          line.writeNumberField("from", from);
          line.writeNumberField("until", until);
        });
  }

  void lost(long at, String key) {
    print("lost", at, line -> line.writeStringField("key", key));
  }

  void check(long at, String key, boolean holds, long pause) {
    print(
        "check",
        at,
        line -> {
          line.writeStringField("key", key);
          line.writeBooleanField("holds", holds);
          line.writeNumberField("pause", pause);
        });
  }

  void status(long holds) {
    print("status", System.nanoTime(), line -> line.writeNumberField("holds", holds));
  }

  void error(String command, Throwable failure) {
    print(
        "error",
        System.nanoTime(),
        line -> {
          line.writeStringField("command", command);
          line.writeStringField("text", failure.getClass().getSimpleName() + ": " + failure.getMessage());
        });
  }
}
