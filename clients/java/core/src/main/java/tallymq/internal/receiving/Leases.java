package tallymq.internal.receiving;

import com.google.common.collect.Lists;
import io.grpc.MethodDescriptor;
import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;
import tallymq.RejectException;
import tallymq.RetryLaterException;
import tallymq.TallyException;
import tallymq.internal.broker.Broker;
import tallymq.internal.common.Causes;
import tallymq.internal.common.Problems;
import tallymq.v1.AckRequest;
import tallymq.v1.BrokerGrpc;
import tallymq.v1.ExtendLeaseRequest;
import tallymq.v1.NackRequest;
import tallymq.v1.ReleaseLeaseRequest;
import tallymq.v1.SettleReply;

/** Renews a listener's leases until their outcomes are stored. If a call fails, the lease runs out. */
final class Leases {
    /** The most receipts of one call. */
    static final int HELD_MAX = 1000;

    private static final int REASON_LENGTH_MAX = 1024;

    private final Broker broker;
    private final Problems problems;
    private final int leaseMs;
    private final Set<String> held = ConcurrentHashMap.newKeySet();
    private final Acknowledgements acknowledgements;
    private final AtomicInteger settling = new AtomicInteger();

    Leases(Broker broker, Duration lease, Problems problems) {
        this.broker = broker;
        this.problems = problems;
        this.leaseMs = (int) lease.toMillis();
        this.acknowledgements = new Acknowledgements(broker.timer(), this::sendAcknowledgements);
    }

    void hold(Received message) {
        held.add(message.raw().getReceipt());
    }

    int count() {
        return held.size();
    }

    boolean holds(Received message) {
        return held.contains(message.raw().getReceipt());
    }

    /** Returns a message's receipt, which the caller must extend and release from now on. */
    String handOver(Received message) {
        String receipt = message.raw().getReceipt();
        held.remove(receipt);
        return receipt;
    }

    boolean hasSettled() {
        return held.isEmpty() && settling.get() == 0;
    }

    void renew() {
        extend(held);
    }

    void extend(Collection<String> receipts) {
        var request = ExtendLeaseRequest.newBuilder().addAllReceipts(receipts).setLeaseMs(leaseMs);
        if (request.getReceiptsCount() > 0) {
            broker.start(BrokerGrpc.getExtendMethod(), request.build());
        }
    }

    /** Lets a suspect's lease use an attempt if it runs out. Throws a TallyException if the lease is lost. */
    void beginAttempt(Received message) {
        var request = ExtendLeaseRequest.newBuilder()
                .addReceipts(message.raw().getReceipt())
                .setLeaseMs(leaseMs)
                .setBeginAttempt(true);
        broker.call(BrokerGrpc.getExtendMethod(), request.build());
    }

    /** Returns whether the acknowledgement is stored, which may take a moment unless it is flushed. */
    CompletableFuture<Boolean> acknowledge(Received message) {
        return acknowledgements.add(message.raw().getReceipt());
    }

    void flushAcknowledgements() {
        acknowledgements.flush();
    }

    /** Returns the task that reports a failure. The exception is the application's code, so only the caller reads it. */
    Supplier<CompletableFuture<?>> prepareFailure(Received message, Throwable error, String ending) {
        var request = NackRequest.newBuilder().addReceipts(message.raw().getReceipt());
        String reason = Causes.describe(error);
        if (error instanceof RejectException) {
            request.setDeadLetter(true);
            reason = FailureLog.reasonOf(error);
        } else if (error instanceof RetryLaterException retry) {
            request.setDelayMs(delayMs(retry.delay()));
        }
        // The broker's limit is in bytes, of which a character may have three.
        int lengthMax = ending.isEmpty() ? REASON_LENGTH_MAX : REASON_LENGTH_MAX / 3 - ending.length();
        request.setReason(reason.substring(0, Math.min(reason.length(), lengthMax)) + ending);
        return () -> settle(BrokerGrpc.getNackMethod(), request.build(), request.getReceiptsList());
    }

    CompletableFuture<?> release(List<Received> messages) {
        // The last of a run goes first, because releasing a message revokes the leases of those after it.
        return releaseReceipts(Lists.reverse(messages).stream()
                .map(message -> message.raw().getReceipt())
                .toList());
    }

    CompletableFuture<?> releaseReceipts(List<String> receipts) {
        if (receipts.isEmpty()) {
            return CompletableFuture.completedFuture(true);
        }
        var request = ReleaseLeaseRequest.newBuilder().addAllReceipts(receipts);
        return settle(BrokerGrpc.getReleaseMethod(), request.build(), receipts);
    }

    private CompletableFuture<?> sendAcknowledgements(List<String> receipts) {
        var request = AckRequest.newBuilder().addAllReceipts(receipts);
        return settle(BrokerGrpc.getAckMethod(), request.build(), receipts);
    }

    private <Q> CompletableFuture<SettleReply> settle(
            MethodDescriptor<Q, SettleReply> method, Q request, List<String> receipts) {
        settling.incrementAndGet();
        return broker.start(method, request).whenComplete((reply, error) -> {
            boolean isReleasedAlready = request instanceof ReleaseLeaseRequest && hasName(error, "LEASE_LOST");
            forget(receipts, isReleasedAlready ? null : error);
            settling.decrementAndGet();
        });
    }

    /** Stops renewing these leases, once the call that reports their outcome has ended. */
    void forget(List<String> receipts, @Nullable Throwable error) {
        receipts.forEach(held::remove);
        if (error != null) {
            problems.logRarely(
                    Level.INFO, "An outcome was not stored, so its message may come again", error.toString());
        }
    }

    private static boolean hasName(@Nullable Throwable error, String name) {
        return error instanceof TallyException refusal && refusal.errorName().equals(name);
    }

    /** The broker takes 0 for no delay at all, or for the group's backoff. */
    private static int delayMs(Duration delay) {
        return (int) Math.max(1, delay.toMillis());
    }
}
