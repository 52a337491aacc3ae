package tallymq.spring;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Queue;
import java.util.UUID;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Import;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;
import tallymq.Delivery;
import tallymq.Message;
import tallymq.SagaCommand;
import tallymq.Tally;
import tallymq.TallyException;
import tallymq.internal.common.Encoded;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Problems;
import tallymq.internal.common.Require;
import tallymq.internal.receiving.Interception;
import tallymq.internal.receiving.SagaCall;

/**
 * The {@link Tally} bean of tests, which needs no broker, no tables and no particular database. Set
 * {@code tallymq.mode=test}, or add {@code @Import(TestTally.class)}, which also works in a test slice.
 *
 * <pre>{@code
 * payments.pay("lilei", "hanmeimei", 100);
 * assertThat(tally.published()).extracting(Message::payload).containsExactly(new Transfer("hanmeimei", 100));
 * tally.deliver(tally.published().getFirst());
 * }</pre>
 *
 * <p>It follows Spring's transactions, and requires one if the context has a transaction manager.
 */
@Import({TransactionTracker.class, ScopedListeners.class})
@EnableConfigurationProperties(TallyProperties.class)
public final class TestTally implements Tally {
    private final ConfigurableApplicationContext context;
    private final TallyProperties properties;
    private final Queue<Message> committed = new ConcurrentLinkedQueue<>();

    TestTally(ConfigurableApplicationContext context, TallyProperties properties) {
        Require.that(
                ClassUtils.isPresent("org.springframework.test.context.TestContext", context.getClassLoader()),
                "the test mode sends nothing, so it runs only with spring-test on the class path");
        Problems.LOG.log(Level.WARNING, "TallyMQ is in test mode, and sends and receives nothing.");
        this.context = context;
        this.properties = properties;
    }

    @Override
    public void publish(Message message) {
        publishing(() -> List.of(message));
    }

    @Override
    public void publish(String topic, String key, Object payload) {
        publishing(() -> List.of(Message.of(topic, payload).withKey(key)));
    }

    @Override
    public void publishAll(Collection<Message> messages) {
        publishing(() -> List.copyOf(messages));
    }

    @Override
    public void sendWithoutTransaction(Message message) {
        encode(message);
        committed.add(message);
    }

    /** Returns true, because a message is published as soon as its transaction has committed. */
    @Override
    public boolean flush(Duration timeout) {
        return true;
    }

    /** Returns the messages of committed transactions, and then those of this thread's open transaction. */
    public List<Message> published() {
        var all = new ArrayList<>(committed);
        OpenTransaction.find(Pending.class).ifPresent(pending -> all.addAll(pending.messages));
        return List.copyOf(all);
    }

    /** Forgets the published messages. Tests that share a context also share this bean. */
    public void clear() {
        committed.clear();
        OpenTransaction.find(Pending.class).ifPresent(pending -> pending.messages.clear());
    }

    /**
     * Encodes a message and calls its listeners on this thread, inside the interceptors. Each runs in a new transaction
     * or else in the test's own. It throws what a listener throws, and wraps a checked exception in an
     * UndeclaredThrowableException.
     *
     * @throws IllegalArgumentException if no listener takes the message's topic and tag
     */
    public void deliver(Message message) {
        dispatch(message, /* lastAttempt= */ false, null);
    }

    /** Like {@link #deliver}, but {@link Delivery#lastAttempt} is true. */
    public void deliverLastAttempt(Message message) {
        dispatch(message, /* lastAttempt= */ true, null);
    }

    /**
     * Like {@link #deliver}, but participants get the message as a command of a saga whose name and id are "test".
     * There is no barrier and no reply.
     *
     * @param results the results of the earlier actions, each as JSON
     * @return the action's result as JSON
     */
    public String deliverSagaCommand(Message message, SagaCommand.Phase phase, String... results) {
        var saga = new SagaCall(
                "test", "test", phase, List.of(results), Json.of(context).writer());
        dispatch(message, /* lastAttempt= */ false, saga);
        return Objects.requireNonNull(saga.result().get());
    }

