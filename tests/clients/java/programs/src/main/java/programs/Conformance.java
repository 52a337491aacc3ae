package programs;

import static java.nio.charset.StandardCharsets.UTF_8;
import static programs.Protocol.JSON;
import static programs.Protocol.emit;

import com.google.gson.JsonParser;
import com.zaxxer.hikari.HikariDataSource;
import io.micrometer.observation.ObservationRegistry;
import java.io.IOException;
import java.io.PrintStream;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.Scanner;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import javax.sql.DataSource;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.context.ApplicationContext;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.annotation.Transactional;
import programs.Protocol.Body;
import programs.Protocol.Command;
import programs.Protocol.Start;
import tallymq.DeclineException;
import tallymq.Delivery;
import tallymq.Message;
import tallymq.PostponeException;
import tallymq.RejectException;
import tallymq.SagaCommand;
import tallymq.Subscription;
import tallymq.Tally;
import tallymq.TallyClient;
import tallymq.TallyException;

/** The program of clients/conformance.md. Its argument is Spring's manager, "jdbc" or "jpa", or "plain" for none. */
public final class Conformance {
    private final Map<String, Script> open = new ConcurrentHashMap<>();
    private final AtomicInteger handlers = new AtomicInteger();
    private final String kind;
    private HikariDataSource pool;
    private volatile Tally tally;
    private AutoCloseable service;
    private Transactor transactor;
    private Telemetry telemetry;
    private boolean hasTimeLimit;
    private boolean closesPool;

    /** A hanging script stands for a call that ignores interrupts. */
    record Script(String id, Thread thread, boolean hangs, BlockingQueue<Command> commands) {
        Command next() throws InterruptedException {
            while (true) {
                try {
                    return commands.take();
                } catch (InterruptedException interrupted) {
                    if (!hangs) {
                        throw interrupted;
                    }
                }
            }
        }
    }

    interface Transactor {
        void transact(TallyClient.Work<Exception> work) throws Exception;
    }

    static class SpringTransactor {
        @Autowired(required = false)
        DataSource pool;

        @Transactional(rollbackFor = Exception.class)
        public void transact(TallyClient.Work<Exception> work) throws Exception {
            work.run(DataSourceUtils.getConnection(pool));
        }
    }

    private Conformance(String kind) {
        this.kind = kind;
    }

    public static void main(String[] args) {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        System.setOut(new PrintStream(System.out, true, UTF_8));
        Telemetry.reportLogs();
        var program = new Conformance(args[0]);
        emit(Map.of("event", "hello", "lacks", List.of()));
        new Scanner(System.in, UTF_8).useDelimiter("\n").forEachRemaining(program::dispatch);
        Runtime.getRuntime().halt(0);
    }

    private void dispatch(String line) {
        Command command = JSON.fromJson(line, Command.class);
        Optional<Script> script = Optional.ofNullable(command.id()).map(open::get);
        switch (command.command()) {
            case "start" -> start(JSON.fromJson(line, Start.class));
            case "stop" -> new Thread(this::stop).start();
            case "begin" -> {
                Thread thread = telemetry.request(command.traceparent(), () -> send(command.id()));
                register(command.id(), thread, false);
                thread.start();
            }
            case "send" -> {
                Message message = Message.of(command.topic(), command.payload()).withKey(command.key());
                call(command, () -> tally.sendWithoutTransaction(message));
            }
            case "flush" -> new Thread(() -> flush(command)).start();
            case "read" -> call(command, () -> new JdbcTemplate(pool).execute("SELECT 1"));
            case "health" -> emit(SpringService.health((ApplicationContext) service));
            case "cancel" -> script.ifPresent(found -> found.thread().interrupt());
            default -> script.ifPresent(found -> found.commands().add(command));
        }
    }

    private void start(Start settings) {
        telemetry = new Telemetry();
        hasTimeLimit = settings.handlerTimeoutMs() != null;
        closesPool = settings.database() != null && settings.shutdownTimeoutMs() == null;
        pool = settings.database() == null ? null : Services.pool(settings.database().url(), settings.poolSize());
        if (pool != null) {
            pool.setConnectionTimeout(10_000); // HikariCP would hide a refused login for 30 s.
        }
        try {
            service = kind.equals("plain") ? startCore(settings) : startSpring(settings);
        } catch (RuntimeException error) {
            // Spring has closed its context already.
            if (pool != null) {
                pool.close();
            }
            String text = NestedExceptionUtils.getMostSpecificCause(error).toString();
            emit(Map.of("event", "start_failed", "error", text));
            return;
        }
        emit(Map.of("event", "started"));
    }

    private AutoCloseable startSpring(Start settings) {
        DataSource source = settings.tracing() ? telemetry.trace(pool) : pool;
        var context = SpringService.context(settings, source, kind.equals("jpa"), (bean, fields, delivery) -> {
            tally = bean; // A listener may run before the start has returned.
            handle(source == null ? null : DataSourceUtils.getConnection(source), fields, delivery);
        });
        if (pool != null && !closesPool) {
            // Spring would close the pool with the context, and HikariCP waits for a silent database.
            context.removeBeanDefinition("dataSource");
            context.getBeanFactory().registerSingleton("dataSource", source);
        }
        context.registerBean(ObservationRegistry.class, () -> telemetry.registry);
        context.register(SpringTransactor.class);
        if (settings.resourceMs() == null) {
            context.refresh();
        } else {
            SpringService.runWithResource(context, settings.resourceMs());
        }
        tally = context.getBean(Tally.class);
        transactor = context.getBean(SpringTransactor.class)::transact;
        return context;
    }

