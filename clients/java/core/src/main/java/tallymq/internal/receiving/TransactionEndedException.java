package tallymq.internal.receiving;

import tallymq.RejectException;

/** The handler has ended its transaction, so a part of its work may have committed. */
final class TransactionEndedException extends RejectException {
    private static final long serialVersionUID = 1;

    TransactionEndedException(String reason) {
        super(reason);
    }

    TransactionEndedException(String reason, Throwable cause) {
        super(reason, cause);
    }
}