    private void dispatch(Message message, boolean lastAttempt, @Nullable SagaCommand saga) {
        Encoded encoded = encode(message);
        String id = UUID.randomUUID().toString().replace("-", "");
        var delivery = new Delivered(
                id,
                message.topic(),
                message.key(),
                message.tag(),
                encoded.headers(),
                encoded.body(),
                1,
                lastAttempt,
                null);
        var scanner = new ListenerScanner(context, properties, "test");
        List<ListenerMethod> listeners = scanner.scan().stream()
                .filter(listener -> takes(listener.options(), message))
                .toList();
        Require.that(!listeners.isEmpty(), "no listener takes " + message);
        if (saga != null) {
            requireParticipants(listeners, message);
        }
        try {
            for (ListenerMethod listener : listeners) {
                Delivery own = listener.options().isSagaParticipant() ? delivery.withSaga(saga) : delivery;
                Interception.run(scanner.interceptors(), delivery, () -> call(listener, own));
            }
        } catch (Exception error) {
            ReflectionUtils.rethrowRuntimeException(error);
        }
    }

    private static void requireParticipants(List<ListenerMethod> listeners, Message command) {
        List<ListenerMethod> withInbox =
                listeners.stream().filter(ListenerMethod::isTransactional).toList();
        Require.that(
                !withInbox.isEmpty()
                        && withInbox.stream().allMatch(each -> each.options().isSagaParticipant()),
                command + " needs a sagaParticipant, and its other listeners need transactional = false");
    }

    private void call(ListenerMethod listener, Delivery delivery) throws Exception {
        if (!listener.isTransactional() || !hasManager()) {
            listener.invoke(delivery, Json.of(context));
            return;
        }
        Managers.run(manager(), listener.definition(), () -> {
            pending(); // A callback that the listener's first publish added would keep an aspect from repeating it.
            listener.invoke(delivery, Json.of(context));
        });
    }

    private void publishing(Supplier<List<Message>> messages) {
        if (!hasManager()) {
            committed.addAll(validated(messages.get()));
            return;
        }
        OpenTransaction.current()
                .publish(
                        Managers.poolOf(manager()),
                        transaction -> pending().messages.addAll(validated(messages.get())));
    }

    private List<Message> validated(List<Message> messages) {
        messages.forEach(this::encode);
        return messages;
    }

    private Encoded encode(Message message) {
        boolean needsKey = properties.topics().stream()
                .anyMatch(topic -> topic.name().equals(message.topic()) && topic.order() == TallyProperties.Order.KEY);
        if (needsKey && message.key().isEmpty()) {
            throw new TallyException("The topic " + message.topic() + " is ordered by key, so a message needs a key.");
        }
        return Encoded.of(message, Json.of(context).writer());
    }

    private boolean hasManager() {
        return context.getBeanNamesForType(TransactionManager.class).length > 0;
    }

    private PlatformTransactionManager manager() {
        return Managers.find(context, properties.transactionManager()).getBeanInstance();
    }

    private Pending pending() {
        return OpenTransaction.find(Pending.class).orElseGet(this::register);
    }

    private Pending register() {
        var pending = new Pending();
        TransactionSynchronizationManager.registerSynchronization(pending);
        return pending;
    }

    private static boolean takes(Listener.Options options, Message message) {
        return options.topic().equals(message.topic())
                && Stream.of(options.tags().split("\\|\\|"))
                        .map(String::strip)
                        .anyMatch(tag -> tag.isEmpty() || tag.equals("*") || tag.equals(message.tag()));
    }

    @SuppressWarnings("ArrayRecordComponent") // It is never compared.
    private record Delivered(
            String id,
            String topic,
            String key,
            String tag,
            Map<String, String> headers,
            byte[] body,
            int attempt,
            boolean lastAttempt,
            @Nullable SagaCommand saga)
            implements Delivery {
        Delivered withSaga(@Nullable SagaCommand command) {
            return new Delivered(id, topic, key, tag, headers, body, attempt, lastAttempt, command);
        }
    }

    /** The messages of one transaction. */
    private final class Pending implements TransactionSynchronization {
        final List<Message> messages = new ArrayList<>();
        private final Map<Object, Integer> countsBySavepoint = new HashMap<>();

        @Override
        public void savepoint(Object savepoint) {
            countsBySavepoint.put(savepoint, messages.size());
        }

        @Override
        public void savepointRollback(Object savepoint) {
            messages.subList(countsBySavepoint.getOrDefault(savepoint, 0), messages.size())
                    .clear();
        }

        @Override
        public void afterCompletion(int status) {
            if (status == STATUS_COMMITTED) {
                committed.addAll(messages);
            }
        }
    }
}
