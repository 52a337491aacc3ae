package tallymq.internal.common;

import java.time.Duration;
import java.util.Map;
import java.util.Optional;

/**
 * What the client knows of its state, without any I/O.
 *
 * @param isLive false only if a restart would help
 * @param problems what currently fails, by activity
 */
public record Health(boolean isLive, Map<String, String> problems, Optional<Handler> oldestHandler) {
    public record Handler(String topic, String group, Duration age) {}
}
