package tallymq.internal.receiving;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import tallymq.internal.common.Deadline;

/** The messages of one key that were leased together, and are handled in order. Most runs have one message. */
final class Run {
    final String key;
    /** A suspect is always leased without its key's other messages. */
    final boolean isSuspect;
    /** Guarded by the backlog. */
    final Queue<Received> waiting;

    private final Deadline firstLeaseEnd;
    private volatile boolean hasBegun;
    private volatile boolean hasFailedAcknowledgement;
    private volatile CompletableFuture<?> acknowledged = CompletableFuture.completedFuture(true);

    Run(List<Received> messages, Duration lease) {
        key = messages.getFirst().runKey();
        isSuspect = messages.getFirst().raw().getSuspect();
        waiting = new ArrayDeque<>(messages);
        firstLeaseEnd = Deadline.after(lease);
    }

    void addAcknowledgement(CompletableFuture<Boolean> isStored) {
        hasBegun = true;
        CompletableFuture<?> noted = isStored.thenAccept(stored -> {
            if (!stored) {
                hasFailedAcknowledgement = true;
            }
        });
        acknowledged = CompletableFuture.allOf(acknowledged, noted);
    }

    /** Completes once the acknowledgements so far are stored, or have failed. */
    CompletableFuture<?> acknowledged() {
        return acknowledged;
    }

    /** Returns whether another consumer may have the rest of a begun run, as after a pause of this process. */
    boolean mayBeLost() {
        return hasFailedAcknowledgement || (hasBegun && firstLeaseEnd.hasPassed());
    }
}
