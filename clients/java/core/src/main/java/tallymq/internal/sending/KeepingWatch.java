package tallymq.internal.sending;

import java.lang.System.Logger.Level;
import java.time.Duration;
import tallymq.internal.common.Deadline;
import tallymq.internal.common.Problems;
import tallymq.internal.tables.Database;
import tallymq.internal.tables.RelayTable;

/** Notices that this process sends half messages, although its producer group keeps its sent rows. */
final class KeepingWatch {
    /** The longest time from the first half message to a look, and between looks during a problem. */
    static final Duration INTERVAL = Duration.ofSeconds(15);
    /** The pause after a look that has found nothing. Most groups never keep their rows. */
    private static final Duration IDLE = Duration.ofMinutes(10);

    private static final String ACTIVITY = "Keeping sent messages";
    private static final String PROBLEM = """
            Producer group %s keeps its sent rows, but this process sends half messages, which leave no copy. \
            A restore of the cluster would lose them. Set `tallymq.mode: relay` here, or run the relay with \
            --keep-sent off.""";

    private final String service;
    private final Database database;
    private final Problems problems;
    /** False in a process that only receives. */
    private volatile boolean hasSent;

    private boolean isUnkept;
    private Deadline idleUntil = Deadline.after(Duration.ZERO);

    KeepingWatch(String service, Database database, Problems problems) {
        this.service = service;
        this.database = database;
        this.problems = problems;
    }

    void noteHalfMessage() {
        hasSent = true;
    }

    /** Never fails, because half messages need neither the table nor a right to it. One thread at a time calls it. */
    void look() {
        if (!hasSent || !idleUntil.hasPassed()) {
            return;
        }
        try {
            isUnkept = database.read(sql -> new RelayTable(sql).isKeeping(service));
        } catch (RuntimeException error) {
            Problems.LOG.log(Level.DEBUG, "tallymq_keeping cannot be read", error);
        }
        if (isUnkept) {
            problems.notice(ACTIVITY, PROBLEM.formatted(service));
        } else {
            problems.clear(ACTIVITY);
            idleUntil = Deadline.after(IDLE);
        }
    }
}
