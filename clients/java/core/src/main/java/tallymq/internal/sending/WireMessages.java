package tallymq.internal.sending;

import com.google.protobuf.ByteString;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import tallymq.internal.common.Encoded;
import tallymq.v1.Message;

/** Converts messages for the broker or the relay, and divides them among calls or statements. */
final class WireMessages {
    private static final int COUNT_MAX = 1000;
    /** Well below the broker's 4 MiB, because it adds headers to each message. A larger message goes alone. */
    private static final int BYTES_MAX = 3 << 20;

    private WireMessages() {}

    static Message of(Encoded encoded, String derivedFrom) {
        tallymq.Message message = encoded.message();
        Instant time = message.deliveryTime();
        return Message.newBuilder()
                .setTopic(message.topic())
                .setKey(message.key())
                .setTag(message.tag())
                .addAllKeys(message.searchKeys())
                .setPriority(message.priority())
                .putAllHeaders(encoded.headers())
                .setBody(ByteString.copyFrom(encoded.body()))
                .setDeliveryTimeMs(time == null ? 0 : time.toEpochMilli())
                .setDerivedFrom(derivedFrom)
                .build();
    }

    /** Returns the messages in their order, in batches that each fit into one call. */
    static List<List<Message>> batches(List<Message> messages) {
        var batches = new ArrayList<List<Message>>();
        var batch = new ArrayList<Message>();
        long bytes = 0;
        for (Message message : messages) {
            bytes += message.getSerializedSize();
            if (batches.isEmpty() || batch.size() == COUNT_MAX || bytes > BYTES_MAX) {
                batch = new ArrayList<>();
                batches.add(batch);
                bytes = message.getSerializedSize();
            }
            batch.add(message);
        }
        return batches;
    }
}
