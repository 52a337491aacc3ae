package tallymq.internal.receiving;

import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;
import tallymq.internal.common.Trace;

/** One delivery's way through the interceptors and the handler. Its worker stops waiting if it is abandoned. */
final class Call {
    final Received message;
    final Trace trace;
    /** If set, the call records that a saga's action is declined, and does not reach the handler. */
    final @Nullable String declineReason;
    /** See {@link SkipHorizons#isSkipped}. */
    volatile boolean isSkipped;

    volatile boolean hasDeadLetterRows;
    /** The worker evaluates it, because the outcome of an abandoned call needs the database. */
    private final CompletableFuture<Supplier<Outcome>> result = new CompletableFuture<>();

    Call(Received message, Trace trace) {
        this(message, trace, null);
    }

    private Call(Received message, Trace trace, @Nullable String declineReason) {
        this.message = message;
        this.trace = trace;
        this.declineReason = declineReason;
    }

    Call declining(String reason) {
        var declining = new Call(message, trace, reason);
        declining.isSkipped = isSkipped;
        return declining;
    }

    /** The first outcome counts. */
    void end(Supplier<Outcome> outcome) {
        result.complete(outcome);
    }

    boolean hasEnded() {
        return result.isDone();
    }

    Outcome awaitOutcome() {
        return result.join().get();
    }
}
