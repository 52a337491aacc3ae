package tallymq.internal.receiving;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.Gson;
import com.google.gson.GsonBuilder;
import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.JsonParseException;
import com.google.gson.Strictness;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;
import tallymq.Delivery;
import tallymq.Message;
import tallymq.RejectException;
import tallymq.SagaCommand.Phase;
import tallymq.internal.common.Encoded;

/** The headers of a saga's command, and the body of its reply. docs/guides/sagas.md describes both. */
final class SagaProtocol {
    private static final String PREFIX = "tallymq-saga-";
    private static final Pattern ANY = Pattern.compile(".*", Pattern.DOTALL);
    private static final Pattern STEP = Pattern.compile("[0-9a-f]{46}");
    private static final Pattern PHASE = Pattern.compile("action|compensation|confirmation");
    /** The ending keeps a sender from making a participant publish to an ordinary topic. */
    private static final Pattern REPLY_TOPIC = Pattern.compile("([\\w.-]+/)?[\\w.-]+\\.replies");

    private static final int REASON_LENGTH_MAX = 500;
    private static final Gson JSON = new GsonBuilder()
            .setStrictness(Strictness.STRICT)
            .serializeNulls()
            .disableHtmlEscaping()
            .create();

    record Command(String id, String name, String step, Phase phase, String replyTo, List<String> results) {
        /** Returns whether the saga knows that the step's action was done. A step's id ends in its position. */
        boolean needsBarrier() {
            boolean hasResult = Integer.parseInt(step.substring(44), 16) < results.size();
            return phase == Phase.CONFIRMATION || (phase == Phase.COMPENSATION && hasResult);
        }
    }

    private SagaProtocol() {}

    /** Returns the group that must answer a command. A copy on another topic is an ordinary message, and has none. */
    static @Nullable String addressee(Delivery message) {
        boolean isOnItsTopic = message.topic().equals(message.headers().get(PREFIX + "topic"));
        return isOnItsTopic ? message.headers().get(PREFIX + "group") : null;
    }

    static boolean isCommand(Delivery message, String group) {
        return group.equals(addressee(message));
    }

    /** Throws a RejectException for a malformed command. */
    static Command parse(Delivery message) {
        return new Command(
                header(message, "id", ANY),
                header(message, "name", ANY),
                header(message, "step", STEP),
                Phase.valueOf(header(message, "phase", PHASE).toUpperCase(Locale.ROOT)),
                header(message, "reply-to", REPLY_TOPIC),
                results(message));
    }

    /** Returns the reply to a command. The detail is JSON. */
    static Encoded reply(Delivery message, Command command, String outcome, String detail) {
        String phase = command.phase().name().toLowerCase(Locale.ROOT);
        String body = "{\"step\":\"%s\",\"phase\":\"%s\",\"outcome\":%s,\"detail\":%s}"
                .formatted(command.step(), phase, toJson(outcome), detail);
        var headers = new HashMap<>(message.headers());
        headers.keySet().retainAll(List.of("traceparent", "tracestate"));
        headers.put("content-type", "application/json");
        // This key puts a saga's replies and timers into one queue, in the order of time.
        String sagaKey = command.step().substring(12, 44);
        return new Encoded(Message.of(command.replyTo(), body).withKey(sagaKey), headers, body.getBytes(UTF_8));
    }

    static String reasonToJson(String reason) {
        int[] kept = reason.codePoints().limit(REASON_LENGTH_MAX).toArray();
        return toJson(new String(kept, 0, kept.length));
    }

    /** Returns compact JSON in ASCII, which any database can hold, and by which the starter measures a result. */
    static String toJson(@Nullable Object value) {
        var ascii = new StringBuilder();
        JSON.toJson(value).chars().forEach(unit -> {
            ascii.append(unit <= '~' ? Character.toString(unit) : "\\u%04x".formatted(unit));
        });
        return ascii.toString();
    }

    private static List<String> results(Delivery message) {
        try {
            if (JSON.fromJson(header(message, "results", ANY), JsonElement.class) instanceof JsonArray results) {
                return results.asList().stream().map(JsonElement::toString).toList();
            }
        } catch (JsonParseException error) {
            // Its text may quote the results, which must not be logged.
        }
        throw malformed("results");
    }

    private static String header(Delivery message, String name, Pattern form) {
        String value = message.headers().get(PREFIX + name);
        if (value == null || !form.matcher(value).matches()) {
            throw malformed(name);
        }
        return value;
    }

    private static RejectException malformed(String name) {
        return new RejectException("The header " + PREFIX + name + " of the saga's command is missing or malformed.");
    }
}
