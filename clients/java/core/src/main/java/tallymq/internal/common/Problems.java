package tallymq.internal.common;

import java.lang.System.Logger.Level;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import tallymq.TallyException;

/** The current failures of background work, by activity. Each is logged at most once a minute. */
public final class Problems {
    public static final System.Logger LOG = FallbackLogger.of("tallymq");

    private final Map<String, String> current = new ConcurrentHashMap<>();
    private final Map<String, Deadline> quietUntil = new ConcurrentHashMap<>();

    /** Logs a failure that makes the client unhealthy until {@link #clear}. */
    public void report(String activity, Throwable error) {
        current.put(activity, describe(error));
        warn(activity, error);
    }

    public void clear(String activity) {
        current.remove(activity);
    }

    /** Logs a failure that does not affect the client's health. */
    public void warn(String activity, Throwable error) {
        logRarely(Level.WARNING, activity + " failed, and will be repeated", describe(error));
    }

    /** Logs an event. The number of different events must be bounded. */
    public void logRarely(Level level, String event, String detail) {
        Deadline quiet = quietUntil.get(event);
        if (quiet == null || quiet.hasPassed()) {
            quietUntil.put(event, Deadline.after(Duration.ofMinutes(1)));
            LOG.log(level, event + ": " + detail);
        }
    }

    public Map<String, String> current() {
        return new TreeMap<>(current);
    }

    private static String describe(Throwable error) {
        if (error instanceof TallyException own) {
            return (own.errorName().isEmpty() ? "" : "The broker reports: ") + own.getMessage();
        }
        boolean isSql = Causes.of(error, SQLException.class).findAny().isPresent();
        return (isSql ? "A call to the database has failed: " : "") + Causes.describe(error);
    }
}
