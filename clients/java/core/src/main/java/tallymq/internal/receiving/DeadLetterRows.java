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
 * A dead letter has no inbox row. If it returned by itself, as a copy or from a restored cluster, it would be applied
 * after later messages of its key. So it leaves two dead-letter rows. The shared row stops its returns, and its own row
 * lets a reset deliver it again. See clients/writing-a-client.md.
 */
record DeadLetterRows(InboxRows rows, OwnRows own, Received message) {
    /** Ends the reason of a dead letter that has no such rows. The broker recognizes it. */
    static final String UNRECORDED = " (not recorded in the inbox)";
    /** The broker recognizes the first two words. */
    private static final String REASON =
            "rejected before: it has been a dead letter, and later messages of its key may have been applied since";
    /** Pruning judges a row with a negative offset by its time alone. */
    private static final long NO_OFFSET = -1;

    /** Records that a message of a key-ordered topic is about to become a dead letter. */
    void note() throws SQLException {
        if (insert(sharedName())) {
            insert(ownName());
            String original = message.raw().getOriginalOutboxId();
            if (!original.isEmpty()) {
                insert(original); // A later copy comes without the replay epoch.
            }
        }
    }

    /**
     * Tests a message that had no inbox row. An insert is the test, because a SELECT would take MySQL's snapshot.
     *
     * @throws RejectException for a dead letter that has returned
     */
    void refuseIfReturned() throws SQLException {
        if (message.raw().getMayHaveReturned() && !insert(sharedName()) && insert(ownName())) {
            throw new RejectException(REASON);
        }
    }

    private String sharedName() {
        ReceivedMessage raw = message.raw();
        return raw.getOutboxId().isEmpty() ? raw.getInboxId() : raw.getOutboxId();
    }

    /** It differs in each epoch of the cluster, and at each site. */
    private String ownName() {
        ReceivedMessage raw = message.raw();
        long sinceMs = Math.max(raw.getVisibleTimeMs(), raw.getInheritedTimeMs());
        return raw.getInboxId() + ":" + sinceMs + ":" + raw.getOrigin();
    }

    private boolean insert(String name) throws SQLException {
        String hash = Hashing.sha256().hashString(name + ":dead", UTF_8).toString();
        var place = new Place(message.raw().getQueue(), NO_OFFSET);
        return rows.insertIfMissing(own, hash.substring(0, 32), place, message.timeMs());
    }
}
