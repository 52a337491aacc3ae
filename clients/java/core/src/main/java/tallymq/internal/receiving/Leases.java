package tallymq.internal.receiving;

import io.grpc.MethodDescriptor;
import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import tallymq.RejectException;
import tallymq.RetryLaterException;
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
    private static final long LINGER_MS = 25;

    private final Broker broker;
    private final Problems problems;
    private final int leaseMs;
    private final Set<String> held = ConcurrentHashMap.newKeySet();
    private final List<String> toAcknowledge = new ArrayList<>();
    private final AtomicInteger settling = new AtomicInteger();
    private boolean isAcknowledging;
    private long lingerMs;

    Leases(Broker broker, Duration lease, Problems problems) {
        this.broker = broker;
        this.problems = problems;
        this.leaseMs = (int) lease.toMillis();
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

    /** Acknowledgements gather while the previous call runs, and a little longer if nothing waits for them. */
    synchronized void acknowledge(Received message) {
        toAcknowledge.add(message.raw().getReceipt());
        lingerMs = message.raw().getFencingToken() != 0 || message.raw().getSuspect() ? 0 : LINGER_MS;
        if (!isAcknowledging) {
            scheduleAcknowledgements();
        }
    }

    void fail(Received message, Throwable error) {
        var request = NackRequest.newBuilder().addReceipts(message.raw().getReceipt());
        String reason = Causes.describe(error);
        if (error instanceof RejectException) {
            request.setDeadLetter(true);
            reason = FailureLog.reasonOf(error);
        } else if (error instanceof RetryLaterException retry) {
            request.setDelayMs((int) Math.max(1, retry.delay().toMillis()));
        }
        request.setReason(reason.substring(0, Math.min(reason.length(), REASON_LENGTH_MAX)));
        settle(BrokerGrpc.getNackMethod(), request.build(), request.getReceiptsList());
    }

    void release(List<Received> messages) {
        releaseReceipts(
                messages.stream().map(message -> message.raw().getReceipt()).toList());
    }

    void releaseReceipts(List<String> receipts) {
        if (!receipts.isEmpty()) {
            var request = ReleaseLeaseRequest.newBuilder().addAllReceipts(receipts);
            settle(BrokerGrpc.getReleaseMethod(), request.build(), receipts);
        }
    }

    private synchronized void scheduleAcknowledgements() {
        isAcknowledging = !toAcknowledge.isEmpty();
        if (isAcknowledging) {
            broker.timer().schedule(this::sendAcknowledgements, lingerMs, TimeUnit.MILLISECONDS);
        }
    }

    private synchronized void sendAcknowledgements() {
        var request = AckRequest.newBuilder().addAllReceipts(toAcknowledge).build();
        toAcknowledge.clear();
        // A shard without a leader must not delay the acknowledgements of the other shards for long.
        settle(BrokerGrpc.getAckMethod(), request, request.getReceiptsList())
                .copy()
                .orTimeout(250, TimeUnit.MILLISECONDS)
                .whenCompleteAsync((reply, error) -> scheduleAcknowledgements(), broker.timer());
    }

    private <Q> CompletableFuture<SettleReply> settle(
            MethodDescriptor<Q, SettleReply> method, Q request, List<String> receipts) {
        settling.incrementAndGet();
        return broker.start(method, request).whenComplete((reply, error) -> {
            receipts.forEach(held::remove);
            settling.decrementAndGet();
            if (error != null) {
                problems.logRarely(
                        Level.INFO, "An outcome was not stored, so its message may come again", error.toString());
            }
        });
    }
}
