package tallymq;

import java.util.List;
import org.jspecify.annotations.Nullable;

/** What a saga asks of its participant. See {@link Delivery#saga}. */
public interface SagaCommand {
    /** The parts of a step. Each has its own topic. */
    enum Phase {
        /** Does the step's work, or throws {@link DeclineException}. */
        ACTION,
        /** Undoes an action that has committed. */
        COMPENSATION,
        /** Follows once all actions of the saga have committed. */
        CONFIRMATION
    }

    /** Returns the id that the saga was started with. */
    String id();

    /** Returns the saga's name. */
    String name();

    /** Returns the phase. */
    Phase phase();

    /** Returns the result of each action so far as JSON, which is {@code "null"} for an action without one. */
    List<String> results();

    /**
     * Sets an action's result, which later steps and the starter get as JSON. Other phases have no result.
     *
     * @throws RejectException if the result cannot be encoded, or exceeds 1,024 bytes of JSON in ASCII
     */
    void setResult(@Nullable Object result);
}
