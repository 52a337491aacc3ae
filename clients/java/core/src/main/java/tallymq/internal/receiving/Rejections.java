package tallymq.internal.receiving;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.common.hash.Hashing;
import java.sql.SQLException;
import tallymq.RejectException;
import tallymq.internal.tables.InboxRows;
import tallymq.internal.tables.InboxRows.Place;
import tallymq.internal.tables.OwnRows;
import tallymq.v1.ReceivedMessage;

/**
 * The rejection rows of one message. A dead letter has no inbox row, so its second copy would be applied after later
 * messages of its key. The rejection row of its outbox id stops the copies, and the row of its own id lets the message
 * itself be delivered again. See clients/writing-a-client.md.
 */
record Rejections(InboxRows rows, OwnRows own, Received message) {
    /** The broker recognizes the first two words. */
    private static final String REASON =
            "rejected before: its first copy became a dead letter, and later messages of its key may have been applied";
    /** Pruning judges a row with a negative offset by its time alone. */
    private static final long NO_OFFSET = -1;

    /** Returns whether a copy of the message would be recognized, and could break its key's order. */
    static boolean mayHaveCopies(Received message) {
        return message.isOrdered() && !message.raw().getOutboxId().isEmpty();
    }

    /** Records that the message is about to become a dead letter. */
    void note() throws SQLException {
        ReceivedMessage raw = message.raw();
        if (insert(raw.getOutboxId())) {
            insert(raw.getInboxId());
            if (!raw.getOriginalOutboxId().isEmpty()) {
                insert(raw.getOriginalOutboxId()); // A later copy comes without the replay epoch.
            }
        }
    }

    /**
     * Tests a message that had no inbox row. An insert is the test, because a SELECT would take MySQL's snapshot.
     *
     * @throws RejectException for the copy of a dead letter
     */
    void refuseIfRejected() throws SQLException {
        ReceivedMessage raw = message.raw();
        boolean mayBeCopy = raw.getFirstCopyTimeMs() != 0 && mayHaveCopies(message);
        if (mayBeCopy && !insert(raw.getOutboxId()) && insert(raw.getInboxId())) {
            throw new RejectException(REASON);
        }
    }

    private boolean insert(String id) throws SQLException {
        String hash = Hashing.sha256().hashString(id + ":rejected", UTF_8).toString();
        var place = new Place(message.raw().getQueue(), NO_OFFSET);
        return rows.insertIfMissing(own, hash.substring(0, 32), place, message.timeMs());
    }
}
