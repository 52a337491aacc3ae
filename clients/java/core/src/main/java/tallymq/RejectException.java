package tallymq;

/** A handler throws this to roll back its transaction, and to make the message a dead letter at once. */
public class RejectException extends RuntimeException {
    private static final long serialVersionUID = 1;

    /** Creates a rejection. The reason is stored with the dead letter. */
    public RejectException(String reason) {
        super(reason);
    }

    /** Creates a rejection. The reason and the cause's text are stored with the dead letter. */
    public RejectException(String reason, Throwable cause) {
        super(reason, cause);
    }
}
