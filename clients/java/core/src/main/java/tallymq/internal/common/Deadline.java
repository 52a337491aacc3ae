package tallymq.internal.common;

import java.time.Duration;
import java.util.concurrent.TimeUnit;

/** A time on the monotonic clock. */
public record Deadline(long nanos) {
    public static Deadline after(Duration duration) {
        return new Deadline(System.nanoTime() + duration.toNanos());
    }

    public long leftMs() {
        return Math.max(0, TimeUnit.NANOSECONDS.toMillis(nanos - System.nanoTime()));
    }

    public boolean hasPassed() {
        return leftMs() == 0;
    }
}
