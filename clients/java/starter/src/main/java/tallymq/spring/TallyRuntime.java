package tallymq.spring;

import io.micrometer.observation.ObservationRegistry;
import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import org.springframework.boot.ApplicationArguments;
import org.springframework.boot.ApplicationRunner;
import org.springframework.boot.CommandLineRunner;
import org.springframework.boot.availability.AvailabilityChangeEvent;
import org.springframework.boot.availability.ReadinessState;
import org.springframework.context.ApplicationContext;
import org.springframework.context.ApplicationEvent;
import org.springframework.context.ApplicationListener;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.SmartLifecycle;
import org.springframework.context.event.ContextClosedEvent;
import org.springframework.core.PriorityOrdered;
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
import tallymq.spring.TallyProperties.StartHandlers;

/** Joins the engine to an application context. Listeners start after the other beans, and stop before them. */
final class TallyRuntime implements SmartLifecycle, AutoCloseable {
    private static final String WAITING = "The listeners wait for the readiness state ACCEPTING_TRAFFIC, which Spring "
            + "Boot reports once the runners %s and the listeners of ApplicationReadyEvent have returned. If one "
            + "never returns or waits for a message, move its work to a thread of its own, or set "
            + "tallymq.start-handlers=early.";
    /** Longer than the runners of an ordinary start take. */
    private static final long WAITING_WARNING_S = 30;

    private final TallyProperties properties;
    private final ConfigurableApplicationContext context;
    private final Settings settings;
    private final @Nullable SpringTransactions transactions;
    private final Json json;
    private final Observations observations;
    private final Engine engine;
    private volatile boolean running;
    /** The listeners that start once the application is ready. */
    private volatile List<Listener> waiting = List.of();

    private boolean isApplicationReady;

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

    /** Not by an interface of this bean, which Spring would then create for the context's earliest event. */
    void followEvents() {
        // Otherwise the application's own hooks may wait for a message, at the close as at the start.
        if (properties.startHandlers() != StartHandlers.WHEN_READY) {
            return;
        }
        context.addApplicationListener(new Closing());
        context.addApplicationListener(new Readiness());
    }

    /** The events of child contexts arrive here too. */
    private boolean isOfChild(ApplicationEvent event) {
        return event.getSource() instanceof ApplicationContext source && !source.equals(context);
    }

    /** The messages are built inside the publish, so that a null argument also rules out the commit. */
    void publish(Supplier<List<Message>> messages) {
        if (transactions == null) {
            throw OpenTransaction.refuse("With tallymq.mode=no-database, a publish has no transaction, so the message "
                    + "is not sent. Call sendWithoutTransaction.");
        }
        OpenTransaction.current().publish(transactions.pool(), transaction -> {
            engine.recordFailuresOf(transaction);
            observations.publish(
                    messages.get(), traced -> engine.publish(transaction, Encoded.all(traced, json.writer())));
        });
    }

    void send(Message message) {
        observations.publish(List.of(message), traced -> engine.send(Encoded.of(traced.getFirst(), json.writer())));
    }

    boolean flush(Duration timeout) {
        return engine.flush(timeout);
    }

    Health health() {
        Health health = engine.health();
        return waiting.isEmpty() ? health : health.with("Starting the listeners", describeWait());
    }

    private String describeWait() {
        List<String> runners = Stream.<Class<?>>of(ApplicationRunner.class, CommandLineRunner.class)
                .flatMap(type -> Stream.of(context.getBeanNamesForType(type, true, false)))
                .toList();
        return WAITING.formatted(runners);
    }

    /** SpringApplication adds this bean. A context that it does not run has no runners and no readiness. */
    private boolean reportsReadiness() {
        return context.getBeanNamesForType(ApplicationArguments.class, false, false).length > 0;
    }

    @Override
    public synchronized void start() {
        // Spring then destroys the beans that use Tally first, so they can publish until their end.
        context.getBeanFactory().registerDependentBean("tallyRuntime", "tally");
        if (!properties.listener().enabled()) {
            Problems.LOG.log(Level.INFO, "The listeners do not run, because tallymq.listener.enabled is false.");
        } else if (properties.startHandlers() == StartHandlers.NEVER) {
            Problems.LOG.log(Level.INFO, "The listeners do not run, because tallymq.start-handlers is never.");
        } else {
            waiting = findListeners();
            if (isApplicationReady || properties.startHandlers() == StartHandlers.EARLY || !reportsReadiness()) {
                startListeners();
            } else {
                warnIfStillWaiting(waiting);
            }
        }
        running = true;
    }

    /** A runner that never returns would otherwise leave no trace in the log. */
    private void warnIfStillWaiting(List<Listener> listeners) {
        CompletableFuture.delayedExecutor(WAITING_WARNING_S, TimeUnit.SECONDS).execute(() -> {
            if (!listeners.isEmpty() && listeners.equals(waiting)) {
                String text = "No listener has started after %d s. %s";
                Problems.LOG.log(Level.WARNING, text.formatted(WAITING_WARNING_S, describeWait()));
            }
        });
    }

    private synchronized void onReady() {
        isApplicationReady = true;
        startListeners();
    }

    private void startListeners() {
        engine.listen(waiting);
        waiting = List.of();
    }

    private List<Listener> findListeners() {
        var scanner = new ListenerScanner(context, properties, settings.service());
        List<ListenerMethod> methods = scanner.scan();
        List<ListenerInterceptor> interceptors = scanner.interceptors();
        if (transactions != null && methods.stream().anyMatch(ListenerMethod::isTransactional)) {
            new Tenancy(context, transactions.manager(), properties).verify(!interceptors.isEmpty());
        }
        var listeners = new ArrayList<Listener>();
        for (ListenerMethod method : methods) {
            Function<Delivery, Trace> traces = delivery -> observations.trace(method.options(), delivery);
            listeners.add(new Listener(method.options(), handling(method), interceptors, traces));
        }
        return listeners;
    }

    private Listener.Handling handling(ListenerMethod method) {
        TallyClient.PlainHandler call = delivery -> method.invoke(delivery, json);
        if (!method.isTransactional()) {
            return new Listener.Plain(call);
        }
        return Objects.requireNonNull(transactions).around(method.definition(), call, json);
    }

    @Override
    public synchronized void stop() {
        waiting = List.of();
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

    /**
     * Starts the listeners at the state that follows the runners and the listeners of ApplicationReadyEvent. It
     * precedes the bean that stores the state, so an application whose listener is refused is never ready.
     */
    private final class Readiness implements ApplicationListener<AvailabilityChangeEvent<?>>, PriorityOrdered {
        @Override
        public void onApplicationEvent(AvailabilityChangeEvent<?> event) {
            if (event.getState() == ReadinessState.ACCEPTING_TRAFFIC && !isOfChild(event)) {
                onReady();
            }
        }

        @Override
        public boolean supportsAsyncExecution() {
            return false;
        }

        @Override
        public int getOrder() {
            return HIGHEST_PRECEDENCE;
        }
    }

    /**
     * Stops the listeners as the first step of a close. The last phase would be too late: other listeners of this event
     * precede it, and it is the default phase of the application's own lifecycle beans.
     */
    private final class Closing implements ApplicationListener<ContextClosedEvent>, PriorityOrdered {
        @Override
        public void onApplicationEvent(ContextClosedEvent event) {
            if (!isOfChild(event)) {
                stop();
            }
        }

        @Override
        public boolean supportsAsyncExecution() {
            return false;
        }

        @Override
        public int getOrder() {
            return HIGHEST_PRECEDENCE;
        }
    }
}
