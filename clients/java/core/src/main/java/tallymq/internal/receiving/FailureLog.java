package tallymq.internal.receiving;

import java.lang.System.Logger.Level;
import tallymq.RejectException;
import tallymq.RetryLaterException;
import tallymq.internal.common.BoundedLog;
import tallymq.internal.common.Problems;

/** Logs a listener's failed attempts. A dead letter is an error, which is the level that error trackers report. */
final class FailureLog {
    private final String subject;
    private final BoundedLog deadLetters = new BoundedLog(Level.ERROR, "dead letters");

    FailureLog(String group) {
        this.subject = "The group " + group;
    }

    void log(Received message, Throwable error) {
        if (error instanceof RejectException) {
            Problems.LOG.log(Level.WARNING, subject + " has rejected " + message + ": " + reasonOf(error));
        } else if (error instanceof RetryLaterException) {
            Problems.LOG.log(Level.INFO, subject + " has postponed " + message + ": " + error.getMessage());
        } else {
            Problems.LOG.log(Level.WARNING, subject + " has failed on " + message, error);
        }
        if (Outcome.makesDeadLetter(message, error)) {
            deadLetters.log(subject + " has given up " + message + ", which becomes a dead letter", error);
        }
    }

    /** Returns the text that is stored with a rejection's dead letter. */
    static String reasonOf(Throwable rejection) {
        return rejection.getMessage() + (rejection.getCause() == null ? "" : " " + rejection.getCause());
    }
}
