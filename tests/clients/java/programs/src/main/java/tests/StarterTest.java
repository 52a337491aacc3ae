package tests;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import io.micrometer.common.KeyValue;
import io.micrometer.observation.Observation;
import io.micrometer.observation.ObservationHandler;
import io.micrometer.observation.ObservationRegistry;
import io.micrometer.observation.transport.ReceiverContext;
import io.micrometer.observation.transport.SenderContext;
import java.io.ByteArrayOutputStream;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.time.Duration;
import java.time.Instant;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.Consumer;
import java.util.logging.LogManager;
import java.util.logging.Logger;
import java.util.logging.SimpleFormatter;
import java.util.logging.StreamHandler;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.slf4j.bridge.SLF4JBridgeHandler;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.r2dbc.connection.R2dbcTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;
import programs.Services;
import tallymq.Delivery;
import tallymq.TallyException;
import tallymq.internal.common.Problems;

/** The start, the settings, and what a publish carries. */
class StarterTest {
    @ParameterizedTest
    @CsvSource(delimiter = '|', textBlock = """
            tallymq.node=127.0.0.1:1        | tallymq.node
            tallymq.nodes=localhost         | host:port
            tallymq.mode=outbox             | tallymq.mode
            tallymq.timeout=5               | timeout must be between
            tallymq.keep-inbox=30           | keep-inbox must be between
            tallymq.listener.lease=1ms      | lease must be between
            tallymq.transaction-manager=two | 'two'
            spring.application.name=        | set tallymq.service
            topic=missing                   | UNKNOWN_TOPIC
            tallymq.token-file=missing.key  | token-file cannot be read: missing.key
            tallymq.listener.timeout=-1s    | timeout must be between
            tallymq.mode=no-database        | set transactional = false
            """)
    void aWrongSettingStopsTheStart(String setting, String cause) {
        assertThatThrownBy(() -> new App(setting).start(App.Collector.class)).hasStackTraceContaining(cause);
    }

    @ParameterizedTest
    @ValueSource(strings = {"tallymq_txn", "tallymq_inbox", "tallymq_pruned", "tallymq_messages"})
    void aMissingTableStopsTheStart(String table) {
        try (App first = new App().start()) {
            first.db.execute("DROP TABLE " + table);
        }
        assertThatThrownBy(
                        () -> new App("tallymq.create-tables=false", "tallymq.mode=relay").start(App.Collector.class))
                .hasStackTraceContaining("A table of TallyMQ is missing")
                .hasStackTraceContaining(table);
        new App().start(App.Collector.class).close();
    }

    @Test
    void theJdksHandlersGetTheLogAndSlf4jGetsEachLineOnceEvenInAShutdown() {
        var handled = new ByteArrayOutputStream();
        var handler = new StreamHandler(handled, new SimpleFormatter());
        Logger jdks = Logger.getLogger("tallymq");
        try (var logs = new Logs()) {
            jdks.addHandler(handler);
            Problems.LOG.log(System.Logger.Level.ERROR, "while running");
            LogManager.getLogManager().reset(); // As the JDK's shutdown hook does.
            Problems.LOG.log(System.Logger.Level.ERROR, "while {0}", "stopping");
            assertThat(logs.errors()).containsOnlyOnce("while running", "while stopping");
        } finally {
            SLF4JBridgeHandler.install();
        }
        assertThat(handled.toString(UTF_8)).containsOnlyOnce("while running");
    }

    @Test
    void anUnsupportedDatabaseOrManagerStopsTheStart() {
        assertThatThrownBy(() -> new App(Services.pool("jdbc:h2:mem:", 1), false).start())
                .hasStackTraceContaining("not H2");
        for (Object manager : List.of(new JtaTransactionManager(), new R2dbcTransactionManager())) {
            var app = new App("tallymq.transaction-manager=other");
            app.context.getBeanFactory().registerSingleton("other", manager);
            assertThatThrownBy(app::start)
                    .hasStackTraceContaining(
                            "does not support this " + manager.getClass().getName());
        }
    }

