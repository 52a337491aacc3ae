package tallymq;

import java.time.Duration;
import tallymq.internal.common.Require;

/** A handler throws this to roll back its transaction, and to choose when the next attempt runs. */
public class RetryLaterException extends RuntimeException {
    private static final long serialVersionUID = 1;

    private final Duration delay;

    /**
     * Creates a request for a retry. It uses an attempt, unlike a {@link PostponeException}.
     *
     * @throws IllegalArgumentException if the delay is negative, or longer than a day
     */
    public RetryLaterException(String reason, Duration delay) {
        super(reason);
        Require.between("delay", delay, Duration.ZERO, Duration.ofDays(1));
        this.delay = delay;
    }

    /** Returns the time until the next attempt. */
    public Duration delay() {
        return delay;
    }
}
