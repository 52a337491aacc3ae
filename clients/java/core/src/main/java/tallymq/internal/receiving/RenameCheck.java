package tallymq.internal.receiving;

import java.lang.System.Logger.Level;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.jspecify.annotations.Nullable;
import tallymq.TallyException;
import tallymq.internal.broker.Broker;
import tallymq.internal.common.Causes;
import tallymq.internal.common.Deadline;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Problems;
import tallymq.internal.common.Threads;
import tallymq.internal.tables.Database;
import tallymq.internal.tables.InboxRows;
import tallymq.internal.tables.Sql;
import tallymq.internal.tables.SqlErrors;
import tallymq.v1.AdminGrpc;
import tallymq.v1.GetGroupReply;
import tallymq.v1.GetGroupRequest;

/**
 * Notices that a service has been renamed. Its default group would start at the beginning of the topic, and the old
 * group's inbox rows would not count for it. The check must precede the first Receive, after which no group is new.
 */
final class RenameCheck {
    private static final long ASK_MS_MAX = 2000;
    private static final Duration QUERY_MAX = Duration.ofSeconds(5);
    /** If the scan fails so often although transactions begin, a prompt repeat will not cure it. */
    private static final int SCAN_FAILURES_MAX = 3;
    /** Keeps the repeats of such a scan, or of one that is too slow, from loading the database. */
    private static final Duration RESCAN_PAUSE = Duration.ofMinutes(1);

    private static final String APPLIED =
            "This database has applied messages of \"%1$s\" as group \"%2$s\", and none as "
                    + "the default group \"%3$s\", which would apply them again. If the service was renamed, set the group of "
                    + "its @TallyListener or Subscription to \"%2$s\". If it does other work, set that group to \"%3$s\".";
    private static final String INCOMPLETE =
            "The listener waits for a complete scan of the inbox, to tell whether the service was renamed. "
                    + "Set the group of the @TallyListener or Subscription of \"%s\": to the old name after a rename, or else "
                    + "to \"%s\". %s";

    private final Listener.Options options;
    private final Set<String> ownGroups;
    private final boolean refuses;
    private final Database database;
    private final Broker broker;
    private final Problems problems;
    private final String activity;
    /** What the inbox has answered, so that a wait for the broker does not scan it again. */
    private @Nullable String oldGroup;

    private int scanFailures;
    private Deadline nextScan = Deadline.after(Duration.ZERO);
    /** What health says until that scan. */
    private String waitText = "";

    /** The listener must never receive, so that its group stays new and the next start refuses too. */
    static final class RefusedException extends TallyException {
        private static final long serialVersionUID = 1;

        RefusedException(String message) {
            super(message);
        }
    }

    /** What the broker knows of the group on this topic. */
    private enum GroupState {
        STARTED,
        NEW,
        UNKNOWN
    }

    /** {@code ownGroups} are those in which this client consumes the topic. The caller may add to them. */
    RenameCheck(
            Listener.Options options,
            Set<String> ownGroups,
            boolean refuses,
            Database database,
            Broker broker,
            Problems problems) {
        this.options = options;
        this.ownGroups = ownGroups;
        this.refuses = refuses;
        this.database = database;
        this.broker = broker;
        this.problems = problems;
        this.activity = "Checking the default group of topic " + options.topic();
    }

    /**
     * Returns whether the listener may receive. Otherwise health names the wait, and the caller asks again.
     *
     * @throws RefusedException if the service seems renamed, and the client refuses that
     */
    boolean passes() throws InterruptedException {
        try {
            verify();
            problems.clear(activity);
            return true;
        } catch (RefusedException refusal) {
            throw refusal;
        } catch (TallyException error) {
            problems.report(activity, error);
            return false;
        }
    }

    /** Reports a refusal that has come too late to fail the start. */
    void report(RefusedException refusal) {
        problems.reportFatal(activity, String.valueOf(refusal.getMessage()));
    }

