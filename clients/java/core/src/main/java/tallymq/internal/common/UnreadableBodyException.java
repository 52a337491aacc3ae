package tallymq.internal.common;

import java.lang.reflect.Type;
import tallymq.RejectException;

/** The parser's text may quote the body, so it is stored with the dead letter, and is not logged. */
public final class UnreadableBodyException extends RejectException {
    private static final long serialVersionUID = 1;

    private final String summary;

    /** The path is that of the field at fault, such as {@code $[0].due}. */
    public UnreadableBodyException(Type type, Exception cause, String path) {
        super("The body cannot be read as " + type.getTypeName() + ".", cause);
        summary = cause.getClass().getName() + " at " + path;
    }

    /** Returns a rejection that has only the cause's type and the field's path. */
    public RejectException redacted() {
        return new RejectException(getMessage() + " " + summary);
    }
}
