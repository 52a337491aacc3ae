package tallymq;

import java.time.Duration;
import tallymq.internal.common.Require;

/**
 * A handler throws this to roll back its transaction, and to get the message again later in the same attempt. The key's
 * later messages wait. Nothing limits the repeats, so the handler needs a deadline of its own.
 */
public class PostponeException extends RuntimeException {
    private static final long serialVersionUID = 1;

    private final Duration delay;

    /**
     * Creates a request to wait.
     *
     * @throws IllegalArgumentException if the delay is negative, or longer than a day
     */
    public PostponeException(Duration delay) {
        super("The handler has postponed the message by " + delay + ".");
        Require.between("delay", delay, Duration.ZERO, Duration.ofDays(1));
        this.delay = delay;
    }

    /** Returns the time until the next delivery. */
    public Duration delay() {
        return delay;
    }
}
