package tallymq.internal.common;

import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import java.util.TreeMap;

/**
 * What the client knows of its state, without any I/O.
 *
 * @param isLive false only if a restart would help
 * @param isReady false while there is a problem other than blocked messages, a group that is shared with another
 *     schema, or a loop that keeps failing
 * @param problems what currently fails, by activity
 */
public record Health(boolean isLive, boolean isReady, Map<String, String> problems, Optional<Handler> oldestHandler) {
    public static final Health IDLE = new Health(/* isLive= */ true, /* isReady= */ true, Map.of(), Optional.empty());

    public record Handler(String topic, String group, Duration age) {}

    /** Adds a problem that ends the readiness. */
    public Health with(String activity, String problem) {
        var all = new TreeMap<>(problems);
        all.put(activity, problem);
        return new Health(isLive, /* isReady= */ false, all, oldestHandler);
    }
}
