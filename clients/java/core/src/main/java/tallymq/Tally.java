package tallymq;

import java.time.Duration;
import java.util.Collection;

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
     *     the transaction cannot commit, unless the caller rolls back to a savepoint from before the publish.
     */
    void publish(Message message);

    /** Publishes a message with a key; see {@link #publish(Message)} and {@link Message#of}. */
    default void publish(String topic, String key, Object payload) {
        publish(Message.of(topic, payload).withKey(key));
    }

    /**
     * Publishes messages in their order, as {@link #publish(Message)} does. It flushes JPA once, and calls the broker
     * once for every 1,000 messages or 3 MiB.
     */
    default void publishAll(Collection<Message> messages) {
        messages.forEach(this::publish);
    }

    /**
     * Sends a message at once, and waits until the broker has stored it. It takes no part in any transaction, so a
     * rollback does not take it back, and a listener sends it again with each attempt.
     *
     * @throws TallyException if the broker has not confirmed the message. After an outage, it may have been stored.
     * @throws UnsupportedOperationException on a lambda, or a wrapper that does not override this method
     */
    default void sendWithoutTransaction(Message message) {
        throw new UnsupportedOperationException(
                getClass().getName() + " does not implement sendWithoutTransaction, so the message is not sent.");
    }

    /**
     * Waits until the broker has the decisions of all transactions that had ended before this call. Call it after the
     * commit, in a process that may be frozen or ended without a close. It does not wait for open transactions.
     *
     * <pre>{@code
     * payments.pay(from, to, amount);
     * tally.flush(Duration.ofSeconds(5));
     * }</pre>
     *
     * @return false if a message may still wait for a check, as after the timeout or an interrupt. That is no failure of
     *     its transaction, so do not repeat the transaction. A lambda, or a wrapper that does not override this method,
     *     cannot tell, and returns false.
     */
    default boolean flush(Duration timeout) {
        return false;
    }
}
