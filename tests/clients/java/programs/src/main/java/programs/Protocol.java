package programs;


import com.google.gson.FieldNamingPolicy;
import com.google.gson.Gson;
import com.google.gson.GsonBuilder;
import com.google.gson.ToNumberPolicy;
import java.math.BigDecimal;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import tallymq.Message;

/** The commands, payloads and events of clients/conformance.md. An absent field is null, 0 or false. */
final class Protocol {
    static final Gson JSON = new GsonBuilder()
            .setFieldNamingPolicy(FieldNamingPolicy.LOWER_CASE_WITH_UNDERSCORES)
            .setObjectToNumberStrategy(ToNumberPolicy.LONG_OR_DOUBLE)
            .serializeNulls()
            .create();

    private Protocol() {}

    record Address(String kind, String host, int port, String user, String name) {
        String url() {
            return "jdbc:%s://%s:%d/%s?user=%s&sslmode=disable"
                    .formatted(kind.replace("mysql", "mariadb"), host, port, name, user);
        }
    }

    record Tls(String ca, String certificate, String key) {}

    record Start(
            String node,
            Address database,
            String service,
            String group,
            String topic,
            int workers,
            int poolSize,
            long leaseMs,
            long checkAfterMs,
            String otherTopic,
            List<String> topics,
            Tls tls,
            String tokenFile,
            Integer maxAttempts,
            boolean everyOption,
            Long timeoutMs,
            Boolean circuitBreaker,
            Boolean failFast,
            String mode,
            Long handlerTimeoutMs,
            boolean tracing,
            String payload,
            boolean keyRuns,
            Long resourceMs,
            Boolean databaseKeepalive,
            Long databaseTcpTimeoutMs,
            Long shutdownTimeoutMs,
            List<String> sagaTopics) {
        Start {
            sagaTopics = sagaTopics == null ? List.of() : sagaTopics;
        }
    }

    record Command(
            String command,
            String id,
            String sql,
            String topic,
            String key,
            String label,
            String text,
            TextValues values,
            String traceparent,
            long delayMs,
            long timeoutMs,
            String reason,
            boolean immediate,
            Fields fields,
            Object result) {
        Object payload() {
            if (values != null) {
                return values.parse();
            }
            return text != null ? text : new Body(label);
        }
    }

    record Fields(String tag, Map<String, String> headers, List<String> searchKeys, int priority, long deliverAtMs) {
        Message addTo(Message plain) {
            Message message = plain.withTag(tag)
                    .withSearchKeys(searchKeys.toArray(String[]::new))
                    .withPriority(priority)
                    .withDeliveryTime(Instant.ofEpochMilli(deliverAtMs));
            for (var header : headers.entrySet()) {
                message = message.withHeader(header.getKey(), header.getValue());
            }
            return message;
        }
    }

    record Body(String label) {}

    record Values(String name, long id, BigDecimal amount, Instant time) {
        TextValues format() {
            return new TextValues(name, Long.toString(id), amount.toPlainString(), time.toString());
        }
    }

    record TextValues(String name, String id, String amount, String time) {
        Values parse() {
            return new Values(name, Long.parseLong(id), new BigDecimal(amount), Instant.parse(time));
        }
    }

    static void emit(Map<String, Object> event) {
        System.out.println(JSON.toJson(event));
    }
}
