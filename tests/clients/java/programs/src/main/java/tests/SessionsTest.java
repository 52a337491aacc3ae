package tests;

import static org.assertj.core.api.Assertions.assertThat;

import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.Properties;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.jupiter.api.Test;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.SingleConnectionDataSource;
import programs.Services;
import tallymq.Delivery;
import tallymq.Subscription;
import tallymq.TallyClient;

/** A close ends the database sessions that the client has opened, and none of the application's. */
class SessionsTest {
    private static final String SESSIONS = App.ON_POSTGRES
            ? "SELECT pid FROM pg_stat_activity WHERE backend_type = 'client backend'"
            : "SELECT id FROM information_schema.processlist WHERE db = DATABASE()";

    /** Opens a session for each use. It keeps them, because a driver may close one that has become garbage. */
    static class Unpooled extends DriverManagerDataSource {
        final Queue<Connection> opened = new ConcurrentLinkedQueue<>();

        Unpooled() {
            super(App.URL);
        }

        @Override
        protected Connection getConnectionFromDriver(Properties properties) throws SQLException {
            Connection connection = super.getConnectionFromDriver(properties);
            opened.add(connection);
            return connection;
        }
    }

    @Test
    void theStarterLeavesNoSession() throws Exception {
        var source = new Unpooled();
        try (var own = new SingleConnectionDataSource(App.URL, true)) {
            var db = new JdbcTemplate(own);
            List<Long> before = db.queryForList(SESSIONS, Long.class);
            try (App app = new App(source, false, "tallymq.keep-inbox=1d")) {
                app.start(App.Collector.class, RenameTest.Billing.class);
                assertThat(app.drain()).isEmpty();
            }
            App.await("the end of the sessions", () -> before.containsAll(db.queryForList(SESSIONS, Long.class)));
            assertThat(source.opened).isNotEmpty();
        }
    }

    @Test
    void thePlainClientReturnsEachConnectionAndLeavesThePoolOpen() throws Exception {
        String topic;
        try (App app = new App().start()) {
            topic = app.name;
        }
        var deliveries = new LinkedBlockingQueue<Delivery>();
        try (var pool = Services.pool(App.URL, 3);
                Connection own = pool.getConnection()) {
            var builder = TallyClient.builder(topic, pool).nodes(App.NODES).keepInbox(Duration.ofDays(1));
            try (TallyClient client = builder.build()) {
                client.listen(Subscription.to(topic), (connection, delivery) -> deliveries.add(delivery));
                client.transact(connection -> client.publish(topic, "k", "A"));
                App.take(deliveries);
            }
            App.await("the return of the connections", () -> pool.getHikariPoolMXBean().getActiveConnections() == 1);
            assertThat(own.isValid(60)).isTrue();
            assertThat(pool.isClosed()).isFalse();
        }
    }
}
