package tallymq.internal.receiving;

import java.util.concurrent.TimeoutException;
import tallymq.PostponeException;
import tallymq.RejectException;
import tallymq.RetryLaterException;
import tallymq.TallyException;
import tallymq.internal.common.Causes;

/** What has become of a delivery. */
sealed interface Outcome {
    /** The handler has succeeded, or the inbox had the message. */
    record Applied() implements Outcome {}

    /** The attempt counts, unless the error is a PostponeException. */
    record Failed(Throwable error) implements Outcome {}

    /** The message is not at fault, and keeps its attempt. */
    record Outage(Throwable error) implements Outcome {}

    static Failed timedOut() {
        return new Failed(new TimeoutException("The handler has exceeded its timeout."));
    }

    /** Returns whether the application has chosen what becomes of the message. */
    static boolean isVerdict(Throwable error) {
        return error instanceof RejectException
                || error instanceof RetryLaterException
                || error instanceof PostponeException;
    }

    static boolean makesDeadLetter(Received message, Throwable error) {
        if (error instanceof PostponeException || error instanceof StaleDeliveryException) {
            return false;
        }
        return error instanceof RejectException || message.lastAttempt();
    }

    static boolean isBrokerOutage(Throwable error) {
        return !isVerdict(error) && Causes.of(error, TallyException.class).anyMatch(TallyException::isRetryable);
    }

    /** Judges an error of the application's code that ran outside the inbox's transaction. */
    static Outcome of(Throwable error) {
        return isBrokerOutage(error) ? new Outage(error) : new Failed(error);
    }
}
