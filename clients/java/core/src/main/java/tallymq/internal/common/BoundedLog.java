package tallymq.internal.common;

import java.lang.System.Logger.Level;
import java.time.Duration;

/** Logs one kind of event at most ten times a minute, so that a storm does not use up an error tracker's quota. */
public final class BoundedLog {
    private static final int LINES_MAX = 10;

    private final Level level;
    private final String lastNote;
    private Deadline windowEnd = Deadline.after(Duration.ZERO);
    private int events;

    /** The kind is a plural, such as "dead letters". */
    public BoundedLog(Level level, String kind) {
        this.level = level;
        this.lastNote = " (further " + kind + " are not logged for up to a minute)";
    }

    public void log(String text, Throwable error) {
        int count = countEvent();
        if (count <= LINES_MAX) {
            Problems.LOG.log(level, count == LINES_MAX ? text + lastNote : text, error);
        }
    }

    /** Returns the number of events in the current minute, including this one. */
    private synchronized int countEvent() {
        if (windowEnd.hasPassed()) {
            windowEnd = Deadline.after(Duration.ofMinutes(1));
            events = 0;
        }
        return ++events;
    }
}