    @AnyPlatform
    @Test
    void aTopicWithAnotherOrderStopsTheStart() {
        try (App first = new App().start()) {
            var second = new App("tallymq.topics[0].name=" + first.name, "tallymq.topics[0].order=none");
            assertThatThrownBy(second::start).hasStackTraceContaining("another order");
        }
    }

    @AnyPlatform
    @Test
    void aDeadNodeIsAvoidedOrReported() throws Exception {
        try (var reserved = new Socket()) {
            reserved.bind(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0));
            String dead = "tallymq.nodes=127.0.0.1:" + reserved.getLocalPort();
            assertThatThrownBy(() -> new App(dead, "tallymq.timeout=1s").start())
                    .hasStackTraceContaining("did not answer");
            try (App app = new App(dead, "tallymq.timeout=1s", "tallymq.fail-fast=false").start()) {
                App.await("bad health", () -> app.health().startsWith("DOWN"));
                assertThatThrownBy(() -> app.send(app.message("A")))
                        .isInstanceOfSatisfying(
                                TallyException.class,
                                error -> assertThat(error.isRetryable()).isTrue());
            }
            try (App app = new App(dead + "," + App.NODES).start(App.Collector.class)) {
                assertThat(app.drain()).isEmpty();
                assertThat(app.health()).startsWith("UP");
            }
        }
    }

    @Test
    void aPublishNeedsAWritableTransactionOnTheLibrarysPool() {
        var app = new App("tallymq.transaction-manager=jdbcTransactionManager");
        var other = new JdbcTransactionManager(new DriverManagerDataSource(App.URL));
        app.context.registerBean("other", JdbcTransactionManager.class, () -> other);
        try (App started = app.start()) {
            Consumer<TransactionStatus> publish = status -> app.tally().publish(app.message("A"));
            assertThatThrownBy(() -> publish.accept(null)).hasMessageContaining("no open transaction");
            assertThatThrownBy(() -> new TransactionTemplate(other).executeWithoutResult(publish))
                    .hasMessageContaining("data source");
            var readOnly = new TransactionTemplate(
                    app.context.getBean("jdbcTransactionManager", PlatformTransactionManager.class));
            readOnly.setReadOnly(true);
            assertThatThrownBy(() -> readOnly.executeWithoutResult(publish)).hasMessageContaining("read-only");
        }
    }

    @ParameterizedTest
    @ValueSource(ints = {0, 3})
    void aTransactionThatFindsOtherTablesIsRefused(int earlierPublishes) {
        try (App app = new App().start()) {
            app.db.execute("CREATE SCHEMA " + app.name);
            app.db.execute("CREATE TABLE " + app.name + ".tallymq_txn AS SELECT * FROM tallymq_txn");
            app.transactions().executeWithoutResult(status -> {
                // After a recent publish, PostgreSQL tests the identity only in the marker's INSERT.
                Collections.nCopies(earlierPublishes, app.message("A")).forEach(app.tally()::publish);
                app.db.execute((App.ON_POSTGRES ? "SET LOCAL search_path = " : "USE ") + app.name);
                assertThatThrownBy(() -> app.tally().publish(app.message("A"))).hasMessageContaining("checks look in");
                app.db.execute(App.ON_POSTGRES ? "RESET search_path" : "USE bank");
                status.setRollbackOnly();
            });
        }
    }

    /** A new table changes the identity's key as a failover does, but soon enough after the last publish. */
    @Test
    void aMessageIsSentOnceIfItsMarkerFindsAnotherIdentity() throws Exception {
        assumeTrue(App.ON_POSTGRES);
        try (App app = new App().start(App.Collector.class)) {
            app.transactions().executeWithoutResult(status -> {
                app.tally().publish(app.message("A"));
                app.tally().publish(app.message("B"));
                app.db.execute("""
                        ALTER TABLE tallymq_txn RENAME TO replaced;
                        CREATE TABLE tallymq_txn (LIKE replaced INCLUDING ALL);
                        INSERT INTO tallymq_txn SELECT * FROM replaced;
                        DROP TABLE replaced""");
                app.tally().publish(app.message("C"));
            });
            assertThat(app.drain()).isEqualTo("ABC");
        }
    }

    @Test
    void theRowsOfADeadProcessAreSwept() throws Exception {
        try (App dead = new App().start(App.Collector.class)) {
            dead.send(dead.message("A"));
            String marker = dead.next().id();
            String oldFence = "a".repeat(32);
            String youngFence = "b".repeat(32);
            String query = "SELECT txn_id FROM tallymq_txn WHERE txn_id IN (?, ?, ?)";
            Callable<List<String>> left = () -> dead.db.queryForList(query, String.class, marker, oldFence, youngFence);
            App.await("the marker's deletion", () -> left.call().isEmpty());
            long anHourAgo = Instant.now().minusSeconds(3600).toEpochMilli();
            dead.db.update(
                    "INSERT INTO tallymq_txn VALUES (?, 1, ?), (?, 2, 1), (?, 2, ?)",
                    marker,
                    anHourAgo,
                    oldFence,
                    youngFence,
                    anHourAgo);
            try (App successor = new App("tallymq.service=" + dead.name).start()) {
                App.await("the sweep", () -> left.call().equals(List.of(youngFence)));
            }
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"half", "relay"})
    void aMessageArrivesWithAllItsParts(String mode) throws Exception {
        Process relay = null;
        try (App app = new App("tallymq.mode=" + mode).start(App.Collector.class)) {
            app.send(app.message("tomorrow").withDeliveryTime(Instant.now().plus(Duration.ofDays(1))));
            app.send(app.message(Map.of("to", "韩")).withTag("paid").withHeader("note", "\"ü\""));
            assertThat(app.db.queryForList("SELECT 1 FROM tallymq_messages WHERE topic = ?", app.name))
                    .hasSize(mode.equals("relay") ? 2 : 0);
            relay = mode.equals("relay") ? App.cli("relay", App.URL) : null;
            Delivery delivery = app.next();
            assertThat(delivery.body()).asString(UTF_8).isEqualTo("{\"to\":\"韩\"}");
            assertThat(List.of(delivery.key(), delivery.tag())).containsExactly("k", "paid");
            assertThat(delivery.headers())
                    .containsEntry("note", "\"ü\"")
                    .containsEntry("content-type", "application/json");

        } finally {
            if (relay != null) {
                relay.destroyForcibly().waitFor();
            }
        }
    }

    @Test
    void aTraceTravelsFromThePublishToTheListener() throws Exception {
        var seen = new LinkedBlockingQueue<String>();
        var registry = ObservationRegistry.create();
        registry.observationConfig().observationHandler(context -> {
            if (context instanceof SenderContext<?> sender) {
                sender.getSetter().set(null, "traceparent", "trace");
            } else if (context instanceof ReceiverContext<?> receiver) {
                seen.add(extract(receiver));
            }
            return true;
        });
        var app = new App();
        app.context.registerBean(ObservationRegistry.class, () -> registry);
        try (App started = app.start(App.Collector.class)) {
            app.drain();
            assertThat(App.take(seen)).isEqualTo("tallymq.listener trace");
        }
    }

    @Test
    void observationsNameTheSystemAndTheOperation() throws Exception {
        var seen = new LinkedBlockingQueue<Observation.Context>();
        var registry = ObservationRegistry.create();
        registry.observationConfig().observationHandler(new ObservationHandler<>() {
            @Override
            public boolean supportsContext(Observation.Context context) {
                return context instanceof ReceiverContext<?>;
            }

            @Override
            public void onStart(Observation.Context context) {
                seen.add(context);
            }
        });
        var app = new App();
        app.context.registerBean(ObservationRegistry.class, () -> registry);
        try (App started = app.start(App.Collector.class)) {
            app.drain();
            assertThat(App.take(seen).getLowCardinalityKeyValues())
                    .contains(
                            KeyValue.of("messaging.system.name", "tallymq"),
                            KeyValue.of("messaging.operation.name", "process"),
                            KeyValue.of("messaging.operation.type", "process"));
        }
    }

    private static <C> String extract(ReceiverContext<C> context) {
        return context.getName() + " " + context.getGetter().get(context.getCarrier(), "traceparent");
    }
}
