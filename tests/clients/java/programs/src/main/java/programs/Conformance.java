package programs;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.FieldNamingPolicy;
import com.google.gson.Gson;
import com.google.gson.GsonBuilder;
import com.zaxxer.hikari.HikariDataSource;
import java.io.IOException;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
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
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.annotation.Transactional;
import tallymq.Delivery;
import tallymq.RejectException;
import tallymq.Subscription;
import tallymq.Tally;
import tallymq.TallyClient;
import tallymq.TallyException;
import tallymq.spring.TallyListener;

/** The program of docs/conformance.md. Its argument is Spring's manager, "jdbc" or "jpa", or "plain" for the core. */
public final class Conformance {
    private static final Gson JSON = new GsonBuilder()
            .setFieldNamingPolicy(FieldNamingPolicy.LOWER_CASE_WITH_UNDERSCORES)
            .create();

    private final Map<String, Script> open = new ConcurrentHashMap<>();
    private final AtomicInteger handlers = new AtomicInteger();
    private final String kind;
    private HikariDataSource pool;
    private volatile Tally tally;
    private AutoCloseable service;
    private Transactor transactor;

    record Address(String kind, String host, int port, String user, String name) {
        String url() {
            return "jdbc:%s://%s:%d/%s?user=%s&sslmode=disable"
                    .formatted(kind.replace("mysql", "mariadb"), host, port, name, user);
        }
    }

    record Start(
            String node,
            Address database,
            String service,
            String topic,
            int workers,
            int poolSize,
            long leaseMs,
            long checkAfterMs) {}

    record Command(String command, String id, String sql, String topic, String key, String label) {}

    record Body(String label) {}

    record Script(String id, Thread thread, BlockingQueue<Command> commands) {}

    interface Transactor {
        void transact(TallyClient.Work<Exception> work) throws Exception;
    }

    static class SpringTransactor {
        @Autowired
        DataSource pool;

        @Transactional(rollbackFor = Exception.class)
        public void transact(TallyClient.Work<Exception> work) throws Exception {
            work.run(DataSourceUtils.getConnection(pool));
        }
    }

    final class SpringHandler {
        @Autowired
        void setTally(Tally bean) {
            tally = bean;
        }

        @TallyListener(topic = "${topic}")
        void receive(Body body, Delivery delivery) throws Exception {
            handle(DataSourceUtils.getConnection(pool), body, delivery);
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
            case "begin" ->
                register(command.id(), new Thread(() -> send(command.id())))
                        .thread()
                        .start();
            case "cancel" -> script.ifPresent(found -> found.thread().interrupt());
            default -> script.ifPresent(found -> found.commands().add(command));
        }
    }

    private void start(Start settings) {
        pool = Services.pool(settings.database().url(), settings.poolSize());
        service = kind.equals("plain") ? startCore(settings) : startSpring(settings);
        emit(Map.of("event", "started"));
    }

    private AutoCloseable startSpring(Start settings) {
        var context = Services.context(
                pool,
                kind.equals("jpa"),
                "topic=" + settings.topic(),
                "tallymq.nodes=" + settings.node(),
                "tallymq.service=" + settings.service(),
                "tallymq.check-after=" + settings.checkAfterMs(),
                "tallymq.listener.lease=" + settings.leaseMs(),
                "tallymq.listener.concurrency=" + settings.workers());
        context.register(SpringTransactor.class);
        if (!settings.topic().isEmpty()) {
            context.registerBean(SpringHandler.class, SpringHandler::new);
        }
        context.refresh();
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
            var subscription = Subscription.to(settings.topic())
                    .concurrency(settings.workers())
                    .lease(Duration.ofMillis(settings.leaseMs()));
            client.listen(
                    subscription,
                    (connection, delivery) -> handle(
                            connection, JSON.fromJson(new String(delivery.body(), UTF_8), Body.class), delivery));
        }
        return client;
    }

    private void stop() {
        try {
            service.close();
        } catch (Exception error) {
            throw new IllegalStateException(error);
        }
        pool.close();
        emit(Map.of("event", "stopped"));
    }

    private Script register(String id, Thread thread) {
        return open.computeIfAbsent(id, unused -> new Script(id, thread, new LinkedBlockingQueue<>()));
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

    private void handle(Connection connection, Body body, Delivery delivery) throws Exception {
        Script script = register("h" + handlers.incrementAndGet(), Thread.currentThread());
        emit(Map.of("event", "handling", "id", script.id(), "label", body.label(), "attempt", delivery.attempt()));
        play(connection, script);
    }

    private void play(Connection connection, Script script) throws Exception {
        Exception lastError = new IOException("the application failed");
        while (true) {
            Command command = script.commands().take();
            switch (command.command()) {
                case "return" -> {
                    return;
                }
                case "throw" -> throw lastError;
                case "fatal" -> throw new StackOverflowError();
                case "reject" -> throw new RejectException("rejected");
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
        if (command.command().equals("publish")) {
            tally.publish(command.topic(), command.key(), new Body(command.label()));
            return;
        }
        try (Connection other = command.command().equals("pool_sql") ? pool.getConnection() : null;
                var statement = (other == null ? connection : other).createStatement()) {
            statement.execute(command.sql());
        }
    }

    private static void emit(Map<String, Object> event) {
        System.out.println(JSON.toJson(event));
    }
}
