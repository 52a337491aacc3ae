package tallymq;

import static java.util.Objects.requireNonNull;

import java.time.Instant;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/**
 * A message to publish. Each {@code with} method returns a changed copy.
 *
 * <pre>{@code
 * tally.publish(Message.of("reminders", reminder).withKey(customer).withDeliveryTime(tomorrow));
 * }</pre>
 */
public final class Message {
    private final String topic;
    private final Object payload;
    private final String key;
    private final String tag;
    private final Map<String, String> headers;
    private final List<String> searchKeys;
    private final int priority;
    private final @Nullable Instant deliveryTime;

    private Message(
            String topic,
            Object payload,
            String key,
            String tag,
            Map<String, String> headers,
            List<String> searchKeys,
            int priority,
            @Nullable Instant deliveryTime) {
        this.topic = requireNonNull(topic, "topic");
        this.payload = requireNonNull(payload, "payload");
        this.key = requireNonNull(key, "key");
        this.tag = requireNonNull(tag, "tag");
        this.headers = Map.copyOf(headers);
        this.searchKeys = searchKeys;
        this.priority = priority;
        this.deliveryTime = deliveryTime;
    }

    /** Returns a message. A {@code byte[]} is sent as it is, a {@code String} as text, and anything else as JSON. */
    public static Message of(String topic, Object payload) {
        return new Message(topic, payload, "", "", Map.of(), List.of(), /* priority= */ 0, null);
    }

    /** Sets the key. A key-ordered topic requires a key, and delivers each key's messages one at a time. */
    public Message withKey(String key) {
        return new Message(topic, payload, key, tag, headers, searchKeys, priority, deliveryTime);
    }

    /** Sets the tag, by which listeners can filter. */
    public Message withTag(String tag) {
        return new Message(topic, payload, key, tag, headers, searchKeys, priority, deliveryTime);
    }

    /** Sets a header. The header {@code content-type} overrides the payload's default. */
    public Message withHeader(String name, String value) {
        var changed = new HashMap<>(headers);
        changed.put(name, value);
        return new Message(topic, payload, key, tag, changed, searchKeys, priority, deliveryTime);
    }

    /** Sets up to 16 keys, such as an order number, for {@code tallymq message trace}. */
    public Message withSearchKeys(String... searchKeys) {
        return new Message(topic, payload, key, tag, headers, List.of(searchKeys), priority, deliveryTime);
    }

    /** Sets the priority, 0 to 9. A topic with priorities delivers the higher ones first. */
    public Message withPriority(int priority) {
        return new Message(topic, payload, key, tag, headers, searchKeys, priority, deliveryTime);
    }

    /** Delays the message until a time that is at most 366 days ahead. */
    public Message withDeliveryTime(Instant deliveryTime) {
        requireNonNull(deliveryTime, "deliveryTime");
        return new Message(topic, payload, key, tag, headers, searchKeys, priority, deliveryTime);
    }

    /** Returns the topic. */
    public String topic() {
        return topic;
    }

    /** Returns the payload, before it is encoded. */
    public Object payload() {
        return payload;
    }

    /** Returns the key, or an empty string. */
    public String key() {
        return key;
    }

    /** Returns the tag, or an empty string. */
    public String tag() {
        return tag;
    }

    /** Returns the headers. */
    public Map<String, String> headers() {
        return headers;
    }

    /** Returns the search keys. */
    public List<String> searchKeys() {
        return searchKeys;
    }

    /** Returns the priority, which is 0 by default. */
    public int priority() {
        return priority;
    }

    /** Returns the delivery time, or null if the message is due at once. */
    public @Nullable Instant deliveryTime() {
        return deliveryTime;
    }

    @Override
    public boolean equals(@Nullable Object other) {
        return other instanceof Message message && Arrays.deepEquals(parts(), message.parts());
    }

    @Override
    public int hashCode() {
        return Arrays.deepHashCode(parts());
    }

    @Override
    public String toString() {
        return "Message[topic=%s, key=%s, payload=%s]"
                .formatted(topic, key, payload.getClass().getSimpleName());
    }

    private Object[] parts() {
        return new Object[] {topic, payload, key, tag, headers, searchKeys, priority, deliveryTime};
    }
}
