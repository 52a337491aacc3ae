package tallymq.internal.receiving;

import java.util.List;
import java.util.Map;
import java.util.stream.Stream;
import tallymq.Delivery;
import tallymq.v1.ReceivedMessage;

/** A leased message. */
record Received(ReceivedMessage raw) implements Delivery {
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

    /** Returns the keys of its inbox rows. They are sorted, so that concurrent claims cannot deadlock. */
    List<String> inboxIds() {
        return Stream.of(raw.getInboxId(), raw.getOutboxId())
                .filter(id -> !id.isEmpty())
                .distinct()
                .sorted()
                .toList();
    }

    long timeMs() {
        return Math.max(raw.getVisibleTimeMs(), raw.getReplayEpoch());
    }

    /** Returns the time of its first copy, which differs if its sender ran again for a repair. */
    long firstTimeMs() {
        return raw.getFirstCopyTimeMs() == 0 ? timeMs() : Math.max(raw.getFirstCopyTimeMs(), raw.getReplayEpoch());
    }

    @Override
    public String toString() {
        return "message " + id() + " of " + topic() + ", attempt " + attempt();
    }
}
