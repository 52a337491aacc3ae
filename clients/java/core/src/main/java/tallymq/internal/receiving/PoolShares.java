package tallymq.internal.receiving;

import com.google.common.collect.HashMultiset;
import com.google.common.collect.Multiset;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.List;
import java.util.concurrent.CompletableFuture;

/** Limits the handlers' connections. A free one goes to the waiting topic that has the fewest, and then by arrival. */
final class PoolShares {
    private final Multiset<String> running = HashMultiset.create();
    private final List<Waiter> waiting = new ArrayList<>();
    private final int capacity;

    private record Waiter(String topic, CompletableFuture<Boolean> admitted) {}

    PoolShares(int capacity) {
        this.capacity = capacity;
    }

    /** Returns a future that completes once the handler may take a connection. */
    synchronized CompletableFuture<Boolean> acquire(String topic) {
        var waiter = new Waiter(topic, new CompletableFuture<>());
        waiting.add(waiter);
        admitNext();
        return waiter.admitted();
    }

    synchronized void release(String topic) {
        running.remove(topic);
        admitNext();
    }

    private void admitNext() {
        if (running.size() < capacity && !waiting.isEmpty()) {
            Waiter next = Collections.min(waiting, Comparator.comparingInt(waiter -> running.count(waiter.topic())));
            waiting.remove(next);
            running.add(next.topic());
            next.admitted().complete(true);
        }
    }
}
