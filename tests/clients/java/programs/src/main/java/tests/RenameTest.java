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
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.springframework.boot.test.util.TestPropertyValues;
import programs.Services;
import tallymq.Delivery;
import tallymq.Subscription;
import tallymq.TallyClient;
import tallymq.TallyException;
import tallymq.spring.TallyListener;

/** A default group that is new to a topic, whose messages the inbox has under another group. */
class RenameTest {
    private static final String REFUSE = "tallymq.refuse-renamed=true";
    private static final String SLOW = App.ON_POSTGRES ? "pg_sleep(60) IS NULL" : "SLEEP(60) = 1";
    private static final String CUT = App.ON_POSTGRES
            ? "SELECT pg_terminate_backend(pg_backend_pid()), pg_sleep(3) WHERE ? <> ?"
            : "KILL (CONNECTION_ID() * (? <> ?))";

    /** Owns the topic, whose one message it has applied as the group "collector". */
    private App old;

    static class Billing {
        final BlockingQueue<String> bodies = new LinkedBlockingQueue<>();

        @TallyListener(topic = "${topic}")
        void bill(Delivery delivery) {
            bodies.add(new String(delivery.body(), UTF_8));
        }
    }

    /** Counts the scans of the inbox, and lets a test change what the database does with them. */
    static class WatchedPool extends HikariDataSource {
        final AtomicInteger scans = new AtomicInteger();
        volatile String replacement;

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
                    scans.incrementAndGet();
                    words[0] = replacement == null ? words[0] : replacement;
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
        old.close();
    }

    @Test
    void byDefaultOneErrorNamesBothGroupsAndTheListenerRuns() throws Exception {
        try (var logs = new Logs();
                App app = renamed(new WatchedPool(null)).start(Billing.class)) {
            assertThat(firstBody(app)).isEqualTo("A");
            assertThat(logs.errors()).singleElement().asString().contains(old.name, "to \"collector\"", "to \"" + app.name);
            assertThat(app.health()).startsWith("UP").contains("as group \"collector\"");
        }
    }

    @Test
    void theOptionFailsEachStartEvenIfTheGroupWasCreatedInAdvance() throws Exception {
        String group = old.name + "-new";
        assertThat(App.cli("group", "create", group, "--topic", old.name).waitFor()).isZero();
        for (int starts = 0; starts < 2; starts++) {
            try (App app = renamed(new WatchedPool(null), REFUSE, "spring.application.name=" + group)) {
                assertThatThrownBy(() -> app.start(Billing.class)).rootCause().hasMessageContaining("as group \"collector\"");
            }
        }
    }

    @Test
    void withoutFailFastTheRefusalEndsTheReadiness() throws Exception {
        try (var logs = new Logs();
                App app = renamed(new WatchedPool(null), REFUSE, "tallymq.fail-fast=false").start(Billing.class)) {
            App.await("the error", () -> logs.has("The listener has not started"));
            assertThat(app.health()).startsWith("DOWN").contains("as group \"collector\"");
            assertThat(app.health("tallymqLiveness")).startsWith("UP");
        }
    }

    @Test
    void aGroupThatHasRunStartsWithoutAScanAlthoughItsRowsAreGone() throws Exception {
        String group;
        try (App first = renamed(new WatchedPool(null)).start(Billing.class)) {
            group = first.name;
            firstBody(first);
        }
        old.db.update("DELETE FROM tallymq_inbox WHERE consumer_group = ?", group);
        var pool = new WatchedPool(null);
        try (App app = renamed(pool, REFUSE, "spring.application.name=" + group).start(Billing.class)) {
            assertThat(pool.scans).hasValue(0);
            assertThat(app.health()).startsWith("UP");
        }
    }

    @Test
    void theGroupOfALaterListenerIsNoOldName() throws Exception {
        try (App app = renamed(new WatchedPool(null), REFUSE).start(Billing.class, App.Collector.class)) {
            assertThat(firstBody(app)).isEqualTo("A");
        }
    }

    @Test
    void namingTheGroupEndsThePlainClientsRefusal() throws Exception {
        String service = old.name + "-new";
        var deliveries = new LinkedBlockingQueue<Delivery>();
        TallyClient.Handler handler = (connection, delivery) -> deliveries.add(delivery);
        try (var pool = Services.pool(App.URL, 1);
                var client = TallyClient.builder(service, pool).nodes(App.NODES).refuseRenamed(true).build()) {
            assertThatThrownBy(() -> client.listen(Subscription.to(old.name), handler))
                    .isInstanceOf(TallyException.class)
                    .hasMessageContaining("as group \"collector\"");
            client.listen(Subscription.to(old.name).group(service), handler);
            assertThat(App.take(deliveries).body()).asString(UTF_8).isEqualTo("A");
        }
    }

    @Test
    void aScanThatAlwaysLosesItsConnectionIsSkippedByDefault() throws Exception {
        try (App app = renamed(new WatchedPool(CUT)).start(Billing.class)) {
            assertThat(firstBody(app)).isEqualTo("A");
        }
    }

    @Test
    void withTheOptionAScanThatAlwaysFailsMakesTheListenerWait() throws Exception {
        var pool = new WatchedPool("SELECT missing FROM tallymq_inbox WHERE topic IN (?, ?)");
        try (App app = renamed(pool, REFUSE).start(Billing.class)) {
            App.await("the wait", () -> app.health().contains("Set the group"));
            assertThat(app.context.getBean(Billing.class).bodies).isEmpty();
        }
    }

    @Test
    void aScanThatLosesItsConnectionIsRepeatedAfterTheStart() throws Exception {
        var pool = new WatchedPool(CUT);
        try (var logs = new Logs();
                App app = renamed(pool, REFUSE).start(Billing.class)) {
            assertThat(app.health()).startsWith("DOWN").contains("cannot read tallymq_inbox");
            pool.replacement = null;
            App.await("the refusal", () -> logs.has("The listener has not started"));
            assertThat(app.context.getBean(Billing.class).bodies).isEmpty();
        }
    }

    @Test
    void aSlowScanIsSkippedByDefault() throws Exception {
        try (App app = renamed(new WatchedPool("SELECT 1 WHERE ? <> ? AND " + SLOW)).start(Billing.class)) {
            assertThat(firstBody(app)).isEqualTo("A");
        }
    }

    @Test
    void withTheOptionASlowScanMakesTheListenerWait() {
        try (App app = renamed(new WatchedPool("SELECT 1 WHERE ? <> ? AND " + SLOW), REFUSE).start(Billing.class)) {
            assertThat(app.health()).startsWith("DOWN").contains("complete scan", "Set the group");
        }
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
