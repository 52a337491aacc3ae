package tallymq.internal.receiving;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.JsonParser;
import java.io.IOException;
import java.util.List;
import java.util.concurrent.atomic.AtomicReference;
import org.jspecify.annotations.Nullable;
import tallymq.RejectException;
import tallymq.SagaCommand;
import tallymq.TallyClient.JsonWriter;

/** A saga's command as one call of a handler sees it, also in the test mode. The result is JSON. */
public record SagaCall(
        String id, String name, Phase phase, List<String> results, JsonWriter json, AtomicReference<String> result)
        implements SagaCommand {
    static final String NO_RESULT = "null";
    private static final int RESULT_BYTES_MAX = 1024;

    public SagaCall(String id, String name, Phase phase, List<String> results, JsonWriter json) {
        this(id, name, phase, results, json, new AtomicReference<>(NO_RESULT));
    }

    @Override
    public void setResult(@Nullable Object value) {
        if (phase != Phase.ACTION) {
            return;
        }
        String text = encode(value);
        if (text.length() > RESULT_BYTES_MAX) {
            throw new RejectException("The handler's result has %d bytes of JSON; at most %d are allowed."
                    .formatted(text.length(), RESULT_BYTES_MAX));
        }
        result.set(text);
    }

    private String encode(@Nullable Object value) {
        if (value == null || value instanceof String) {
            return SagaProtocol.toJson(value); // A client may have no JSON writer.
        }
        try {
            return SagaProtocol.toJson(JsonParser.parseString(new String(json.write(value), UTF_8)));
        } catch (IOException | RuntimeException error) {
            throw new RejectException("The handler's result cannot be sent to its saga.", error);
        }
    }
}
