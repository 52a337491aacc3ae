package tallymq;

/**
 * Publishes messages in the current thread's database transaction. Spring Boot provides a bean of this type, and other
 * programs build a {@link TallyClient}. Both are thread-safe. A unit test can use {@code Tally tally = list::add}.
 *
 * <pre>{@code
 * accounts.debit(from, amount);
 * tally.publish("transfers", to, new Transfer(to, amount));
 * }</pre>
 */
@FunctionalInterface
public interface Tally {
    /**
     * Sends a message if and only if a row that is inserted at this point commits. To keep a key's messages in order,
     * publish after the change that locks the key's row.
     *
     * @throws TallyException if no transaction is open, or the message cannot be stored. The message is not sent, and
     *     the transaction rolls back even if the caller catches the exception.
     */
    void publish(Message message);

    /** Publishes a message with a key; see {@link #publish(Message)} and {@link Message#of}. */
    default void publish(String topic, String key, Object payload) {
        publish(Message.of(topic, payload).withKey(key));
    }
}
