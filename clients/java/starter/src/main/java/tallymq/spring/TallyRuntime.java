package tallymq.spring;

import io.micrometer.observation.ObservationRegistry;
import java.util.Map;
import javax.sql.DataSource;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.SmartLifecycle;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import tallymq.Message;
import tallymq.internal.Engine;
import tallymq.internal.common.Encoded;
import tallymq.internal.common.Listener;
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

    void publish(Message message) {
        OpenTransaction.current().publish(pool, transaction -> {
            observations.publish(message, traced -> engine.publish(transaction, Encoded.of(traced, json.writer())));
        });
    }

    Map<String, String> problems() {
        return engine.problems();
    }

    @Override
    public void start() {
        for (ListenerMethod method : new ListenerScanner(context, properties, settings.service()).scan()) {
            Listener.Transactions transactions = (delivery, work) -> observations
                    .handling(method.options(), delivery)
                    .observeChecked(() -> Managers.run(
                            manager,
                            method.definition(),
                            () -> work.run(OpenTransaction.current().forListener(pool))));
            engine.listen(new Listener(method.options(), transactions, (connection, delivery) -> {
                ConnectionSwap.install(pool, connection);
                var watch = new RollbackWatch(manager, OpenTransaction.current().on(pool));
                try {
                    method.invoke(delivery, json);
                } finally {
                    TransactionSynchronizationManager.registerSynchronization(watch);
                }
            }));
        }
        running = true;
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
