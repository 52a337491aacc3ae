package tallymq.internal.receiving;

import java.time.Duration;
import tallymq.RetryLaterException;

/** The delivery's lease has ended, so its failure changes nothing at the broker. */
final class StaleDeliveryException extends RetryLaterException {
    private static final long serialVersionUID = 1;

    StaleDeliveryException() {
        super("The group has handled a later delivery of this key.", Duration.ofSeconds(1));
    }
}
