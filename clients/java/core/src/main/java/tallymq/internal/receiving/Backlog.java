package tallymq.internal.receiving;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Queue;
import java.util.function.IntSupplier;
import tallymq.internal.common.Deadline;

/** The messages that a listener has fetched and not finished, by receipt. Only fast handlers get messages ahead. */
final class Backlog {
    private static final int AHEAD_MAX = 128;
    private static final long BYTES_MAX = 16 << 20;
    /** As many messages may wait as the workers have finished in this time. */
    private static final Duration RECENT = Duration.ofMillis(250);

    /** How many handlers may run now. */
    private final IntSupplier workers;

    private final Map<String, Received> waiting = new LinkedHashMap<>();
    private final Map<String, Received> running = new HashMap<>();
    private final Queue<Deadline> recentFinishes = new ArrayDeque<>();
    private Deadline pausedUntil = Deadline.after(Duration.ZERO);
    private boolean closed;

    Backlog(IntSupplier workers) {
        this.workers = workers;
    }

    /** Returns how many more messages fit, once that is worth a call. */
    synchronized int awaitRoom() throws InterruptedException {
        while (true) {
            int ahead = ahead();
            int room = workers.getAsInt() + ahead - waiting.size() - running.size();
            if (room > ahead / 2 && pausedUntil.hasPassed() && waitingBytes() < BYTES_MAX) {
                return room;
            }
            wait(100);
        }
    }

    synchronized void add(Received message) {
        waiting.put(message.raw().getReceipt(), message);
    }

    synchronized boolean isWaiting(String receipt) {
        return !closed && waiting.containsKey(receipt);
    }

    /** Returns nothing if the message is to be given back, or has been. */
    synchronized Optional<Received> begin(String receipt) {
        var message = Optional.ofNullable(closed ? null : waiting.remove(receipt));
        message.ifPresent(begun -> running.put(receipt, begun));
        return message;
    }

    synchronized void finish(String receipt) {
        if (running.remove(receipt) != null) {
            recentFinishes.add(Deadline.after(RECENT));
            notifyAll();
        }
    }

    synchronized boolean isOverloaded() {
        return running.size() > workers.getAsInt();
    }

    synchronized List<Received> running() {
        return List.copyOf(running.values());
    }

    synchronized void pause(Duration duration) {
        pausedUntil = Deadline.after(duration);
    }

    synchronized void close() {
        closed = true;
    }

    /** Removes what was fetched ahead if the handlers have become slow, so that other processes can take it. */
    synchronized List<Received> removeSurplus() {
        return ahead() > 0 ? List.of() : removeAfter(Math.max(0, workers.getAsInt() - running.size()));
    }

    synchronized List<Received> removeWaiting() {
        return removeAfter(0);
    }

    private List<Received> removeAfter(int kept) {
        List<Received> removed = waiting.values().stream().skip(kept).toList();
        removed.forEach(message -> waiting.remove(message.raw().getReceipt()));
        return removed;
    }

    private int ahead() {
        while (!recentFinishes.isEmpty()
                && (recentFinishes.size() > AHEAD_MAX
                        || recentFinishes.element().hasPassed())) {
            recentFinishes.remove();
        }
        return recentFinishes.size();
    }

    private long waitingBytes() {
        return waiting.values().stream()
                .mapToLong(message -> message.raw().getBody().size())
                .sum();
    }
}
