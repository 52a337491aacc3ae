package tallymq.internal.receiving;

import java.lang.System.Logger.Level;
import java.util.Deque;
import java.util.Optional;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import tallymq.TallyException;
import tallymq.internal.common.Health;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Problems;
import tallymq.internal.common.Threads;

/** The running attempts of a listener, which a timeout or a shutdown can abort. */
final class Attempts {
    private static final int SLOW_AFTER_LEASES = 4;
    /** The time for a handler to answer its interrupt, before its worker goes on without it. */
    private static final long ABANDON_AFTER_MS = 500;

    private final Listener.Options options;
    private final Problems problems;
    private final ScheduledExecutorService watchdog = Threads.daemons("watchdog", 1);
    /** Separate, because it may wait for a connection that only the watchdog can free. */
    private final ExecutorService cleanup = Threads.daemons("cleanup", 1);
    /** The newest first, so that a stop closes a handler's connection before it interrupts the interceptors. */
    private final Deque<Attempt> running = new ConcurrentLinkedDeque<>();

    private volatile boolean stopped;

    Attempts(Listener.Options options, Problems problems) {
        this.options = options;
        this.problems = problems;
    }

    /** Begins an attempt on this thread, which must also end it. Throws a TallyException after {@link #stop}. */
    Attempt begin(Received message) {
        var attempt = new Attempt(message, options.lease().multipliedBy(SLOW_AFTER_LEASES));
        // Before the test, so that a concurrent stop either sees the attempt or is seen.
        running.addFirst(attempt);
        if (stopped) {
            end(attempt);
            throw new TallyException("The listener has stopped.");
        }
        return attempt;
    }

    void end(Attempt attempt) {
        attempt.end();
        running.remove(attempt);
        Thread.interrupted(); // Neither an abort nor the handler may leave the worker interrupted.
    }

    /**
     * Aborts an attempt at the listener's timeout, unless the result is cancelled.
     *
     * @param afterAbort may block
     * @param afterAbandon runs if the handler does not return even then, and the listener abandons such calls
     */
    Future<?> limit(Attempt attempt, Runnable afterAbort, Runnable afterAbandon) {
        Runnable abandon = () -> {
            if (options.abandonsCalls() && attempt.abandon()) {
                running.removeIf(attempt::hasSameDelivery);
                afterAbandon.run();
            }
        };
        Runnable abort = () -> {
            attempt.abort(Attempt.Abort.TIMEOUT);
            if (attempt.abortReason() == Attempt.Abort.TIMEOUT) {
                cleanup.execute(afterAbort);
                watchdog.schedule(abandon, ABANDON_AFTER_MS, TimeUnit.MILLISECONDS);
            }
        };
        return watchdog.schedule(abort, options.timeout().toMillis(), TimeUnit.MILLISECONDS);
    }

    Optional<Health.Handler> oldest() {
        return Optional.ofNullable(running.peekLast())
                .map(attempt -> new Health.Handler(options.topic(), options.group(), attempt.age()));
    }

    /** Renewals would hide a handler that hangs, or whose connection has died in silence. */
    void warnOfSlowHandlers() {
        String event = "A handler of " + options.name() + " is slow or stuck, and holds back its message";
        running.stream()
                .filter(Attempt::isSlow)
                .forEach(attempt -> problems.logRarely(Level.WARNING, event, attempt.toString()));
    }

    /** Aborts the handlers that are still running, and begins no others. */
    void stop() {
        stopped = true;
        running.forEach(attempt -> watchdog.execute(() -> attempt.abort(Attempt.Abort.SHUTDOWN)));
        watchdog.shutdown();
        cleanup.shutdown();
    }
}
