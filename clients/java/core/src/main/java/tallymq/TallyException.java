package tallymq;

/** A failure of the library. After a failed publish, the message is certainly not sent. */
public class TallyException extends RuntimeException {
    private static final long serialVersionUID = 1;

    /** Creates an exception without a cause. */
    public TallyException(String message) {
        super(message);
    }

    /** Creates an exception with a cause. */
    public TallyException(String message, Throwable cause) {
        super(message, cause);
    }

    /** Returns the broker's name of the error, such as {@code UNKNOWN_TOPIC}, or else an empty string. */
    public String errorName() {
        return "";
    }

    /** Returns whether the broker was unreachable or busy, so that the same transaction may succeed later. */
    public boolean isRetryable() {
        return false;
    }
}
