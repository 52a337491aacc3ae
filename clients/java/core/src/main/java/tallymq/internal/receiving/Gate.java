package tallymq.internal.receiving;

import com.google.common.collect.Comparators;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Semaphore;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReentrantLock;
import tallymq.internal.common.Deadline;

/**
 * Admits the handlers of all listeners, in the order of their arrival. It leaves one connection of the pool free, and
 * runs a suspect alone: if that message kills the process again, no other message loses an attempt.
 */
final class Gate {
    /** A handler that has run for so long no longer keeps a suspect waiting, nor a suspect the others. */
    private static final Duration PATIENCE = Duration.ofSeconds(5);

    private final Semaphore connections;
    private final Lock arrivals = new ReentrantLock(true);
    private final List<Pass> running = new ArrayList<>();

    record Pass(boolean isSuspect, boolean hasConnection, Deadline slowAt) {}

    Gate(int poolSize) {
        connections = new Semaphore(Math.max(1, poolSize - 1), true);
    }

    Pass enter(boolean isSuspect, boolean needsConnection, Duration lease) throws InterruptedException {
        // The wait for a connection comes first, so that it does not hold up the handlers that need none.
        if (needsConnection) {
            connections.acquire();
        }
        arrivals.lock();
        try {
            awaitTurn(isSuspect);
            return admit(new Pass(isSuspect, needsConnection, Deadline.after(Comparators.min(lease, PATIENCE))));
        } catch (InterruptedException interrupted) {
            connections.release(needsConnection ? 1 : 0);
            throw interrupted;
        } finally {
            arrivals.unlock();
        }
    }

    synchronized void leave(Pass pass) {
        running.remove(pass);
        connections.release(pass.hasConnection() ? 1 : 0);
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
