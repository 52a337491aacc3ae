package tallymq.internal.receiving;

import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.function.BooleanSupplier;
import java.util.function.Function;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;
import tallymq.internal.broker.Broker;
import tallymq.internal.common.Deadline;
import tallymq.internal.common.Health;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Problems;
import tallymq.internal.common.Threads;

/** Handles a listener's messages on its threads, and reports their outcomes. */
final class Workers {
    private static final Duration OUTAGE_PAUSE = Duration.ofSeconds(1);
    private static final Duration SUSPECT_OUTCOME_WAIT = Duration.ofSeconds(5);

    private final Listener listener;
    private final Listener.Options options;
    private final Function<Call, Outcome> applier;
    private final BooleanSupplier mayBePartialOutage;
    private final Attempts attempts;
    private final Gate gate;
    private final Problems problems;
    private final ScheduledExecutorService timer;
    private final ExecutorService threads;
    private final CallThreads calls;
    private final Backlog backlog;
    private final Leases leases;
    private final ParkedMessages parked;
    private final FailureLog failures;
    private final String activity;
    private @Nullable Future<?> renewals;

    Workers(
            Listener listener,
            Function<Call, Outcome> applier,
            BooleanSupplier mayBePartialOutage,
            Attempts attempts,
            Gate gate,
            Broker broker,
            Problems problems) {
        this.listener = listener;
        this.options = listener.options();
        this.applier = applier;
        this.mayBePartialOutage = mayBePartialOutage;
        this.attempts = attempts;
        this.gate = gate;
        this.problems = problems;
        this.timer = broker.timer();
        this.threads = Threads.daemons(options.topic(), options.concurrency());
        this.calls = new CallThreads(options);
        this.backlog = new Backlog(calls::capacity);
        this.leases = new Leases(broker, options.lease(), problems);
        this.parked = new ParkedMessages(options, leases, timer, problems);
        this.failures = new FailureLog(options.group());
        this.activity = "Handling " + options.name();
    }

    void startRenewals() {
        long intervalMs = options.lease().toMillis() / 3;
        Runnable renew = () -> {
            leases.release(backlog.removeSurplus());
            leases.renew();
            parked.renew();
            attempts.warnOfSlowHandlers();
        };
        renewals = timer.scheduleWithFixedDelay(renew, intervalMs, intervalMs, TimeUnit.MILLISECONDS);
    }

    /** Returns how many messages to fetch. */
    int awaitRoom() throws InterruptedException {
        while (leases.count() >= Leases.HELD_MAX) {
            Thread.sleep(10);
        }
        return Math.min(backlog.awaitRoom(), Leases.HELD_MAX - leases.count());
    }

    void add(List<Received> messages) {
        if (messages.isEmpty() && isIdle()) {
            problems.clear(activity);
        }
        for (Received message : messages) {
            leases.hold(message);
            backlog.add(message);
            String receipt = message.raw().getReceipt();
            boolean isSuspect = message.raw().getSuspect();
            threads.execute(() -> work(receipt, isSuspect));
        }
    }

    /** Returns whether every worker waits for its abandoned calls. */
    boolean isStuck() {
        return calls.capacity() == 0;
    }

    Optional<Health.Handler> oldestHandler() {
        return attempts.oldest();
    }

    void stopBeginning() {
        backlog.close();
    }

    void releaseWaiting() {
        parked.close();
        leases.release(backlog.removeWaiting());
    }

    boolean isIdle() {
        return backlog.running().isEmpty();
    }

    /** Aborts the handlers that still run, and gives their messages back. */
    void abort() {
        List<Received> unfinished = backlog.running();
        attempts.stop();
        threads.shutdown();
        calls.stop();
        leases.release(unfinished);
        if (renewals != null) {
            renewals.cancel(false);
        }
    }

    boolean hasSettled() {
        return leases.hasSettled();
    }

    private void work(String receipt, boolean isSuspect) {
        if (!backlog.isWaiting(receipt)) {
            return;
        }
        Gate.Pass pass;
        try {
            pass = gate.enter(isSuspect, listener.handling() instanceof Listener.InTransaction, options);
        } catch (InterruptedException byTheApplication) {
            threads.execute(() -> work(receipt, isSuspect));
            return;
        }
        try {
            backlog.begin(receipt).ifPresent(this::handle);
        } finally {
            backlog.finish(receipt);
            gate.leave(pass);
        }
    }

    private void handle(Received message) {
        if (backlog.isOverloaded()) {
            leases.release(List.of(message)); // Calls were abandoned after it had been fetched.
            return;
        }
        var call = new Call(message, listener.traces().apply(message));
        boolean isSuspect = message.raw().getSuspect();
        try {
            if (isSuspect) {
                leases.beginAttempt(message);
            }
            long beganNanos = System.nanoTime();
            Outcome outcome = calls.run(call, listener.interceptors().isEmpty() ? applier : this::intercept);
            if (!park(message, outcome, Duration.ofNanos(System.nanoTime() - beganNanos))) {
                report(call, outcome);
            }
        } catch (RuntimeException | Error error) {
            report(call, new Outcome.Outage(error));
        }
        if (isSuspect) {
            // If the next suspect killed the process before this outcome is stored, both would use an attempt.
            Threads.await(() -> !leases.holds(message), Deadline.after(SUSPECT_OUTCOME_WAIT));
        }
    }

    /** Watches the interceptors like a handler, because they too can hang, as on a lock. */
    private Outcome intercept(Call call) {
        Attempt attempt = attempts.begin(call.message);
        try {
            // An interceptor may try again, but not once the message has moved on.
            Supplier<Outcome> proceed = () -> call.hasEnded() ? Outcome.timedOut() : applier.apply(call);
            Outcome outcome = new Interception(listener.interceptors(), call.message, proceed).outcome();
            return outcome instanceof Outcome.Failed failed && attempt.abortReason() == Attempt.Abort.SHUTDOWN
                    ? new Outcome.Outage(failed.error())
                    : outcome;
        } finally {
            attempts.end(attempt);
        }
    }

    /** Returns whether the message has been parked, so that one tenant's outage does not pause the listener. */
    private boolean park(Received message, Outcome outcome, Duration tried) {
        return outcome instanceof Outcome.Outage outage
                && !Outcome.isBrokerOutage(outage.error())
                && !threads.isShutdown()
                && mayBePartialOutage.getAsBoolean()
                && parked.park(message, outage.error(), tried);
    }

    private void report(Call call, Outcome outcome) {
        Received message = call.message;
        if (outcome instanceof Outcome.Outage outage) {
            backlog.pause(OUTAGE_PAUSE);
            leases.release(List.of(message));
            problems.report(activity, outage.error());
            return;
        }
        problems.clear(activity);
        if (outcome instanceof Outcome.Failed failed) {
            leases.fail(message, failed.error());
            call.trace.logFailure(failed.error(), () -> failures.log(message, failed.error()));
        } else {
            leases.acknowledge(message);
        }
    }
}
