package tallymq.internal.sending;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import tallymq.internal.common.Deadline;

/**
 * The decisions of this client's ended transactions that the broker has not confirmed. Each is either being sent, or
 * has been given up. Another process may answer the check of the latter, so a flush sends it again to find out.
 */
final class Unconfirmed {
    /** The most memory for decisions that have been given up. */
    private static final int GIVEN_UP_KIB_MAX = 16 << 10;
    /** How long after its due time a check is taken to have been answered. */
    static final Duration CHECK_TIME = Duration.ofMinutes(1);

    private final Duration checkAfter;
    private final Map<String, Decision> byId = new ConcurrentHashMap<>();
    private int givenUpKib;
    /** Until then, a decision that cannot be sent again may wait for its check. */
    private volatile Deadline doubtfulUntil = Deadline.after(Duration.ZERO);

    /** Whether a decision was dropped for lack of memory, and the broker has confirmed none since. */
    private boolean hasOverflowed;

    private boolean isClosed;

    /** {@code sending} completes with whether the broker has confirmed this attempt. */
    private record Decision(Runnable send, int kib, CompletableFuture<Boolean> sending) {
        boolean isGivenUp() {
            return sending.isDone();
        }
    }

    Unconfirmed(Duration checkAfter) {
        this.checkAfter = checkAfter;
    }

    /**
     * Sends a decision.
     *
     * @param kib the memory that {@code send} holds
     * @param send does not block, and leads to {@link #confirm}, {@link #giveUp} or {@link #forget}
     */
    void send(String id, int kib, Runnable send) {
        synchronized (this) {
            var decision = new Decision(send, kib, new CompletableFuture<>());
            byId.put(id, decision);
            if (isClosed) {
                decision.sending().complete(false);
                return;
            }
        }
        send.run();
    }

    /** Notes that the broker needs no decision any more. The id may be that of another process's message. */
    synchronized void confirm(String id) {
        if (hasOverflowed) {
            // No check could come during the outage, so their time begins only now.
            doubtfulUntil = Deadline.after(checkAfter.plus(CHECK_TIME));
            hasOverflowed = false;
        }
        remove(id, /* isConfirmed= */ true);
    }

    /** Takes the name of the error with which a Commit or a Rollback has failed. */
    void noteFailure(String id, String errorName) {
        switch (errorName) {
            // Another process has sent the commit, and then deleted the marker.
            case "ALREADY_COMMITTED" -> confirm(id);
            // The broker forgets a transaction only long after its decision.
            case "HANDLE_EXPIRED" -> confirm(id);
            // As after a restore of the cluster. Each repeat would fail too.
            case "ALREADY_ROLLED_BACK", "WRONG_HANDLE" -> forget(id);
            default -> giveUp(id);
        }
    }

    /** Leaves a decision to a check, or to the next flush. */
    synchronized void giveUp(String id) {
        Decision decision = byId.get(id);
        if (decision == null || decision.isGivenUp()) {
            return;
        }
        if (givenUpKib + decision.kib() > GIVEN_UP_KIB_MAX) {
            forget(id);
            hasOverflowed = true;
            return;
        }
        givenUpKib += decision.kib();
        decision.sending().complete(false);
    }

    /** Leaves a decision to a check alone. Flushes fail until that check has had its time. */
    synchronized void forget(String id) {
        if (!isClosed && byId.containsKey(id)) {
            doubtfulUntil = Deadline.after(checkAfter.plus(CHECK_TIME));
            remove(id, /* isConfirmed= */ false);
        }
    }

    private void remove(String id, boolean isConfirmed) {
        Decision decision = byId.remove(id);
        if (decision != null && !decision.sending().complete(isConfirmed)) {
            givenUpKib -= decision.kib();
        }
    }

    /** Waits for the decisions that are unconfirmed now, and returns whether the broker has them all. */
    boolean flush(Duration timeout) {
        long beganNanos = System.nanoTime();
        long timeoutNanos = Math.max(0, TimeUnit.NANOSECONDS.convert(timeout));
        List<CompletableFuture<Boolean>> attempts =
                List.copyOf(byId.keySet()).stream().map(this::resume).toList();
        boolean isComplete = true;
        try {
            // After a failure it waits on, because the process may be frozen as soon as it returns.
            for (CompletableFuture<Boolean> attempt : attempts) {
                isComplete &= attempt.get(timeoutNanos - (System.nanoTime() - beganNanos), TimeUnit.NANOSECONDS);
            }
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            return false;
        } catch (ExecutionException | TimeoutException unfinished) {
            return false;
        }
        return isComplete && doubtfulUntil.hasPassed();
    }

    /** Returns a decision's current attempt. If the decision has been given up, it begins a new one. */
    private CompletableFuture<Boolean> resume(String id) {
        Decision again;
        synchronized (this) {
            Decision decision = byId.get(id);
            if (decision == null) {
                return CompletableFuture.completedFuture(true);
            }
            if (!decision.isGivenUp() || isClosed) {
                return decision.sending();
            }
            givenUpKib -= decision.kib();
            again = new Decision(decision.send(), decision.kib(), new CompletableFuture<>());
            byId.put(id, again);
        }
        again.send().run();
        return again.sending();
    }

    /** Gives up what is left for good, so that each flush fails at once. */
    synchronized void close() {
        isClosed = true;
        byId.values().forEach(decision -> decision.sending().complete(false));
    }
}
