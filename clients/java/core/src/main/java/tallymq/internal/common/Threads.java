package tallymq.internal.common;

import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BooleanSupplier;

/** Creates and ends the library's threads. Their executors discard tasks after a shutdown. */
public final class Threads {
    private Threads() {}

    public static ScheduledExecutorService daemons(String name, int count) {
        var executor =
                new ScheduledThreadPoolExecutor(count, named(name, true), new ThreadPoolExecutor.DiscardPolicy());
        executor.setRemoveOnCancelPolicy(true);
        return executor;
    }

    public static ThreadFactory named(String name, boolean daemon) {
        ClassLoader loader = Thread.currentThread().getContextClassLoader();
        var count = new AtomicInteger();
        return task -> {
            var thread = new Thread(task, "tallymq-" + name + "-" + count.incrementAndGet());
            thread.setContextClassLoader(loader);
            thread.setDaemon(daemon);
            return thread;
        };
    }

    /** Waits during a shutdown, and returns whether the condition came true. An interrupt ends the wait. */
    public static boolean await(BooleanSupplier condition, Deadline deadline) {
        while (!condition.getAsBoolean()) {
            if (deadline.hasPassed() || !sleep(5)) {
                return false;
            }
        }
        return true;
    }

    /** Returns false if the thread is interrupted, and keeps the interrupt. */
    public static boolean sleep(long ms) {
        try {
            Thread.sleep(ms);
            return true;
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            return false;
        }
    }

    /** Returns a pause that doubles from about 5 ms, with jitter. */
    public static long backoffMs(int retries, long msMax) {
        long ms = Math.min(8L << Math.min(retries, 16), msMax);
        return ThreadLocalRandom.current().nextLong(ms / 2, ms + 1);
    }
}
