package tallymq.internal.receiving;

import com.google.common.collect.Comparators;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReentrantLock;
import tallymq.internal.common.Deadline;
import tallymq.internal.common.Listener;

/**
 * Admits the handlers of all listeners. It shares out the connections, and runs a suspect alone: if that message kills
 * the process again, no other message loses an attempt.
 */
final class Gate {
    /** A handler that has run for so long no longer keeps a suspect waiting, nor a suspect the others. */
    private static final Duration PATIENCE = Duration.ofSeconds(5);

    private final PoolShares connections;
    private final Lock arrivals = new ReentrantLock(true);
    private final List<Pass> running = new ArrayList<>();

    record Pass(String topic, boolean isSuspect, boolean hasConnection, Deadline slowAt) {}

    Gate(int connectionsMax) {
        connections = new PoolShares(connectionsMax);
    }

    Pass enter(boolean isSuspect, boolean needsConnection, Listener.Options options) throws InterruptedException {
        // The wait for a connection comes first, so that it does not hold up the handlers that need none.
        if (needsConnection) {
            connections.acquire(options.topic()).join();
        }
        arrivals.lock();
        try {
            awaitTurn(isSuspect);
            Deadline slowAt = Deadline.after(Comparators.min(options.lease(), PATIENCE));
            return admit(new Pass(options.topic(), isSuspect, needsConnection, slowAt));
        } catch (InterruptedException interrupted) {
            if (needsConnection) {
                connections.release(options.topic());
            }
            throw interrupted;
        } finally {
            arrivals.unlock();
        }
    }

    synchronized void leave(Pass pass) {
        running.remove(pass);
        if (pass.hasConnection()) {
            connections.release(pass.topic());
        }
        notifyAll();
    }

    private synchronized void awaitTurn(boolean isSuspect) throws InterruptedException {
        while (running.stream().anyMatch(other -> excludes(other, isSuspect))) {
            wait(100);
        }
    }

    private synchronized Pass admit(Pass pass) {
        running.add(pass);
        return pass;
    }

    private static boolean excludes(Pass other, boolean isSuspect) {
        return (isSuspect || other.isSuspect()) && !other.slowAt().hasPassed();
    }
}
