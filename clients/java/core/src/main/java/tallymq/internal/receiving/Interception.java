package tallymq.internal.receiving;

import java.lang.System.Logger.Level;
import java.lang.reflect.UndeclaredThrowableException;
import java.util.List;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;
import tallymq.Delivery;
import tallymq.ListenerInterceptor;
import tallymq.RejectException;
import tallymq.TallyException;
import tallymq.internal.common.Problems;

/**
 * One attempt inside its interceptors. They surround the library's own reads of the inbox too, because they may choose
 * the database. Whatever they do, the message is acknowledged if and only if it has been applied.
 */
public final class Interception {
    private final List<ListenerInterceptor> interceptors;
    private final Delivery delivery;
    private final Supplier<Outcome> attempt;
    private volatile @Nullable Outcome last;

    Interception(List<ListenerInterceptor> interceptors, Delivery delivery, Supplier<Outcome> attempt) {
        this.interceptors = interceptors;
        this.delivery = delivery;
        this.attempt = attempt;
    }

    /** Runs a listener of the test mode by the same rules, and throws what would fail its attempt. */
    public static void run(
            List<ListenerInterceptor> interceptors, Delivery delivery, ListenerInterceptor.Invocation listener)
            throws Exception {
        Supplier<Outcome> attempt = () -> {
            try {
                listener.proceed();
                return new Outcome.Applied();
            } catch (Throwable error) {
                return new Outcome.Failed(error);
            }
        };
        throwUnlessApplied(new Interception(interceptors, delivery, attempt).outcome());
    }

    Outcome outcome() {
        Throwable thrown = null;
        try {
            proceed(0);
        } catch (Throwable error) {
            thrown = error;
        }
        Outcome own = last;
        if (own == null) {
            return Outcome.of(
                    thrown != null
                            ? thrown
                            : new TallyException("An interceptor has returned without calling proceed()."));
        }
        if (thrown == null) {
            return own;
        }
        if (own instanceof Outcome.Applied) {
            Problems.LOG.log(Level.WARNING, "An interceptor has failed after " + delivery + " was applied", thrown);
        }
        return own instanceof Outcome.Failed && !isFinal(own) ? new Outcome.Failed(thrown) : own;
    }

    private void proceed(int index) throws Exception {
        if (index < interceptors.size()) {
            interceptors.get(index).intercept(delivery, () -> proceed(index + 1));
            return;
        }
        Outcome own = last;
        if (own == null || !isFinal(own)) {
            try {
                own = attempt.get();
            } catch (RuntimeException | Error libraryFault) {
                own = new Outcome.Outage(libraryFault);
            }
            last = own;
        }
        throwUnlessApplied(own);
    }

    /**
     * A rejection may report a partial commit, which a second try would take for a duplicate, and so hide. A block must
     * use no attempt, whatever an interceptor makes of it.
     */
    private static boolean isFinal(Outcome outcome) {
        return switch (outcome) {
            case Outcome.Applied _ -> true;
            case Outcome.Failed(Throwable error) ->
                error instanceof RejectException
                        || error instanceof StaleDeliveryException
                        || error instanceof BlockedException;
            case Outcome.Outage _ -> false;
        };
    }

    private static void throwUnlessApplied(Outcome outcome) throws Exception {
        switch (outcome) {
            case Outcome.Applied _ -> {}
            case Outcome.Failed(Throwable error) -> throw asException(error);
            case Outcome.Outage(Throwable error) -> throw asException(error);
        }
    }

    private static Exception asException(Throwable error) {
        if (error instanceof Error fatal) {
            throw fatal;
        }
        return error instanceof Exception exception ? exception : new UndeclaredThrowableException(error);
    }
}
