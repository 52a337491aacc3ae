package tallymq;

import java.util.Map;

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
}
