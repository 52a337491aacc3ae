package tallymq.spring;

import io.micrometer.observation.ObservationRegistry;
import java.lang.System.Logger.Level;
import java.util.List;
import java.util.Map;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.SmartLifecycle;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import tallymq.ListenerInterceptor;
import tallymq.Message;
import tallymq.TallyException;
import tallymq.internal.Engine;
import tallymq.internal.common.Encoded;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Problems;
import tallymq.internal.common.Settings;

/** Joins the engine to an application context. Listeners start after the other beans, and stop before them. */
final class TallyRuntime implements SmartLifecycle, AutoCloseable {
    private final TallyProperties properties;
    private final ConfigurableApplicationContext context;
    private final Settings settings;
    private final PlatformTransactionManager manager;
    private final DataSource pool;
    private final Json json;
    private final Observations observations;
    private final Engine engine;
    private volatile boolean running;

    TallyRuntime(TallyProperties properties, ConfigurableApplicationContext context) {
        this.properties = properties;
        this.context = context;
        settings = properties.toSettings(context);
        var named = Managers.find(context, properties.transactionManager());
        manager = named.getBeanInstance();
        pool = Managers.poolOf(manager);
        // The pool must stay open for the last decisions.
        context.getBeanFactory().registerDependentBean(named.getBeanName(), "tallyRuntime");
        json = Json.of(context);
        observations = new Observations(
                context.getBeanProvider(ObservationRegistry.class).getIfUnique(() -> ObservationRegistry.NOOP));
        engine = Engine.start(settings, pool);
    }

    /** The messages are built inside the publish, so that a null argument also rules out the commit. */
    void publish(Supplier<List<Message>> messages) {
        OpenTransaction.current().publish(pool, transaction -> {
            observations.publish(
                    messages.get(), traced -> engine.publish(transaction, Encoded.all(traced, json.writer())));
        });
    }

    void send(Message message) {
        observations.publish(List.of(message), traced -> engine.send(Encoded.of(traced.get(0), json.writer())));
    }

    Map<String, String> problems() {
        return engine.problems();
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
        if (methods.stream().anyMatch(ListenerMethod::isTransactional)) {
            new Tenancy(context, manager).warn(!interceptors.isEmpty(), settings.keepInbox() != null);
        }
        for (ListenerMethod method : methods) {
            Listener.Handling handling = method.isTransactional() ? inTransaction(method) : plain(method);
            engine.listen(new Listener(method.options(), handling, interceptors));
        }
    }

    private Listener.Handling plain(ListenerMethod method) {
        return new Listener.Plain(delivery ->
                observations.handling(method.options(), delivery).observeChecked(() -> method.invoke(delivery, json)));
    }

    private Listener.Handling inTransaction(ListenerMethod method) {
        Listener.Transactions transactions = (delivery, work) -> {
            if (TransactionSynchronizationManager.hasResource(pool)) {
                throw new TallyException("An interceptor holds a transaction or its connection, so the listener "
                        + "cannot begin its own. End that transaction before proceed().");
            }
            observations
                    .handling(method.options(), delivery)
                    .observeChecked(() -> Managers.run(
                            manager,
                            method.definition(),
                            () -> work.run(OpenTransaction.current().forListener(pool))));
        };
        return new Listener.InTransaction(transactions, (connection, delivery) -> {
            ConnectionSwap.install(pool, connection);
            var watch = new RollbackWatch(manager, OpenTransaction.current().on(pool));
            try {
                method.invoke(delivery, json);
            } finally {
                TransactionSynchronizationManager.registerSynchronization(watch);
            }
        });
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
