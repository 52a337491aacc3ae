package tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assumptions.assumeFalse;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.sql.SQLFeatureNotSupportedException;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import javax.sql.DataSource;
import org.aopalliance.intercept.MethodInterceptor;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.beans.BeanWrapperImpl;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.datasource.SingleConnectionDataSource;
import org.springframework.test.util.ReflectionTestUtils;
import programs.Services;
import tallymq.Subscription;
import tallymq.TallyClient;

/** Read-only servers and roles. The conformance suite has a real failover, on HikariCP. */
@Tag("soak")
class ManagedDatabaseTest {
    private static final String READ_ONLY_SESSION = App.ON_POSTGRES
            ? "SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY"
            : "SET SESSION TRANSACTION READ ONLY";

    private final BlockingQueue<Integer> attempts = new LinkedBlockingQueue<>();

    /** Each pool has one connection, and none tests it. */
    @ParameterizedTest
    @CsvSource({
        "com.zaxxer.hikari.HikariDataSource, jdbcUrl, maximumPoolSize",
        "org.apache.tomcat.jdbc.pool.DataSource, url, maxActive",
        "org.apache.commons.dbcp2.BasicDataSource, url, maxTotal",
        "com.alibaba.druid.pool.DruidDataSource, url, maxActive"
    })
    void aReadOnlyConnectionLeavesItsPoolAndUsesNoAttempt(Class<DataSource> type, String url, String size)
            throws Exception {
        DataSource pool = type.getConstructor().newInstance();
        String driver = DriverManager.getDriver(App.URL).getClass().getName();
        new BeanWrapperImpl(pool).setPropertyValues(Map.of(url, App.URL, size, 1, "driverClassName", driver));
        try (App app = new App(new DelegatingDataSource(pool), false).start(App.Collector.class)) {
            app.db.execute(READ_ONLY_SESSION);
            app.tally().sendWithoutTransaction(app.message("A"));
            assertThat(app.next().attempt()).isEqualTo(1);
            assertThat(app.health("tallymqLiveness")).startsWith("UP");
        } finally {
            ReflectionTestUtils.invokeMethod(pool, "close");
        }
    }

    @AnyPlatform
    @Test
    void aPoolThatCannotDiscardStaysLiveOnAReadOnlyPrimary() throws Exception {
        try (var real = Services.pool(App.URL, 1);
                App app = new App(withoutAbort(real), false).start(App.Collector.class)) {
            app.db.execute(READ_ONLY_SESSION);
            app.tally().sendWithoutTransaction(app.message("A"));
            App.await("the refusal", () -> app.health().contains("Handling"));
            assertThat(app.health()).doesNotContain("cannot discard");
            assertThat(app.health("tallymqLiveness")).startsWith("UP");
        }
    }

    @Test
    void aPoolThatCannotDiscardAStandbyEndsLivenessUntilAWriteSucceeds() throws Exception {
        assumeTrue(App.ON_POSTGRES);
        try (var real = Services.pool(App.URL, 1);
                App app = new App(withoutAbort(real), false).start(App.Collector.class)) {
            // A function that precedes PostgreSQL's own makes this session look like one on a standby.
            app.db.execute("CREATE SCHEMA " + app.name);
            app.db.execute("CREATE FUNCTION " + app.name + ".pg_is_in_recovery() RETURNS bool LANGUAGE sql AS 'SELECT true'");
            app.db.execute("SET search_path = public, " + app.name + ", pg_catalog");
            app.db.execute(READ_ONLY_SESSION);
            app.tally().sendWithoutTransaction(app.message("A"));
            App.await("the end of liveness", () -> app.health("tallymqLiveness").startsWith("DOWN"));
            App.await("the cause", () -> app.health().contains("cannot discard"));

            real.getHikariPoolMXBean().softEvictConnections();
            assertThat(app.next().attempt()).isEqualTo(1);
            assertThat(app.health("tallymqLiveness")).startsWith("UP");
        }
    }

    @Test
    void theKeepalivesStayAndNothingWarnsIfOnlyTheTcpTimeoutIsRefused() throws Exception {
        assumeTrue(App.ON_POSTGRES);
        var settings = new LinkedBlockingQueue<String>();
        try (App app = new App().start();
                var pool = Services.pool(App.URL, 6);
                var logs = new Logs()) {
            app.db.execute("CREATE SCHEMA " + app.name);
            app.db.execute("""
                    CREATE FUNCTION %s.set_config(text, text, bool) RETURNS text LANGUAGE plpgsql AS $$BEGIN
                      IF $1 = 'tcp_user_timeout' THEN RAISE 'permission denied to set tcp_user_timeout'; END IF;
                      RETURN pg_catalog.set_config($1, $2, $3);
                    END$$""".formatted(app.name));
            pool.setConnectionInitSql("SET search_path = public, " + app.name + ", pg_catalog");
            try (TallyClient client = clientOf(app, pool)) {
                client.listen(Subscription.to(app.name), (connection, delivery) -> {
                    var db = new JdbcTemplate(new SingleConnectionDataSource(connection, true));
                    settings.add(db.queryForObject("SHOW tcp_keepalives_idle", String.class));
                });
                app.send(app.message("A"));
                assertThat(App.take(settings)).isEqualTo("15");
            }
            assertThat(logs.has("without a TCP timeout")).isTrue();
            assertThat(logs.has("refuses TCP keepalive")).isFalse();
        }
    }

