package tallymq.internal.broker;

import com.google.common.cache.CacheBuilder;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;
import tallymq.TallyException;
import tallymq.internal.common.Deadline;
import tallymq.v1.BrokerGrpc;
import tallymq.v1.GetLayoutReply;
import tallymq.v1.GetLayoutRequest;
import tallymq.v1.Message;

/** Gives new requests their topics' layouts, with which they use added shards and avoid those without a leader. */
public final class Layouts {
    private static final Duration FRESH = Duration.ofSeconds(2);
    private static final long WAIT_MS_MAX = 1000;
    private static final int TOPICS_MAX = 4096;

    private final Broker broker;
    private final long waitMs;
    private final Map<String, Topic> topics = CacheBuilder.newBuilder()
            .maximumSize(TOPICS_MAX)
            .<String, Topic>build()
            .asMap();

    Layouts(Broker broker, Duration timeout) {
        this.broker = broker;
        this.waitMs = Math.min(WAIT_MS_MAX, timeout.toMillis() / 10);
    }

    /** Passes the messages with their layouts to {@code call}. */
    public <R> R place(List<Message> messages, Function<List<Message>, R> call) {
        // A layout can give a key another queue, and is not always at hand. A key must keep one queue.
        if (messages.stream().anyMatch(message -> !message.getKey().isEmpty())) {
            return call.apply(messages);
        }
        var lookups = new HashMap<String, CompletableFuture<String>>();
        // All lookups begin before the first is awaited.
        for (Message message : messages) {
            Topic topic = topics.computeIfAbsent(message.getTopic(), Topic::new);
            lookups.put(message.getTopic(), topic.layout());
        }
        var placed = new ArrayList<Message>();
        for (Message message : messages) {
            String layout = Broker.await(Objects.requireNonNull(lookups.get(message.getTopic())));
            placed.add(withLayout(message, layout));
        }
        return call.apply(placed);
    }

    private static Message withLayout(Message message, String layout) {
        if (layout.isEmpty()) {
            return message;
        }
        return message.toBuilder().clearTopic().setLayout(layout).build();
    }

    /** A topic's latest layout. An outdated one is safe, so a lookup never fails a publish, nor delays it for long. */
    private final class Topic {
        private final GetLayoutRequest request;
        private CompletableFuture<String> layout = CompletableFuture.completedFuture("");
        private Deadline freshUntil = Deadline.after(Duration.ZERO);
        private boolean isLookingUp;
        private boolean isUnreachable;

        Topic(String name) {
            request = GetLayoutRequest.newBuilder().setTopic(name).build();
        }

        synchronized CompletableFuture<String> layout() {
            if (!isLookingUp && freshUntil.hasPassed()) {
                isLookingUp = true;
                String known = layout.getNow("");
                if (!isUnreachable) {
                    layout = new CompletableFuture<String>().completeOnTimeout(known, waitMs, TimeUnit.MILLISECONDS);
                }
                broker.start(BrokerGrpc.getGetLayoutMethod(), request)
                        .whenComplete((reply, error) -> finish(known, reply, error));
            }
            return layout;
        }

        private synchronized void finish(String known, @Nullable GetLayoutReply reply, @Nullable Throwable error) {
            isUnreachable = error instanceof TallyException failure && failure.isRetryable();
            String latest = isUnreachable ? known : "";
            if (reply != null) {
                latest = reply.getLayout();
            }
            layout.complete(latest);
            layout = CompletableFuture.completedFuture(latest);
            freshUntil = Deadline.after(FRESH);
            isLookingUp = false;
        }
    }
}