    private AutoCloseable startCore(Start settings) {
        var client = TallyClient.builder(settings.service(), pool)
                .nodes(settings.node())
                .checkAfter(Duration.ofMillis(settings.checkAfterMs()))
                .json(payload -> JSON.toJson(payload).getBytes(UTF_8))
                .build();
        tally = client;
        transactor = client::transact;
        if (!settings.topic().isEmpty()) {
            var subscription = Subscription.to(settings.topic());
            try {
                listen(client, settings.group() == null ? subscription : subscription.group(settings.group()), settings);
            } catch (TallyException refusal) {
                client.close();
                throw refusal;
            }
        }
        settings.sagaTopics().forEach(topic -> listen(client, Subscription.to(topic).sagaParticipant(true), settings));
        return client;
    }

    private void listen(TallyClient client, Subscription subscription, Start settings) {
        subscription.concurrency(settings.workers()).lease(Duration.ofMillis(settings.leaseMs()));
        client.listen(subscription, (connection, delivery) -> {
            Body body = JSON.fromJson(new String(delivery.body(), UTF_8), Body.class);
            handle(connection, Map.of("label", body.label()), delivery);
        });
    }

    private void stop() {
        try {
            service.close();
        } catch (Exception error) {
            throw new IllegalStateException(error);
        }
        if (closesPool) {
            pool.close();
        }
        emit(Map.of("event", "stopped"));
    }

    private void flush(Command command) {
        boolean isFinished = tally.flush(Duration.ofMillis(command.timeoutMs()));
        emit(Map.of("event", "flushed", "id", command.id(), "finished", isFinished));
    }

    private Script register(String id, Thread thread, boolean hangs) {
        return open.computeIfAbsent(id, _ -> new Script(id, thread, hangs, new LinkedBlockingQueue<>()));
    }

    private void send(String id) {
        var hasReturned = new AtomicBoolean();
        try {
            transactor.transact(connection -> {
                emit(Map.of("event", "ready", "id", id));
                play(connection, open.get(id));
                hasReturned.set(true);
            });
            emit(Map.of("event", "ended", "id", id, "outcome", "committed"));
        } catch (Exception error) {
            String outcome = hasReturned.get() && !(error instanceof TallyException) ? "unknown" : "failed";
            emit(Map.of("event", "ended", "id", id, "outcome", outcome, "error", error.toString()));
        }
    }

    private void call(Command command, Runnable work) {
        Runnable reporting = () -> {
            try {
                work.run();
                emit(Map.of("event", "ended", "id", command.id(), "outcome", "committed"));
            } catch (RuntimeException error) {
                emit(Map.of("event", "ended", "id", command.id(), "outcome", "unknown", "error", error.toString()));
            }
        };
        telemetry.request(command.traceparent(), reporting).start();
    }

    private void handle(Connection connection, Map<String, Object> fields, Delivery delivery) throws Exception {
        Script script = register("h" + handlers.incrementAndGet(), Thread.currentThread(), hasTimeLimit);
        var event = new HashMap<>(fields);
        event.put("event", "handling");
        event.put("id", script.id());
        event.put("attempt", delivery.attempt());
        event.put("trace_id", Telemetry.traceId());
        event.put("last_attempt", delivery.lastAttempt());
        SagaCommand saga = delivery.saga();
        if (saga != null) {
            var results = saga.results().stream().map(JsonParser::parseString).toList();
            String phase = saga.phase().name().toLowerCase(Locale.ROOT);
            event.put("saga", Map.of("id", saga.id(), "phase", phase, "results", results));
        }
        emit(event);
        Object result = play(connection, script);
        if (saga != null) {
            saga.setResult(result);
        }
    }

    private Object play(Connection connection, Script script) throws Exception {
        Exception lastError = new IOException("the application failed");
        while (true) {
            Command command = script.next();
            switch (command.command()) {
                case "return" -> {
                    return command.result();
                }
                case "throw" -> throw lastError;
                case "fatal" -> throw new StackOverflowError();
                // Handlers return void, and the starter refuses any other listener. So Java can only throw a verdict.
                case "reject", "return_reject" -> throw new RejectException("rejected");
                case "decline" -> throw new DeclineException(command.reason());
                case "postpone" -> throw new PostponeException(Duration.ofMillis(command.delayMs()));
                default -> {
                    try {
                        step(connection, command);
                        emit(Map.of("event", "ready", "id", script.id()));
                    } catch (SQLException | RuntimeException error) {
                        lastError = error;
                        emit(Map.of("event", "ready", "id", script.id(), "error", error.toString()));
                    }
                }
            }
        }
    }

    private void step(Connection connection, Command command) throws SQLException {
        if (command.command().equals("plain_publish") && command.immediate()) {
            tally.sendWithoutTransaction(Message.of(command.topic(), command.payload()).withKey(command.key()));
            return;
        }
        if (command.fields() != null) {
            Message plain = Message.of(command.topic(), command.payload()).withKey(command.key());
            tally.publish(command.fields().addTo(plain));
            return;
        }
        // The unmarked call joins the thread's transaction.
        if (command.command().equals("publish") || command.command().equals("plain_publish")) {
            tally.publish(command.topic(), command.key(), new Body(command.label()));
            return;
        }
        try (Connection other = command.command().equals("pool_sql") ? pool.getConnection() : null;
                var statement = (other == null ? connection : other).createStatement()) {
            statement.execute(command.sql());
        }
    }
}
