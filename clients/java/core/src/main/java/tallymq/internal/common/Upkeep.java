package tallymq.internal.common;

import java.time.Duration;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;

/** Runs periodic tasks, first after a second. A failure does not end the repetition. */
public record Upkeep(ScheduledExecutorService executor, Problems problems) {
    public Upkeep(String name, int threads, Problems problems) {
        this(Threads.daemons(name, threads), problems);
    }

    /** Repeats a task whose failures are only logged. */
    public void repeat(String activity, Duration interval, Runnable task) {
        schedule(interval, task, error -> problems.warn(activity, error));
    }

    /** Repeats a task whose failure makes the client unhealthy. */
    public void monitor(String activity, Duration interval, Runnable task) {
        Runnable clearing = () -> {
            task.run();
            problems.clear(activity);
        };
        schedule(interval, clearing, error -> problems.report(activity, error));
    }

    public void stop() {
        executor.shutdownNow();
    }

    private void schedule(Duration interval, Runnable task, Consumer<Throwable> onFailure) {
        Runnable guarded = () -> {
            try {
                task.run();
            } catch (RuntimeException | Error error) {
                if (!executor.isShutdown()) {
                    onFailure.accept(error);
                }
            }
        };
        executor.scheduleWithFixedDelay(guarded, 1000, interval.toMillis(), TimeUnit.MILLISECONDS);
    }
}
