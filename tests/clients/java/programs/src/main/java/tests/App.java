package tests;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import java.io.IOException;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.springframework.boot.ApplicationArguments;
import org.springframework.boot.DefaultApplicationArguments;
import org.springframework.boot.test.util.TestPropertyValues;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.test.util.ReflectionTestUtils;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.util.ReflectionUtils;
import programs.Services;
import tallymq.Delivery;
import tallymq.Message;
import tallymq.Tally;
import tallymq.internal.broker.Broker;
import tallymq.internal.common.Settings;
import tallymq.shaded.v1.AdminGrpc;
import tallymq.shaded.v1.BrowseDeadLettersRequest;
import tallymq.spring.TallyListener;

/** An application with its own service name and key-ordered topic, on the servers that pytest has started. */
final class App implements AutoCloseable {
    static final String NODES = System.getenv("TEST_NODES");
    static final String URL = System.getenv("TEST_DATABASE");
    static final boolean ON_POSTGRES = URL.startsWith("jdbc:postgresql");
    private static final Duration WAIT = Duration.ofSeconds(90);

    final String name = "t" + UUID.randomUUID().toString().substring(0, 8);
    final AnnotationConfigApplicationContext context;
    final JdbcTemplate db;

    interface Work {
        void run() throws Exception;
    }

    /** Collects the topic's messages. */
    static class Collector {
        final BlockingQueue<Delivery> deliveries = new LinkedBlockingQueue<>();

        @TallyListener(topic = "${topic}", group = "collector")
        void collect(Delivery delivery) {
            deliveries.add(delivery);
        }
    }

    App(String... properties) {
        this(Services.pool(URL, 4), false, properties);
    }

    App(DataSource pool, boolean jpa, String... properties) {
        context = Services.context(
                pool,
                jpa,
                "topic=" + name,
                "spring.application.name=" + name,
                "tallymq.nodes=" + NODES,
                "tallymq.timeout=60s",
                "tallymq.create-tables=true",
                "tallymq.check-after=1h",
                "tallymq.topics[0].name=" + name,
                "tallymq.topics[0].order=key");
        TestPropertyValues.of(properties).applyTo(context);
        db = pool == null ? null : new JdbcTemplate(pool);
    }

    /** Makes this an application that SpringApplication runs. The test then reports its readiness. */
    App asInBoot() {
        context.registerBean(ApplicationArguments.class, () -> new DefaultApplicationArguments());
        return this;
    }

    App start(Class<?>... beans) {
        Stream.of(beans).forEach(context::register);
        context.refresh();
        return this;
    }

    Tally tally() {
        return context.getBean(Tally.class);
    }

    TransactionTemplate transactions() {
        return new TransactionTemplate(context.getBean(PlatformTransactionManager.class));
    }

    Message message(Object payload) {
        return Message.of(name, payload).withKey("k");
    }

    void send(Message message) {
        transactions().executeWithoutResult(status -> tally().publish(message));
    }

    Delivery next() throws InterruptedException {
        return take(context.getBean(Collector.class).deliveries);
    }

    /** Returns the bodies that were sent since the last call. The key's order shows that none is still to come. */
    String drain() throws InterruptedException {
        send(message("."));
        var bodies = new StringBuilder();
        while (bodies.indexOf(".") < 0) {
            bodies.append(new String(next().body(), UTF_8));
        }
        return bodies.substring(0, bodies.length() - 1);
    }

    /** Asks the broker itself, because starting the command line takes longer than most tests. */
    String deadLetterReasons() {
        var request = BrowseDeadLettersRequest.newBuilder().setGroup(name).setTopic(name).setUnchecked(true);
        var reasons = new StringBuilder();
        try (var broker = new Broker(new Settings.Cluster(List.of(NODES.split(",")), null, null, WAIT, false))) {
            do {
                var page = broker.call(AdminGrpc.getBrowseDeadLettersMethod(), request.build());
                page.getDeadLettersList().forEach(dead -> reasons.append(dead.getReason()).append('\n'));
                request.setAfter(page.getNext());
            } while (!request.getAfter().isEmpty());
        }
        return reasons.toString();
    }

    String health() {
        return health("tallymq");
    }

    String health(String indicator) {
        Object health = ReflectionTestUtils.invokeMethod(context.getBean(indicator + "HealthIndicator"), "health");
        return health.toString();
    }

    @Override
    public void close() {
        context.close();
    }

    static Process cli(String... words) throws IOException {
        var command = new ArrayList<>(List.of(System.getenv("TEST_CLI"), "--server", NODES));
        command.addAll(List.of(words));
        return new ProcessBuilder(command)
                .redirectError(ProcessBuilder.Redirect.INHERIT)
                .start();
    }

    static <T> T take(BlockingQueue<T> queue) throws InterruptedException {
        return Objects.requireNonNull(queue.poll(WAIT.toSeconds(), TimeUnit.SECONDS), "nothing has arrived");
    }

    static void await(String what, Callable<Boolean> condition) throws Exception {
        Instant deadline = Instant.now().plus(WAIT);
        while (!condition.call()) {
            assertThat(Instant.now()).as("waiting for " + what).isBefore(deadline);
            Thread.sleep(50);
        }
    }

    static void unchecked(Work work) {
        try {
            work.run();
        } catch (Exception error) {
            ReflectionUtils.rethrowRuntimeException(error);
        }
    }
}
