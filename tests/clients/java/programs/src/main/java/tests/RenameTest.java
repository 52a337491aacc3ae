package tests;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.zaxxer.hikari.HikariDataSource;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.springframework.boot.availability.ApplicationAvailabilityBean;
import org.springframework.boot.availability.AvailabilityChangeEvent;
import org.springframework.boot.availability.ReadinessState;
import org.springframework.boot.test.util.TestPropertyValues;
import programs.Services;
import tallymq.Delivery;
import tallymq.Subscription;
import tallymq.TallyClient;
import tallymq.TallyException;
import tallymq.spring.TallyListener;

/** A default group that is new to a topic, whose messages the inbox has under another group. */
@Tag("soak")
class RenameTest {
    private static final String CUT = App.ON_POSTGRES
            ? "SELECT pg_terminate_backend(pg_backend_pid()), pg_sleep(3) WHERE ? <> '-'"
            : "KILL (CONNECTION_ID() * (? <> '-'))";

    /** Owns the topic, whose one message it has applied as the group "collector". */
    private App old;

    static class Billing {
        final BlockingQueue<String> bodies = new LinkedBlockingQueue<>();

        @TallyListener(topic = "${topic}")
        void bill(Delivery delivery) {
            bodies.add(new String(delivery.body(), UTF_8));
        }
    }

    /** Counts the inbox's searches and the groups sampled, and lets a test change what the database does with them. */
    static class WatchedPool extends HikariDataSource {
        final AtomicInteger searches = new AtomicInteger();
        final AtomicInteger samples = new AtomicInteger();
        volatile String replacement;
        volatile CompletableFuture<Void> gate = CompletableFuture.completedFuture(null);

        WatchedPool(String replacement) {
            this.replacement = replacement;
            setJdbcUrl(App.URL);
            setMaximumPoolSize(1);
        }

        @Override
        public Connection getConnection() throws SQLException {
            Connection connection = super.getConnection();
            Class<?>[] types = {Connection.class};
            return (Connection) Proxy.newProxyInstance(getClass().getClassLoader(), types, (proxy, method, words) -> {
                if (method.getName().equals("prepareStatement")
                        && words[0].toString().startsWith("SELECT consumer_group FROM tallymq_inbox")) {
                    searches.incrementAndGet();
                    gate.join();
                    words[0] = replacement == null ? words[0] : replacement;
                }
                if (method.getName().equals("prepareStatement") && words[0].toString().startsWith("SELECT topic FROM")) {
                    samples.incrementAndGet();
                }
                try {
                    return method.invoke(connection, words);
                } catch (InvocationTargetException failed) {
                    throw failed.getCause();
                }
            });
        }
    }

    @BeforeEach
    void applyAMessage() throws Exception {
        old = new App().start(App.Collector.class);
        old.send(old.message("A"));
        App.await("the inbox row", () -> !old.db.queryForList("SELECT 1 FROM tallymq_inbox WHERE topic = ?", old.name)
                .isEmpty());
    }

    @AfterEach
    void close() {
        old.db.update("DELETE FROM tallymq_inbox WHERE topic = 'bulk'");
        old.close();
    }

    @Test
    void eachStartFailsEvenIfTheGroupWasCreatedInAdvance() throws Exception {
        String group = old.name + "-new";
        assertThat(App.cli("group", "create", group, "--topic", old.name).waitFor()).isZero();
        for (int starts = 0; starts < 2; starts++) {
            try (App app = renamed(new WatchedPool(null), "spring.application.name=" + group)) {
                assertThatThrownBy(() -> app.start(Billing.class)).rootCause().hasMessageContaining("as group \"collector\"");
            }
        }
    }

    @AnyPlatform
    @Test
    void aRefusedApplicationIsNeverReady() {
        try (App app = renamed(new WatchedPool(null)).asInBoot()) {
            app.start(ApplicationAvailabilityBean.class, Billing.class);
            assertThatThrownBy(() -> AvailabilityChangeEvent.publish(app.context, ReadinessState.ACCEPTING_TRAFFIC))
                    .hasMessageContaining("as group \"collector\"");
            assertThat(app.context.getBean(ApplicationAvailabilityBean.class).getReadinessState())
                    .isEqualTo(ReadinessState.REFUSING_TRAFFIC);
        }
    }

    @AnyPlatform
    @Test
    void withoutFailFastTheClientIsNotReadyDuringTheCheck() throws Exception {
        var pool = new WatchedPool(null);
        pool.gate = new CompletableFuture<>();
        try (App app = renamed(pool, "tallymq.fail-fast=false").start(Billing.class)) {
            assertThat(app.health()).startsWith("DOWN").contains("renamed service");
            pool.gate.complete(null);
        }
    }

    @Test
    void withoutFailFastTheRefusalEndsTheReadiness() throws Exception {
        try (var logs = new Logs();
                App app = renamed(new WatchedPool(null), "tallymq.fail-fast=false").start(Billing.class)) {
            App.await("the error", () -> logs.has("The listener has not started"));
            assertThat(app.health()).startsWith("DOWN").contains("as group \"collector\"");
            assertThat(app.health("tallymqLiveness")).startsWith("UP");
        }
    }

    @Test
    void aGroupThatHasRunStartsWithoutASearchAlthoughItsRowsAreGone() throws Exception {
        String group;
        try (App first = renamed(new WatchedPool(null)).start(Billing.class, App.Collector.class)) {
            group = first.name;
            firstBody(first);
        }
        old.db.update("DELETE FROM tallymq_inbox WHERE consumer_group = ?", group);
        var pool = new WatchedPool(null);
        try (App app = renamed(pool, "spring.application.name=" + group).start(Billing.class)) {
            assertThat(pool.searches).hasValue(0);
            assertThat(app.health()).startsWith("UP");
        }
    }

