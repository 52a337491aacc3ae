package tallymq;

import java.util.Map;
import org.jspecify.annotations.Nullable;

/** A message as a handler receives it. */
public interface Delivery {
    /** Returns the message's id: 32 hexadecimal digits, the same in every attempt. */
    String id();

    /** Returns the topic. */
    String topic();

    /** Returns the key, or an empty string. */
    String key();

    /** Returns the tag, or an empty string. */
    String tag();

    /** Returns the headers. */
    Map<String, String> headers();

    /** Returns a copy of the body. */
    byte[] body();

    /** Returns the number of this attempt, from 1. */
    int attempt();

    /** Returns whether a failure of this attempt makes a dead letter. */
    default boolean lastAttempt() {
        return false;
    }

    /** Returns the saga's command in the handler of a {@code sagaParticipant}, and null for an ordinary message. */
    default @Nullable SagaCommand saga() {
        return null;
    }
}
