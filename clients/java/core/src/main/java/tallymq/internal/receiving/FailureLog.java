package tallymq.internal.receiving;

import java.lang.System.Logger.Level;
import java.time.Duration;
import tallymq.RejectException;
import tallymq.RetryLaterException;
import tallymq.internal.common.Deadline;
import tallymq.internal.common.Problems;
import tallymq.internal.common.UnreadableBodyException;

/** Logs a listener's failed attempts. A dead letter is an error, which is the level that error trackers report. */
final class FailureLog {
    /** The most errors in a minute, so that a storm does not use up a tracker's quota. */
    private static final int ERRORS_MAX = 10;

    private final String subject;
    private Deadline windowEnd = Deadline.after(Duration.ZERO);
    private int deadLetters;

    FailureLog(String group) {
        this.subject = "The group " + group;
    }

    void log(Received message, Throwable failure) {
        Throwable error = failure instanceof UnreadableBodyException unreadable ? unreadable.redacted() : failure;
        if (error instanceof RejectException) {
            Problems.LOG.log(Level.WARNING, subject + " has rejected " + message + ": " + reasonOf(error));
        } else if (error instanceof RetryLaterException) {
            Problems.LOG.log(Level.INFO, subject + " has postponed " + message + ": " + error.getMessage());
        } else {
            Problems.LOG.log(Level.WARNING, subject + " has failed on " + message, error);
        }
        boolean isFinal = error instanceof RejectException || message.raw().getLastAttempt();
        if (isFinal && !(error instanceof StaleDeliveryException)) {
            logDeadLetter(message, error);
        }
    }

    /** Returns the text that is stored with a rejection's dead letter. */
    static String reasonOf(Throwable rejection) {
        return rejection.getMessage() + (rejection.getCause() == null ? "" : " " + rejection.getCause());
    }

    private void logDeadLetter(Received message, Throwable error) {
        int count = countDeadLetter();
        if (count <= ERRORS_MAX) {
            String text = subject + " has given up " + message + ", which becomes a dead letter";
            String note = count == ERRORS_MAX ? " (further dead letters are not logged for up to a minute)" : "";
            Problems.LOG.log(Level.ERROR, text + note, error);
        }
    }

    /** Returns the number of dead letters in the current minute, including this one. */
    private synchronized int countDeadLetter() {
        if (windowEnd.hasPassed()) {
            windowEnd = Deadline.after(Duration.ofMinutes(1));
            deadLetters = 0;
        }
        return ++deadLetters;
    }
}
