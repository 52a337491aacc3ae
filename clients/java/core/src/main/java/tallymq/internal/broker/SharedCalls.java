package tallymq.internal.broker;

import com.google.common.util.concurrent.Futures;
import com.google.common.util.concurrent.ListenableFuture;
import com.google.protobuf.MessageLite;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledExecutorService;
import tallymq.internal.common.Deadline;
import tallymq.v1.BrokerGrpc;
import tallymq.v1.PrepareTransactionRequest;

/**
 * Joins the first attempts of concurrent prepares, commits and rollbacks into batches.
 *
 * <p>A batch is never repeated or cancelled. A request that it leaves undone goes on alone, with its own errors,
 * retries and deadline.
 */
final class SharedCalls {
    /** The broker gives a larger message a frame of its own. */
    private static final int SHARED_BYTES_MAX = 16 << 10;
    /** Decisions come in bursts, and no caller waits for them. */
    private static final long DECISION_BURST_MS = 1;
    /** After a proxy has refused a batch as a whole, calls go alone for so long. */
    private static final Duration ALONE = Duration.ofMinutes(1);
    /** A server that needs this long to fail all transactions may be cut off from their leaders. */
    private static final Duration CUT_OFF = Duration.ofSeconds(2);

    /** A call that has made no attempt yet. */
    interface Member<Q, R> {
        Q request();

        /** Sends any request once, with this call's token and deadline. */
        <B, S> ListenableFuture<S> invoke(Nodes.Node node, MethodDescriptor<B, S> descriptor, B message);

        /** Makes an attempt of its own, and returns its end. {@code retries} counts those that may have had an effect. */
        ListenableFuture<?> sendAlone(int retries);

        /** Takes the outcome of an attempt. */
        void finish(Nodes.Node node, Future<R> reply, int retries);
    }

    private final Nodes nodes;
    private final ScheduledExecutorService timer;
    private final Map<MethodDescriptor<?, ?>, Gatherer<?>> gatherers;
    private volatile Deadline aloneUntil = Deadline.after(Duration.ZERO);

    SharedCalls(Nodes nodes, ScheduledExecutorService timer) {
        this.nodes = nodes;
        this.timer = timer;
        gatherers = Map.of(
                BrokerGrpc.getPrepareMethod(),
                gatherer(BatchMethod.prepare(), 0),
                BrokerGrpc.getCommitMethod(),
                gatherer(BatchMethod.end(BrokerGrpc.getCommitBatchMethod()), DECISION_BURST_MS),
                BrokerGrpc.getRollbackMethod(),
                gatherer(BatchMethod.end(BrokerGrpc.getRollbackBatchMethod()), DECISION_BURST_MS));
    }

    /** Takes over a call's first attempt, or returns false if it cannot share a batch. */
    <Q, R> boolean offer(MethodDescriptor<Q, R> method, Member<Q, R> member) {
        @SuppressWarnings("unchecked") // Each gatherer has the types of its key.
        var gatherer = (Gatherer<Member<Q, R>>) gatherers.get(method);
        if (gatherer == null || !aloneUntil.hasPassed()) {
            return false;
        }
        var request = (MessageLite) member.request();
        boolean hasSeveral = request instanceof PrepareTransactionRequest prepare && prepare.getMessagesCount() > 1;
        if (hasSeveral || request.getSerializedSize() > SHARED_BYTES_MAX) {
            return false;
        }
        gatherer.add(member, request.getSerializedSize());
        return true;
    }

    private <Q, R> Gatherer<Member<Q, R>> gatherer(BatchMethod<Q, R, ?, ?> method, long burstMs) {
        return new Gatherer<>(timer, burstMs, members -> send(method, members));
    }

    private <Q, R, B, S> ListenableFuture<?> send(BatchMethod<Q, R, B, S> method, List<Member<Q, R>> members) {
        // It has the newest token and the latest deadline.
        Member<Q, R> last = members.getLast();
        if (members.size() == 1) {
            return last.sendAlone(0);
        }
        Nodes.Node node = nodes.current();
        Deadline cutOff = Deadline.after(CUT_OFF);
        ListenableFuture<S> reply;
        try {
            B request =
                    method.join().apply(members.stream().map(Member::request).toList());
            reply = last.invoke(node, method.descriptor(), request);
        } catch (RuntimeException | Error unsent) {
            // Each member meets the error again, and reports it to its caller.
            members.forEach(member -> member.sendAlone(0));
            return Futures.immediateVoidFuture();
        }
        Runnable finish = () -> {
            try {
                answered(node, members, method.split().apply(Futures.getDone(reply)), cutOff);
            } catch (ExecutionException error) {
                failed(node, members, Objects.requireNonNull(error.getCause()));
            }
        };
        reply.addListener(finish, Runnable::run);
        return reply;
    }

    private <Q, R> void answered(
            Nodes.Node node, List<Member<Q, R>> members, List<BatchMethod.Result<R>> results, Deadline cutOff) {
        if (cutOff.hasPassed() && results.stream().allMatch(each -> each.error().getRetryable())) {
            nodes.leave(node);
        }
        for (int place = 0; place < members.size(); place++) {
            BatchMethod.Result<R> result = results.get(place);
            R reply = result.reply();
            if (reply != null) {
                members.get(place).finish(node, Futures.immediateFuture(reply), 0);
            } else {
                members.get(place).sendAlone(result.error().getDefinite() ? 0 : 1);
            }
        }
    }

    private <Q, R> void failed(Nodes.Node node, List<Member<Q, R>> members, Throwable cause) {
        Status.Code code = BrokerException.codeOf(cause);
        if (BrokerException.CONNECTION_FAILURES.contains(code)) {
            members.forEach(member -> member.finish(node, Futures.immediateFailedFuture(cause), 0));
            return;
        }
        // A proxy that allows only the methods that it knows denies the call. The broker denies single transactions.
        boolean isUnsupported = code == Status.Code.UNIMPLEMENTED || code == Status.Code.PERMISSION_DENIED;
        if (isUnsupported) {
            aloneUntil = Deadline.after(ALONE);
        }
        members.forEach(member -> member.sendAlone(isUnsupported ? 0 : 1));
    }
}
