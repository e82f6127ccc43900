package peer;

import java.net.URI;
import java.time.Duration;
import java.util.Map;
import java.util.Optional;

/** The settings from the environment, see tests/rig/src/peer/settings.rs. */
record Settings(
    URI endpoint,
    String table,
    String owner,
    long leaseMs,
    long heartbeatMs,
    long checkMs,
    Optional<Long> pollMs,
    Optional<Duration> attemptTimeout,
    boolean updateExisting) {

  static Settings from(Map<String, String> environment) {
    return new Settings(
        URI.create(required(environment, "PEER_ENDPOINT")),
        required(environment, "PEER_TABLE"),
        required(environment, "PEER_OWNER"),
        Long.parseLong(required(environment, "PEER_LEASE_MS")),
        Long.parseLong(required(environment, "PEER_HEARTBEAT_MS")),
        Long.parseLong(environment.getOrDefault("PEER_CHECK_MS", "5")),
        Optional.ofNullable(environment.get("PEER_POLL_MS")).map(Long::valueOf),
        Optional.ofNullable(environment.get("PEER_ATTEMPT_TIMEOUT_MS")).map(Long::valueOf).map(Duration::ofMillis),
        // Only for this client: it has two ways to write an acquisition, which keep different parts of a record.
        environment.getOrDefault("PEER_UPDATE_EXISTING", "0").equals("1"));
  }

  Settings withOwner(String name) {
    return new Settings(endpoint, table, name, leaseMs, heartbeatMs, checkMs, pollMs, attemptTimeout, updateExisting);
  }

  private static String required(Map<String, String> environment, String name) {
    String value = environment.get(name);
    if (value == null) {
      throw new IllegalArgumentException(name + " is not set");
    }
    return value;
  }
}
