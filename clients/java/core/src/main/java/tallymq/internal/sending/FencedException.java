package tallymq.internal.sending;

import tallymq.TallyException;

/** A prepare was so slow, as during a failover, that a check has rolled its message back before the marker came. */
final class FencedException extends TallyException {
    private static final long serialVersionUID = 1;

    FencedException(Throwable cause) {
        super("The broker answered only after a check had rolled the message back. Repeat the transaction.", cause);
    }

    @Override
    public boolean isRetryable() {
        return true;
    }
}
