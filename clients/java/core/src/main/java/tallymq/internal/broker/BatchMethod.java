package tallymq.internal.broker;

import io.grpc.MethodDescriptor;
import java.util.List;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;
import tallymq.v1.BrokerGrpc;
import tallymq.v1.EndBatchReply;
import tallymq.v1.EndBatchRequest;
import tallymq.v1.EndTransactionReply;
import tallymq.v1.EndTransactionRequest;
import tallymq.v1.PrepareBatchReply;
import tallymq.v1.PrepareBatchRequest;
import tallymq.v1.PrepareTransactionReply;
import tallymq.v1.PrepareTransactionRequest;
import tallymq.v1.TransactionError;

/** A method whose request B joins several requests Q, and whose reply S splits into a reply R or an error for each. */
record BatchMethod<Q, R, B, S>(
        MethodDescriptor<B, S> descriptor, Function<List<Q>, B> join, Function<S, List<Result<R>>> split) {

    /** The error is empty if there is a reply. */
    record Result<R>(@Nullable R reply, TransactionError error) {}

    static BatchMethod<PrepareTransactionRequest, PrepareTransactionReply, PrepareBatchRequest, PrepareBatchReply>
            prepare() {
        return new BatchMethod<>(
                BrokerGrpc.getPrepareBatchMethod(),
                requests -> PrepareBatchRequest.newBuilder()
                        .addAllTransactions(requests)
                        .build(),
                reply -> reply.getResultsList().stream()
                        .map(each -> new Result<PrepareTransactionReply>(
                                each.hasReply() ? each.getReply() : null, each.getError()))
                        .toList());
    }

    static BatchMethod<EndTransactionRequest, EndTransactionReply, EndBatchRequest, EndBatchReply> end(
            MethodDescriptor<EndBatchRequest, EndBatchReply> descriptor) {
        return new BatchMethod<>(
                descriptor,
                requests -> EndBatchRequest.newBuilder()
                        .addAllTransactions(requests)
                        .build(),
                reply -> reply.getResultsList().stream()
                        .map(each -> new Result<EndTransactionReply>(
                                each.hasReply() ? each.getReply() : null, each.getError()))
                        .toList());
    }
}
