package tallymq;

/**
 * A saga's participant throws this to refuse an action. Its transaction rolls back, the message is acknowledged, and
 * the saga's earlier steps are compensated. For any other message it is a rejection.
 */
public class DeclineException extends RejectException {
    private static final long serialVersionUID = 1;

    /** Creates a refusal. The saga's starter gets the first 500 characters of the reason. */
    public DeclineException(String reason) {
        super(reason);
    }
}
