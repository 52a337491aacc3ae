package tallymq.internal.common;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.time.Duration;
import java.time.Instant;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import tallymq.Message;
import tallymq.TallyClient;
import tallymq.TallyException;

/** A valid message with its encoded body, and its headers including the content type. */
@SuppressWarnings("ArrayRecordComponent") // It is never compared.
public record Encoded(Message message, Map<String, String> headers, byte[] body) {
    private static final Set<String> RESERVED_HEADERS =
            Set.of("tallymq-derived", "tallymq-outbox", "tallymq-pg-xact", "tallymq-repair");
    private static final int BYTES_MAX = 4_128_760;

    public static Encoded of(Message message, TallyClient.JsonWriter json) {
        var headers = new HashMap<>(message.headers());
        try {
            byte[] body;
            if (message.payload() instanceof byte[] bytes) {
                body = bytes;
            } else if (message.payload() instanceof String text) {
                body = text.getBytes(UTF_8);
                headers.putIfAbsent("content-type", "text/plain; charset=utf-8");
            } else {
                body = json.write(message.payload());
                headers.putIfAbsent("content-type", "application/json");
            }
            var encoded = new Encoded(message, headers, body);
            encoded.validate();
            return encoded;
        } catch (IOException | RuntimeException error) {
            throw new TallyException("The message cannot be sent. " + error.getMessage(), error);
        }
    }

    public static List<Encoded> all(List<Message> messages, TallyClient.JsonWriter json) {
        return messages.stream().map(message -> of(message, json)).toList();
    }

    /** The broker has the same limits, but sees a row of the relay's table only after its commit. */
    private void validate() {
        Require.name("the topic", message.topic());
        int headerBytes = 0;
        for (var header : headers.entrySet()) {
            Require.that(!RESERVED_HEADERS.contains(header.getKey()), "the header " + header.getKey() + " is reserved");
            Require.between("the size of a header's name", size(header.getKey()), 1, 255);
            headerBytes += size(header.getKey()) + size(header.getValue());
        }
        Require.between("the number of headers", headers.size(), 0, 128);
        Require.between("the size of the headers", headerBytes, 0, 32 << 10);
        Require.between("the size of the key", size(message.key()), 0, 1024);
        Require.between("the size of the tag", size(message.tag()), 0, 255);
        Require.between("the size of the message", body.length + headerBytes + size(message.key()), 0, BYTES_MAX);
        Require.between("the number of search keys", message.searchKeys().size(), 0, 16);
        for (String searchKey : message.searchKeys()) {
            Require.between("the size of a search key", size(searchKey), 1, 255);
        }
        Require.between("the priority", message.priority(), 0, 9);
        Instant time = message.deliveryTime();
        if (time != null) {
            Require.between(
                    "the delivery time", time, Instant.EPOCH, Instant.now().plus(Duration.ofDays(366)));
        }
    }

    private static int size(String text) {
        return text.getBytes(UTF_8).length;
    }
}
