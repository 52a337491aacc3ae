package tallymq.internal.receiving;

import com.google.common.collect.Comparators;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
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

    private final int runningMax;
    private final Lock arrivals = new ReentrantLock(true);
    private final List<Pass> running = new ArrayList<>();

    record Pass(boolean isSuspect, Deadline slowAt) {}

    Gate(int poolSize) {
        runningMax = Math.max(1, poolSize - 1);
    }

    Pass enter(boolean isSuspect, Duration lease) throws InterruptedException {
        arrivals.lockInterruptibly();
        try {
            return admit(isSuspect, Comparators.min(lease, PATIENCE));
        } finally {
            arrivals.unlock();
        }
    }

    synchronized void leave(Pass pass) {
        running.remove(pass);
        notifyAll();
    }

    private synchronized Pass admit(boolean isSuspect, Duration patience) throws InterruptedException {
        while (running.size() >= runningMax || running.stream().anyMatch(other -> excludes(other, isSuspect))) {
            wait(100);
        }
        var pass = new Pass(isSuspect, Deadline.after(patience));
        running.add(pass);
        return pass;
    }

    private static boolean excludes(Pass other, boolean isSuspect) {
        return (isSuspect || other.isSuspect()) && !other.slowAt().hasPassed();
    }
}
