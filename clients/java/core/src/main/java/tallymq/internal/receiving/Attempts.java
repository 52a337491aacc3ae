package tallymq.internal.receiving;

import java.lang.System.Logger.Level;
import java.util.Deque;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import tallymq.TallyException;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Problems;
import tallymq.internal.common.Threads;

/** The running attempts of a listener, which a timeout or a shutdown can abort. */
final class Attempts {
    private static final int SLOW_AFTER_LEASES = 4;

    private final Listener.Options options;
    private final Problems problems;
    private final ScheduledExecutorService watchdog = Threads.daemons("watchdog", 1);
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

    /** Runs a task once the listener's timeout has passed, unless the result is cancelled. */
    Future<?> atTimeout(Runnable task) {
        return watchdog.schedule(task, options.timeout().toMillis(), TimeUnit.MILLISECONDS);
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
    }
}
