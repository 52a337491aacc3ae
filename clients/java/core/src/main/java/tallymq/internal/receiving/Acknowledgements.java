package tallymq.internal.receiving;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;

/** Gathers acknowledgements while the previous call runs, and a little longer if nothing waits for them. */
final class Acknowledgements {
    private static final long LINGER_MS = 25;
    /** A shard without a leader must not delay the acknowledgements of the other shards for long. */
    private static final long CALL_WAIT_MS = 250;

    private final ScheduledExecutorService timer;
    private final Function<List<String>, CompletableFuture<?>> call;
    private final List<String> receipts = new ArrayList<>();
    private CompletableFuture<Boolean> isStored = new CompletableFuture<>();
    private @Nullable Future<?> scheduled;
    private boolean isCalling;
    private boolean isUrgent;

    Acknowledgements(ScheduledExecutorService timer, Function<List<String>, CompletableFuture<?>> call) {
        this.timer = timer;
        this.call = call;
    }

    /** Returns whether the broker has stored the receipt's whole batch. */
    synchronized CompletableFuture<Boolean> add(String receipt) {
        receipts.add(receipt);
        if (receipts.size() == 1) {
            schedule();
        }
        return isStored;
    }

    /** Sends what has gathered without lingering. */
    synchronized void flush() {
        if (!receipts.isEmpty() && !isUrgent) {
            isUrgent = true;
            schedule();
        }
    }

    private void schedule() {
        if (scheduled != null) {
            scheduled.cancel(false);
        }
        if (!isCalling && !receipts.isEmpty()) {
            scheduled = timer.schedule(this::send, isUrgent ? 0 : LINGER_MS, TimeUnit.MILLISECONDS);
        }
    }

    private synchronized void send() {
        if (isCalling || receipts.isEmpty()) {
            return; // A task that was cancelled too late has sent them.
        }
        List<String> batch = List.copyOf(receipts);
        CompletableFuture<Boolean> isBatchStored = isStored;
        receipts.clear();
        isStored = new CompletableFuture<>();
        isUrgent = false;
        isCalling = true;
        call.apply(batch).whenComplete((reply, error) -> isBatchStored.complete(error == null));
        isBatchStored
                .copy()
                .orTimeout(CALL_WAIT_MS, TimeUnit.MILLISECONDS)
                .whenCompleteAsync((stored, timeout) -> endCall(), timer);
    }

    private synchronized void endCall() {
        isCalling = false;
        schedule();
    }
}
