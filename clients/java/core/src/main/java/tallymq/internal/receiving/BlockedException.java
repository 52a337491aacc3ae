package tallymq.internal.receiving;

import java.time.Duration;
import tallymq.PostponeException;

/**
 * Another session holds a message's rows. The message is postponed, which keeps its attempt and its key's order. That
 * also ends the broker's suspicion, so a blocked message does not go on running alone.
 */
final class BlockedException extends PostponeException {
    private static final long serialVersionUID = 1;

    BlockedException(Duration delay) {
        super(delay);
    }

    @Override
    public String getMessage() {
        return "Another database session holds the message's rows in TallyMQ's tables, so the message is postponed.";
    }
}
