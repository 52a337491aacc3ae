package tallymq.internal.receiving;

import java.util.Map;
import java.util.SortedMap;
import java.util.TreeMap;
import org.jspecify.annotations.Nullable;
import tallymq.Delivery;
import tallymq.RejectException;
import tallymq.SagaCommand;
import tallymq.internal.tables.InboxRows.Place;
import tallymq.v1.ReceivedMessage;

/** A leased message. */
record Received(ReceivedMessage raw, @Nullable SagaCommand saga) implements Delivery {
    Received(ReceivedMessage raw) {
        this(raw, null);
    }

    @Override
    public String id() {
        return raw.getId();
    }

    @Override
    public String topic() {
        return raw.getTopic();
    }

    @Override
    public String key() {
        return raw.getKey();
    }

    @Override
    public String tag() {
        return raw.getTag();
    }

    @Override
    public Map<String, String> headers() {
        return raw.getHeadersMap();
    }

    @Override
    public byte[] body() {
        return raw.getBody().toByteArray();
    }

    @Override
    public int attempt() {
        return raw.getAttempt();
    }

    @Override
    public boolean lastAttempt() {
        return raw.getLastAttempt();
    }

    boolean isOrdered() {
        return raw.getFencingToken() != 0;
    }

    /** Returns what the messages of one run share. Without key order, each message is a run. */
    String runKey() {
        return isOrdered() ? raw.getQueue() + " " + raw.getKeyHash() : raw.getReceipt();
    }

    void requireDecompressed() {
        if (!raw.getCompression().isEmpty()) {
            throw new RejectException("The body is damaged, or too large for the broker to decompress.");
        }
    }

    /** Returns its inbox rows by id. They are sorted, so that concurrent inserts cannot deadlock. */
    SortedMap<String, Place> inboxRows() {
        var rows = new TreeMap<String, Place>();
        rows.put(raw.getInboxId(), new Place(raw.getQueue(), raw.getOffset()));
        if (!raw.getOutboxId().isEmpty()) {
            rows.put(raw.getOutboxId(), outboxPlace());
        }
        return rows;
    }

    Place outboxPlace() {
        return new Place(raw.getQueue(), derivedHash() == 0 ? raw.getOffset() : derivedHash());
    }

    /** Returns the hash of its key and body if a handler published it, and otherwise 0. */
    long derivedHash() {
        return raw.getDerivedHash().isEmpty() ? 0 : Long.parseLong(raw.getDerivedHash());
    }

    long timeMs() {
        return Math.max(raw.getVisibleTimeMs(), raw.getReplayEpoch());
    }

    /** Returns the time of its first copy, which differs if a repair or a resend has sent it again. */
    long firstTimeMs() {
        return raw.getFirstCopyTimeMs() == 0 ? timeMs() : Math.max(raw.getFirstCopyTimeMs(), raw.getReplayEpoch());
    }

    @Override
    public String toString() {
        return "message " + id() + " of " + topic() + ", attempt " + attempt();
    }
}
