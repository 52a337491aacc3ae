package tallymq.spring;

import io.micrometer.observation.ObservationRegistry;
import java.lang.System.Logger.Level;
import java.util.List;
import java.util.Objects;
import java.util.function.Function;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.SmartLifecycle;
import tallymq.Delivery;
import tallymq.ListenerInterceptor;
import tallymq.Message;
import tallymq.TallyClient;
import tallymq.internal.Engine;
import tallymq.internal.common.Encoded;
import tallymq.internal.common.Health;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Problems;
import tallymq.internal.common.Settings;
import tallymq.internal.common.Trace;

/** Joins the engine to an application context. Listeners start after the other beans, and stop before them. */
final class TallyRuntime implements SmartLifecycle, AutoCloseable {
    private final TallyProperties properties;
    private final ConfigurableApplicationContext context;
    private final Settings settings;
    private final @Nullable SpringTransactions transactions;
    private final Json json;
    private final Observations observations;
    private final Engine engine;
    private volatile boolean running;

    TallyRuntime(TallyProperties properties, ConfigurableApplicationContext context) {
        this.properties = properties;
        this.context = context;
        settings = properties.toSettings(context);
        json = Json.of(context);
        observations = new Observations(
                context.getBeanProvider(ObservationRegistry.class).getIfUnique(() -> ObservationRegistry.NOOP));
        if (properties.mode() == TallyProperties.Mode.NO_DATABASE) {
            transactions = null;
            engine = Engine.startWithoutDatabase(settings);
            return;
        }
        var named = Managers.find(context, properties.transactionManager());
        transactions = new SpringTransactions(named.getBeanInstance(), Managers.poolOf(named.getBeanInstance()));
        // The pool must stay open for the last decisions.
        context.getBeanFactory().registerDependentBean(named.getBeanName(), "tallyRuntime");
        engine = Engine.start(settings, transactions.pool());
    }

    /** The messages are built inside the publish, so that a null argument also rules out the commit. */
    void publish(Supplier<List<Message>> messages) {
        if (transactions == null) {
            throw OpenTransaction.refuse("With tallymq.mode=no-database, a publish has no transaction, so the message "
                    + "is not sent. Call sendWithoutTransaction.");
        }
        OpenTransaction.current().publish(transactions.pool(), transaction -> {
            observations.publish(
                    messages.get(), traced -> engine.publish(transaction, Encoded.all(traced, json.writer())));
        });
    }

    void send(Message message) {
        observations.publish(List.of(message), traced -> engine.send(Encoded.of(traced.get(0), json.writer())));
    }

    Health health() {
        return engine.health();
    }

    @Override
    public void start() {
        if (properties.listener().enabled()) {
            startListeners();
        } else {
            Problems.LOG.log(Level.INFO, "The listeners do not run, because tallymq.listener.enabled is false.");
        }
        running = true;
    }

    private void startListeners() {
        var scanner = new ListenerScanner(context, properties, settings.service());
        List<ListenerMethod> methods = scanner.scan();
        List<ListenerInterceptor> interceptors = scanner.interceptors();
        if (transactions != null && methods.stream().anyMatch(ListenerMethod::isTransactional)) {
            new Tenancy(context, transactions.manager()).warn(!interceptors.isEmpty(), settings.keepInbox() != null);
        }
        for (ListenerMethod method : methods) {
            Function<Delivery, Trace> traces = delivery -> observations.trace(method.options(), delivery);
            engine.listen(new Listener(method.options(), handling(method), interceptors, traces));
        }
    }

    private Listener.Handling handling(ListenerMethod method) {
        TallyClient.PlainHandler call = delivery -> method.invoke(delivery, json);
        if (!method.isTransactional()) {
            return new Listener.Plain(call);
        }
        return Objects.requireNonNull(transactions).around(method.definition(), call, json);
    }

    @Override
    public void stop() {
        engine.stopListeners();
        running = false;
    }

    @Override
    public boolean isRunning() {
        return running;
    }

    @Override
    public void close() {
        engine.close();
    }
}
