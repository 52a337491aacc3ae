package tallymq.internal.receiving;

import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.function.BooleanSupplier;
import java.util.function.Function;
import java.util.function.Predicate;
import java.util.function.Supplier;
import java.util.stream.Collectors;
import org.jspecify.annotations.Nullable;
import tallymq.PostponeException;
import tallymq.internal.broker.Broker;
import tallymq.internal.common.Deadline;
import tallymq.internal.common.Health;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Problems;
import tallymq.internal.common.Publisher;
import tallymq.internal.common.Threads;
import tallymq.internal.tables.SqlErrors;

/** Handles a listener's messages on its threads, and reports their outcomes. */
final class Workers {
    /** Each try on a read-only server costs a login. This is long enough to rid a pool of an old primary. */
    private static final Duration READ_ONLY_PATIENCE = Duration.ofSeconds(15);

    private static final Duration SUSPECT_OUTCOME_WAIT = Duration.ofSeconds(5);

    private final Listener listener;
    private final Listener.Options options;
    private final Function<Call, Outcome> applier;
    private final Predicate<Received> isSkipped;
    private final BooleanSupplier mayBePartialOutage;
    private final Attempts attempts;
    private final Gate gate;
    private final Problems problems;
    private final ScheduledExecutorService timer;
    private final ExecutorService threads;
    private final CallThreads calls;
    private final Backlog backlog;
    private final Leases leases;
    private final Postponer postponer;
    private final ParkedMessages parked;
    private final FailureLog failures;
    private final SagaFailures sagas;
    private final boolean leasesRuns;
    private final String activity;
    private @Nullable Future<?> renewals;
    private volatile boolean isBarred;

    Workers(
            Listener listener,
            Function<Call, Outcome> applier,
            Predicate<Received> isSkipped,
            BooleanSupplier mayBePartialOutage,
            Attempts attempts,
            Gate gate,
            Broker broker,
            Publisher publisher,
            Problems problems) {
        this.listener = listener;
        this.options = listener.options();
        this.applier = applier;
        this.isSkipped = isSkipped;
        this.mayBePartialOutage = mayBePartialOutage;
        this.attempts = attempts;
        this.gate = gate;
        this.problems = problems;
        this.timer = broker.timer();
        this.threads = Threads.daemons(options.topic(), options.concurrency());
        this.calls = new CallThreads(options);
        this.backlog = new Backlog(calls::capacity);
        this.leases = new Leases(broker, options.lease(), problems);
        this.postponer = new Postponer(broker, leases);
        this.parked = new ParkedMessages(options, leases, timer, problems);
        this.failures = new FailureLog(options.group());
        this.sagas = new SagaFailures(options, publisher);
        // A crash repeats more messages of a run, which only an inbox hides.
        this.leasesRuns = options.keyRuns() || listener.handling() instanceof Listener.InTransaction;
        this.activity = "Handling " + options.name();
    }

    void startRenewals() {
        long intervalMs = options.lease().toMillis() / 3;
        Runnable renew = () -> {
            release(backlog.removeSurplus());
            leases.renew();
            parked.renew();
            attempts.warnOfSlowHandlers();
        };
        renewals = timer.scheduleWithFixedDelay(renew, intervalMs, intervalMs, TimeUnit.MILLISECONDS);
    }

    /** Returns how many messages to fetch. */
    Backlog.Room awaitRoom() throws InterruptedException {
        while (leases.count() >= Leases.HELD_MAX) {
            Thread.sleep(10);
        }
        Backlog.Room room = backlog.awaitRoom();
        return new Backlog.Room(Math.min(room.count(), Leases.HELD_MAX - leases.count()), room.perKey());
    }

    void add(List<Received> messages) {
        if (messages.isEmpty() && isIdle()) {
            problems.clear(activity);
            backlog.stopProbing();
        }
        messages.forEach(leases::hold);
        var byKey = messages.stream()
                .collect(Collectors.groupingBy(Received::runKey, LinkedHashMap::new, Collectors.toList()));
        for (List<Received> ofKey : byKey.values()) {
            var run = new Run(ofKey, options.lease());
            release(backlog.add(run));
            schedule(run);
        }
    }

