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

    public Deadline plus(Duration duration) {
        return new Deadline(nanos + duration.toNanos());
    }

    /** Returns the earlier of this deadline and the end of a wait that begins now. */
    public Deadline within(Duration wait) {
        Deadline end = after(wait);
        return end.nanos - nanos < 0 ? end : this;
    }

    public boolean hasPassed() {
        return leftMs() == 0;
    }
}
