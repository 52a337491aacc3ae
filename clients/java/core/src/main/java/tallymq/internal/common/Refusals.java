package tallymq.internal.common;

import java.lang.System.Logger.Level;
import tallymq.TallyException;

/** The errors for a call that would lose or double an effect. */
public final class Refusals {
    private Refusals() {}

    /** Logs a refusal with its caller's stack, because the application, a Future or a callback may hide it. */
    public static <E extends Exception> E logged(E refusal) {
        Problems.LOG.log(Level.ERROR, String.valueOf(refusal.getMessage()), refusal);
        return refusal;
    }

    /** Returns the error for the commit of a transaction that has gone on. Its cause shows the refused line. */
    public static TallyException ofCommit(TallyException refusal) {
        return new TallyException(
                "The transaction rolls back, because a call in it was refused. " + refusal.getMessage(), refusal);
    }
}