    private void verify() throws InterruptedException {
        GroupState state = askBroker();
        if (state == GroupState.STARTED) {
            return;
        }
        if (oldGroup == null) {
            oldGroup = askInbox().orElse(null);
        }
        if (oldGroup == null) {
            return;
        }
        String applied = APPLIED.formatted(options.topic(), oldGroup, options.group());
        if (!refuses) {
            problems.addNotice("Suspecting a rename on topic " + options.topic(), applied);
        } else if (state == GroupState.NEW) {
            throw new RefusedException(applied + " The listener has not started.");
        } else {
            // A group that has run before may have had all of its rows pruned.
            throw new TallyException("The listener waits until the broker says whether its group is new. " + applied);
        }
    }

    private GroupState askBroker() throws InterruptedException {
        var request = GetGroupRequest.newBuilder().setName(options.group()).build();
        var call = broker.start(AdminGrpc.getGetGroupMethod(), request);
        GetGroupReply reply;
        try {
            reply = call.get(ASK_MS_MAX, TimeUnit.MILLISECONDS);
        } catch (ExecutionException failed) {
            boolean isNew = failed.getCause() instanceof TallyException error
                    && error.errorName().equals("UNKNOWN_GROUP");
            return isNew ? GroupState.NEW : GroupState.UNKNOWN;
        } catch (TimeoutException silence) {
            return GroupState.UNKNOWN;
        } finally {
            call.cancel(true);
        }
        boolean hasStarted = reply.getGroup().getQueuesList().stream()
                .anyMatch(queue -> queue.getTopic().equals(options.topic()) && !queue.getUnstarted());
        if (hasStarted) {
            return GroupState.STARTED;
        }
        return reply.getMissingShardsCount() == 0 ? GroupState.NEW : GroupState.UNKNOWN;
    }

    /** JDBC ignores an interrupt, so the scan has its own thread, for which neither a stop nor the JVM waits. */
    private Optional<String> askInbox() throws InterruptedException {
        if (!nextScan.hasPassed()) {
            throw new TallyException(waitText);
        }
        var scan = new FutureTask<>(() -> database.read(this::scan));
        Threads.named("rename-check", /* daemon= */ true).newThread(scan).start();
        try {
            return scan.get();
        } catch (ExecutionException failed) {
            Optional<ScanException> failure =
                    Causes.of(failed, ScanException.class).findFirst();
            if (failure.isEmpty()) {
                // No transaction could begin, so no handler could run either.
                throw failed.getCause() instanceof TallyException error
                        ? error
                        : new TallyException("TallyMQ cannot use the database: " + Causes.describe(failed), failed);
            }
            skipOrRepeat(failure.get());
            return Optional.empty();
        } finally {
            scan.cancel(true);
        }
    }

    private Optional<String> scan(Sql sql) {
        try {
            return new InboxRows(sql, options.group(), options.topic()).findPredecessor(ownGroups, QUERY_MAX);
        } catch (SQLException | RuntimeException error) {
            throw new ScanException(error);
        }
    }

    /** Returns if the listener starts unchecked, as when it may not read the inbox. Throws to repeat the scan. */
    private void skipOrRepeat(ScanException failure) {
        boolean isForbidden = SqlErrors.isForbidden(failure);
        // MariaDB's driver also reports a killed connection as a timeout.
        boolean isSlow = SqlErrors.isQueryTimeout(failure) && !SqlErrors.isLostConnection(failure);
        if (SqlErrors.isLocked(failure) || (!isForbidden && !isSlow && ++scanFailures < SCAN_FAILURES_MAX)) {
            throw failure;
        }
        if (refuses && !isForbidden) {
            nextScan = Deadline.after(RESCAN_PAUSE);
            waitText = INCOMPLETE.formatted(options.topic(), options.group(), failure.getMessage());
            throw new TallyException(waitText);
        }
        String text = "The listener of %s starts without the check for a renamed service. %s";
        Problems.LOG.log(Level.WARNING, text.formatted(options.name(), failure.getMessage()));
    }

    /** A failure of the scan's own statements. */
    private static final class ScanException extends TallyException {
        private static final long serialVersionUID = 1;

        ScanException(Exception cause) {
            super("TallyMQ cannot read tallymq_inbox in the database: " + Causes.describe(cause), cause);
        }
    }
}
