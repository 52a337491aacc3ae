package tallymq.internal.receiving;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Function;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Threads;

/** Runs calls that may be abandoned on other threads, because Java cannot end a thread that hangs. */
final class CallThreads {
    private static final int THREADS_PER_WORKER = 4;

    private final int workers;
    private final boolean mayAbandon;
    private final ExecutorService threads;
    private final AtomicInteger abandoned = new AtomicInteger();

    CallThreads(Listener.Options options) {
        workers = options.concurrency();
        mayAbandon = options.abandonsCalls() && !options.timeout().isZero();
        threads = Executors.newCachedThreadPool(Threads.named(options.topic() + "-call", true));
    }

    /** Returns how many calls may run at once, besides the abandoned ones that still have their threads. */
    int capacity() {
        return Math.min(workers, Math.max(0, THREADS_PER_WORKER * workers - abandoned.get()));
    }

    Outcome run(Call call, Function<Call, Outcome> body) {
        if (!mayAbandon) {
            return body.apply(call);
        }
        var returned = CompletableFuture.supplyAsync(() -> body.apply(call), threads);
        returned.whenComplete((outcome, error) -> call.end(returned::join));
        try {
            return call.awaitOutcome();
        } finally {
            if (!returned.isDone()) {
                abandoned.incrementAndGet();
                returned.whenComplete((outcome, error) -> abandoned.decrementAndGet());
            }
        }
    }

    void stop() {
        threads.shutdown();
    }
}
