package tallymq.internal.receiving;

import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import tallymq.internal.common.Trace;

/** One delivery's way through the interceptors and the handler. Its worker stops waiting if it is abandoned. */
final class Call {
    final Received message;
    final Trace trace;
    /** The worker evaluates it, because the outcome of an abandoned call needs the database. */
    private final CompletableFuture<Supplier<Outcome>> result = new CompletableFuture<>();

    Call(Received message, Trace trace) {
        this.message = message;
        this.trace = trace;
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