    @Test
    void aHandlersOwnReadOnlyTransactionUsesAnAttempt() throws Exception {
        try (App app = new App().start();
                TallyClient client = clientOf(app, app.db.getDataSource())) {
            client.listen(Subscription.to(app.name), (connection, delivery) -> {
                attempts.add(delivery.attempt());
                if (delivery.attempt() == 1) {
                    try (Connection own = DriverManager.getConnection(App.URL)) {
                        execute(own, READ_ONLY_SESSION);
                        execute(own, "DELETE FROM tallymq_txn WHERE 1 = 0");
                    }
                }
            });
            app.send(app.message("A"));
            assertThat(App.take(attempts)).isEqualTo(1);
            assertThat(App.take(attempts)).isEqualTo(2);
        }
    }

    @Test
    void aServerThatTurnsReadOnlyUnderAHandlerUsesNoAttempt() throws Exception {
        assumeFalse(App.ON_POSTGRES);
        try (App app = new App().start();
                var pool = new FaultsTest.Pool()) {
            app.db.execute("CREATE USER " + app.name);
            app.db.execute("GRANT SELECT, INSERT, UPDATE, DELETE ON bank.* TO " + app.name);
            pool.real.setJdbcUrl(App.URL.replace("root", app.name));
            try (TallyClient client = clientOf(app, pool)) {
                client.listen(Subscription.to(app.name), (connection, delivery) -> {
                    attempts.add(delivery.attempt());
                    if (attempts.size() == 1) {
                        demoteUntilNextLoan(app, pool);
                        execute(connection, "DELETE FROM tallymq_txn WHERE 1 = 0");
                    }
                });
                app.tally().sendWithoutTransaction(app.message("A"));
                App.await("the second call", () -> attempts.size() == 2);
                assertThat(attempts).containsExactly(1, 1);
            } finally {
                app.db.execute("SET GLOBAL read_only = OFF");
            }
        }
    }

    /** Such a role may not call pg_terminate_backend. The first attempt holds the key's lock. */
    @Test
    void aTimeLimitFreesTheLocksUnderSetRole() throws Exception {
        assumeTrue(App.ON_POSTGRES);
        try (App app = new App().start();
                var pool = Services.pool(App.URL, 3)) {
            app.db.execute("CREATE ROLE " + app.name);
            app.db.execute("GRANT ALL ON ALL TABLES IN SCHEMA public TO " + app.name);
            pool.setConnectionInitSql("SET ROLE " + app.name);
            try (TallyClient client = clientOf(app, pool)) {
                client.listen(Subscription.to(app.name).timeout(Duration.ofSeconds(1)), (connection, delivery) -> {
                    if (delivery.attempt() == 1) {
                        execute(connection, "SELECT pg_sleep(600)");
                    }
                    attempts.add(delivery.attempt());
                });
                app.send(app.message("A"));
                assertThat(App.take(attempts)).isGreaterThan(1);
            }
        }
    }

    @Test
    void aListenerDoesNotStartIfAPolicyMayHideTheHorizons() {
        assumeTrue(App.ON_POSTGRES);
        try (App app = new App().start();
                var pool = Services.pool(App.URL, 2)) {
            app.db.execute("CREATE ROLE " + app.name);
            app.db.execute("GRANT ALL ON ALL TABLES IN SCHEMA public TO " + app.name);
            pool.setConnectionInitSql("SET ROLE " + app.name);
            app.db.execute("ALTER TABLE tallymq_pruned ENABLE ROW LEVEL SECURITY");
            try (TallyClient client = clientOf(app, pool)) {
                assertThatThrownBy(() -> client.listen(Subscription.to(app.name), (connection, delivery) -> {}))
                        .hasMessageContaining("BYPASSRLS");
            } finally {
                app.db.execute("ALTER TABLE tallymq_pruned DISABLE ROW LEVEL SECURITY");
            }
        }
    }

    /** So the handler's thread finds a writable server when it looks for the inbox row, as after a quick failover. */
    private static void demoteUntilNextLoan(App app, FaultsTest.Pool pool) {
        Thread handler = Thread.currentThread();
        app.db.execute("SET GLOBAL read_only = ON");
        pool.hook = connection -> {
            if (Thread.currentThread() == handler) {
                app.db.execute("SET GLOBAL read_only = OFF");
            }
        };
    }

    private static DataSource withoutAbort(DataSource real) {
        return new DelegatingDataSource(real) {
            @Override
            public Connection getConnection() throws SQLException {
                var proxies = new ProxyFactory(Connection.class, (MethodInterceptor) call -> {
                    if (call.getMethod().getName().equals("abort")) {
                        throw new SQLFeatureNotSupportedException();
                    }
                    return call.proceed();
                });
                proxies.setTarget(real.getConnection());
                return (Connection) proxies.getProxy();
            }
        };
    }

    private static TallyClient clientOf(App app, DataSource pool) {
        return TallyClient.builder(app.name, pool).nodes(App.NODES).timeout(Duration.ofMinutes(1)).build();
    }

    private static void execute(Connection connection, String sql) throws SQLException {
        try (var statement = connection.createStatement()) {
            statement.execute(sql);
        }
    }
}