    @Test
    void theGroupOfALaterListenerIsNoOldName() throws Exception {
        try (App app = renamed(new WatchedPool(null)).start(Billing.class, App.Collector.class)) {
            assertThat(firstBody(app)).isEqualTo("A");
        }
    }

    @Test
    void namingTheGroupEndsThePlainClientsRefusal() throws Exception {
        String service = old.name + "-new";
        var deliveries = new LinkedBlockingQueue<Delivery>();
        TallyClient.Handler handler = (connection, delivery) -> deliveries.add(delivery);
        try (var pool = Services.pool(App.URL, 1);
                var client = TallyClient.builder(service, pool).nodes(App.NODES).build()) {
            assertThatThrownBy(() -> client.listen(Subscription.to(old.name), handler))
                    .isInstanceOf(TallyException.class)
                    .hasMessageContaining("as group \"collector\"");
            client.listen(Subscription.to(old.name).group(service), handler);
            assertThat(App.take(deliveries).body()).asString(UTF_8).isEqualTo("A");
        }
    }

    @Test
    void aSearchThatLosesItsConnectionIsRepeatedAfterTheStart() throws Exception {
        var pool = new WatchedPool(CUT);
        try (var logs = new Logs();
                App app = renamed(pool).start(Billing.class)) {
            assertThat(app.health()).startsWith("DOWN").contains("cannot use the database");
            pool.replacement = null;
            App.await("the refusal", () -> logs.has("The listener has not started"));
            assertThat(app.context.getBean(Billing.class).bodies).isEmpty();
        }
    }

    @Test
    void theBrokerNamesALargeOldGroupThatHasSkippedTheOldestMessages() {
        old.db.update("DELETE FROM tallymq_inbox WHERE topic = ?", old.name);
        addRowsOfAnotherTopic("collector");
        assertRefusedFor("collector");
    }

    @Test
    void theOldestMessagesNameALargeGroupThatTheBrokerHasForgotten() {
        String forgotten = old.name + "-gone";
        old.db.update("UPDATE tallymq_inbox SET consumer_group = ? WHERE topic = ?", forgotten, old.name);
        addRowsOfAnotherTopic(forgotten);
        assertRefusedFor(forgotten);
    }

    @Test
    void aHorizonNamesALargeGroupThatHasPrunedTheTopic() {
        String forgotten = old.name + "-gone";
        old.db.update("DELETE FROM tallymq_inbox WHERE topic = ?", old.name);
        addRowsOfAnotherTopic(forgotten);
        old.db.update("INSERT INTO tallymq_pruned VALUES (?, ?, 0, 1, 0)", forgotten, old.name);
        try {
            assertRefusedFor(forgotten);
        } finally {
            old.db.update("DELETE FROM tallymq_pruned WHERE consumer_group = ?", forgotten);
        }
    }

    @Test
    void aLargeInboxOfTheServiceAndOfANeighbourCostsOneSampleEach() throws Exception {
        old.db.update("DELETE FROM tallymq_inbox WHERE consumer_group <> ''");
        var pool = new WatchedPool(null);
        try (App neighbour = new App().start(Billing.class);
                App app = renamed(pool)) {
            addRowsOfAnotherTopic(neighbour.name);
            addRowsOfAnotherTopic(app.name);
            assertThat(firstBody(app.start(Billing.class))).isEqualTo("A");
            assertThat(pool.samples).hasValue(2);
        }
    }

    @Test
    void aLargeGroupOfTheServiceThatHasAppliedTheTopicIsNoRename() throws Exception {
        try (App app = renamed(new WatchedPool(null))) {
            String copy = "INSERT INTO tallymq_inbox SELECT ?, message_id, topic, 0, 0, 0 FROM tallymq_inbox WHERE topic = ?";
            old.db.update(copy, app.name, old.name);
            addRowsOfAnotherTopic(app.name);
            app.start(Billing.class).send(old.message("B"));
            assertThat(firstBody(app)).isEqualTo("B");
        }
    }

    @Test
    void aMissingTopicStopsTheStartAlsoBesideALargeGroup() {
        addRowsOfAnotherTopic("collector");
        assertThatThrownBy(() -> new App("topic=missing").start(Billing.class)).hasStackTraceContaining("UNKNOWN_TOPIC");
    }

    private void assertRefusedFor(String group) {
        assertThatThrownBy(() -> renamed(new WatchedPool(null)).start(Billing.class))
                .hasStackTraceContaining("as group \"" + group);
    }

    /** Adds more rows than a sample has, whose ids sort before those of real messages. */
    private void addRowsOfAnotherTopic(String group) {
        String digits = "(SELECT 0 AS n UNION SELECT 1 UNION SELECT 2 UNION SELECT 3 UNION SELECT 4 UNION SELECT 5)";
        String id = "CONCAT(REPEAT('0', 27), a.n, b.n, c.n, d.n, e.n)";
        String from = " FROM %1$s a, %1$s b, %1$s c, %1$s d, %1$s e".formatted(digits);
        old.db.update("INSERT INTO tallymq_inbox SELECT ?, " + id + ", 'bulk', 0, 0, 0" + from, group);
    }

    private App renamed(WatchedPool pool, String... properties) {
        var app = new App(pool, false, properties);
        TestPropertyValues.of("topic=" + old.name).applyTo(app.context);
        return app;
    }

    private static String firstBody(App app) throws InterruptedException {
        return App.take(app.context.getBean(Billing.class).bodies);
    }
}