    /** While the group runs on another database, no handler begins, and all messages are given back. */
    void setBarred(boolean isBarred) {
        this.isBarred = isBarred;
        if (isBarred) {
            release(backlog.removeWaiting());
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

    /** A task handles one message, so that the keys take turns at the workers. */
    private void schedule(Run run) {
        if (backlog.hasNext(run)) {
            threads.execute(() -> work(run));
        }
    }

    private void work(Run run) {
        if (!backlog.hasNext(run)) {
            return;
        }
        Gate.Pass pass;
        try {
            pass = gate.enter(run.isSuspect, listener.handling() instanceof Listener.InTransaction, options);
        } catch (InterruptedException byTheApplication) {
            schedule(run);
            return;
        }
        try {
            backlog.begin(run).ifPresent(message -> handle(run, message));
        } finally {
            backlog.finish(run);
            gate.leave(pass);
        }
        schedule(run);
    }

    private void handle(Run run, Received message) {
        // The listener is overloaded if calls were abandoned after the message had been fetched.
        if (isBarred || backlog.isOverloaded() || run.mayBeLost()) {
            endRun(run, () -> leases.release(List.of(message)));
            return;
        }
        var call = new Call(message, listener.traces().apply(message));
        try {
            call.isSkipped = isSkipped.test(message);
            if (run.isSuspect) {
                leases.beginAttempt(message);
            }
            long beganNanos = System.nanoTime();
            Outcome outcome = sagas.run(call, this::attempt);
            Duration taken = Duration.ofNanos(System.nanoTime() - beganNanos);
            if (leasesRuns && message.isOrdered() && outcome instanceof Outcome.Applied) {
                backlog.measure(taken);
            }
            if (park(message, outcome, taken)) {
                release(backlog.removeRest(run));
            } else {
                report(run, call, outcome);
            }
        } catch (RuntimeException | Error error) {
            report(run, call, new Outcome.Outage(error));
        }
        if (run.isSuspect) {
            // If the next suspect killed the process before this outcome is stored, both would use an attempt.
            Threads.await(() -> !leases.holds(message), Deadline.after(SUSPECT_OUTCOME_WAIT));
        }
    }

    private Outcome attempt(Call call) {
        return calls.run(call, listener.interceptors().isEmpty() ? applier : this::intercept);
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

    private void report(Run run, Call call, Outcome outcome) {
        Received message = call.message;
        if (outcome instanceof Outcome.Outage outage && SqlErrors.isReadOnly(outage.error())) {
            backlog.probeFrom(Deadline.after(READ_ONLY_PATIENCE));
        } else {
            backlog.stopProbing();
        }
        if (outcome instanceof Outcome.Outage outage) {
            backlog.pause();
            endRun(run, () -> leases.release(List.of(message)));
            problems.report(activity, outage.error());
            return;
        }
        problems.clear(activity);
        if (outcome instanceof Outcome.Failed failed) {
            if (failed.error() instanceof PostponeException postponed) {
                endRun(run, postponer.prepare(message, postponed));
            } else {
                endRun(run, leases.prepareFailure(message, failed.error(), reasonEnding(call, failed.error())));
                call.trace.logFailure(failed.error(), () -> failures.log(message, failed.error()));
            }
            return;
        }
        run.addAcknowledgement(leases.acknowledge(message));
        if (run.isSuspect || (message.isOrdered() && !backlog.hasNext(run))) {
            leases.flushAcknowledgements();
        }
    }

    /** An interceptor fails outside the inbox, and perhaps before it has chosen the database. */
    private String reasonEnding(Call call, Throwable error) {
        boolean needsRows = listener.handling() instanceof Listener.InTransaction
                && call.message.isOrdered()
                && Outcome.makesDeadLetter(call.message, error);
        return needsRows && !call.hasDeadLetterRows ? DeadLetterRows.UNRECORDED : "";
    }

    /**
     * Gives a run's later messages back, and settles the current one once the earlier ones are acknowledged. Until then
     * it does not hold its key's lock, so the broker would forget its attempt and its delay.
     */
    private void endRun(Run run, Supplier<CompletableFuture<?>> settle) {
        leases.flushAcknowledgements();
        CompletableFuture<?> reported = CompletableFuture.allOf(run.acknowledged(), release(backlog.removeRest(run)))
                .exceptionally(unreleased -> null)
                .thenCompose(done -> settle.get());
        backlog.keepRoomUntil(reported, 1);
    }

    private CompletableFuture<?> release(List<Received> messages) {
        return backlog.keepRoomUntil(leases.release(messages), messages.size());
    }
}
