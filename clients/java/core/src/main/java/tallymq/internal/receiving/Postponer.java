package tallymq.internal.receiving;

import com.google.common.util.concurrent.ListenableFuture;
import com.google.common.util.concurrent.SettableFuture;
import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;
import tallymq.PostponeException;
import tallymq.RetryLaterException;
import tallymq.internal.broker.Broker;
import tallymq.internal.broker.Gatherer;
import tallymq.internal.common.Deadline;
import tallymq.internal.common.Problems;
import tallymq.v1.BrokerGrpc;
import tallymq.v1.ReleaseLeaseRequest;

/** Tells the broker to deliver a listener's messages later. If a server is too old for that, they are retried. */
final class Postponer {
    private static final long DELAY_MS_MAX = Duration.ofDays(1).toMillis();
    private static final long BLOCKED_PAUSE_MS = 1000;
    private static final String CANNOT_POSTPONE =
            "Postponing needs TallyMQ 0.7.0 on every node and gateway, so this message uses an attempt";

    private final Broker broker;
    private final Leases leases;
    private final Problems problems;
    private final Gatherer<Postponement> postponements;
    private volatile Deadline ignoresDelaysUntil = Deadline.after(Duration.ZERO);

    Postponer(Broker broker, Leases leases, Problems problems) {
        this.broker = broker;
        this.leases = leases;
        this.problems = problems;
        this.postponements = new Gatherer<>(broker.timer(), /* burstMs= */ 0, this::sendPostponements);
    }

    /** Returns the task that postpones a message. Its delay counts from now. */
    Supplier<CompletableFuture<?>> prepare(Received message, PostponeException postponed) {
        var postponement = new Postponement(message, postponed.delay(), postponed instanceof BlockedException);
        return () -> postpone(postponement);
    }

    private CompletableFuture<?> postpone(Postponement postponement) {
        if (!ignoresDelaysUntil.hasPassed()) {
            return retryInstead(postponement);
        }
        postponements.add(
                postponement, postponement.message().raw().getReceipt().length());
        return postponement.reported();
    }

    private ListenableFuture<?> sendPostponements(List<Postponement> gathered) {
        var ended = SettableFuture.<Boolean>create();
        var calls = Postponement.calls(gathered).stream().map(this::postponeTogether);
        CompletableFuture.allOf(calls.toArray(CompletableFuture<?>[]::new))
                .whenComplete((done, error) -> ended.set(true));
        return ended;
    }

    private CompletableFuture<?> postponeTogether(List<Postponement> members) {
        List<String> receipts =
                members.stream().map(each -> each.message().raw().getReceipt()).toList();
        // The longest wait, rounded up, so that no message comes early.
        long leftMs = members.stream().mapToLong(each -> each.due().leftMs()).reduce(0, Math::max);
        long delayMs = Math.min(leftMs + 1, DELAY_MS_MAX);
        var request = ReleaseLeaseRequest.newBuilder().addAllReceipts(receipts).setDelayMs((int) delayMs);
        return broker.start(BrokerGrpc.getReleaseMethod(), request.build())
                .whenCompleteAsync(
                        (reply, error) -> {
                            if (Leases.hasName(error, "UPGRADE_UNFINISHED")) {
                                members.forEach(this::retryInstead);
                                return;
                            }
                            if (error == null && !reply.getDelayed()) {
                                // An older server has made the message due at once, and would do so again and again.
                                ignoresDelaysUntil = Deadline.after(Duration.ofMinutes(1));
                            }
                            leases.forget(receipts, error);
                            members.forEach(each -> each.reported().complete(true));
                        },
                        broker.timer());
    }

    private CompletableFuture<?> retryInstead(Postponement postponement) {
        if (postponement.isBlocked()) {
            // A block must use no attempt. A released message is due at once, so it first waits here.
            Runnable release = () -> leases.release(List.of(postponement.message()))
                    .whenComplete((reply, error) -> postponement.reported().complete(true));
            broker.timer().schedule(release, BLOCKED_PAUSE_MS, TimeUnit.MILLISECONDS);
            return postponement.reported();
        }
        problems.logRarely(Level.ERROR, CANNOT_POSTPONE, postponement.message().toString());
        var retry = new RetryLaterException(CANNOT_POSTPONE, postponement.delay());
        return leases.prepareFailure(postponement.message(), retry)
                .get()
                .whenComplete((reply, error) -> postponement.reported().complete(true));
    }
}
