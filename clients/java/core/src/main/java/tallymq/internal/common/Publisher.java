package tallymq.internal.common;

import java.util.List;

/** The sending side, as the receiving side uses it for a saga's replies. */
public interface Publisher {
    void publish(Transaction transaction, List<Encoded> messages);

    /** Sends a message without a transaction. */
    void send(Encoded message);
}
