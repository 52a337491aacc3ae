package tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import com.alibaba.druid.filter.Filter;
import com.alibaba.druid.filter.FilterAdapter;
import com.alibaba.druid.filter.FilterChain;
import com.alibaba.druid.pool.DruidDataSource;
import com.alibaba.druid.proxy.jdbc.StatementProxy;
import com.alibaba.druid.wall.WallConfig;
import com.alibaba.druid.wall.WallFilter;
import com.alibaba.druid.wall.spi.MySqlWallProvider;
import com.alibaba.druid.wall.spi.PGWallProvider;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import javax.sql.DataSource;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.beans.BeanWrapperImpl;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.test.util.ReflectionTestUtils;
import org.springframework.transaction.annotation.Transactional;
import programs.Services;
import tallymq.Delivery;
import tallymq.RejectException;
import tallymq.Subscription;
import tallymq.TallyClient;
import tallymq.internal.tables.Pool;
import tallymq.spring.TallyListener;

/** The pools that the guide names. */
@Tag("soak")
class PoolsTest {
    @ParameterizedTest
    @CsvSource({
        "com.zaxxer.hikari.HikariDataSource, jdbcUrl, maximumPoolSize",
        "org.apache.tomcat.jdbc.pool.DataSource, url, maxActive",
        "org.apache.commons.dbcp2.BasicDataSource, url, maxTotal",
        "com.alibaba.druid.pool.DruidDataSource, url, maxActive"
    })
    void aPoolCarriesMessagesAndItsSizeIsFound(Class<DataSource> type, String url, String size) throws Exception {
        DataSource pool = type.getConstructor().newInstance();
        String driver = DriverManager.getDriver(App.URL).getClass().getName();
        new BeanWrapperImpl(pool).setPropertyValues(Map.of(url, App.URL, size, 3, "driverClassName", driver));
        if (pool instanceof org.apache.tomcat.jdbc.pool.DataSource tomcat) {
            tomcat.setTestOnBorrow(true); // As Spring Boot does.
        }
        try (App app = new App(pool, false).start(App.Collector.class)) {
            app.send(app.message("A"));
            assertThat(app.drain()).isEqualTo("A");
            assertThat(new Pool(pool).size()).isEqualTo(3);
            assertThat(new Pool(new LazyConnectionDataSourceProxy(pool)).size())
                    .as("behind a proxy")
                    .isEqualTo(3);
            assertThatAHungHandlerLosesItsTransaction(app, pool);
        } finally {
            ReflectionTestUtils.invokeMethod(pool, "close");
        }
    }

    static class Hanging extends ListenerTest.Recording {
        final CompletableFuture<Boolean> woken = new CompletableFuture<>();

        @TallyListener(topic = "${topic}", group = "hanging", timeout = "500ms")
        void receive(Delivery delivery) {
            db.update("INSERT INTO " + delivery.topic() + " VALUES (?)", delivery.attempt());
            if (delivery.attempt() == 1) {
                // The first message ignores its interrupt, and the second returns as if it had succeeded.
                catchThrowable(delivery.body()[0] == 'A' ? woken::join : woken::get);
            }
        }
    }

    private static void assertThatAHungHandlerLosesItsTransaction(App app, DataSource pool) throws Exception {
        var db = new JdbcTemplate(new DriverManagerDataSource(App.URL));
        db.execute("CREATE TABLE " + app.name + " (attempt INT)");
        try (App hung = new App(pool, false, "topic=" + app.name, "tallymq.listener.min-backoff=10ms")) {
            hung.start(ListenerTest.Calls.class, Hanging.class);
            String query = "SELECT attempt FROM " + app.name;
            App.await("both messages", () -> db.queryForList(query).size() >= 2);
            hung.context.getBean(Hanging.class).woken.complete(true);
            assertThat(db.queryForList(query, Integer.class)).hasSize(2).doesNotContain(1);
        }
    }

    /** Tomcat's pool leaves a connection's statements open, and they would run in auto-commit mode. */
    @Test
    void aStatementCannotWriteAfterItsAttempt() throws Exception {
        var pool = new org.apache.tomcat.jdbc.pool.DataSource();
        pool.setUrl(App.URL);
        pool.setDriverClassName(DriverManager.getDriver(App.URL).getClass().getName());
        pool.setInitialSize(1);
        var statements = new LinkedBlockingQueue<Statement>();
        try (var logs = new Logs();
                App app = new App().start();
                TallyClient client = TallyClient.builder(app.name, pool).nodes(App.NODES).build()) {
            app.db.execute("CREATE TABLE " + app.name + " (n INT)");
            client.listen(Subscription.to(app.name), (connection, delivery) -> {
                statements.add(connection.createStatement());
                throw new RejectException("too slow");
            });
            app.send(app.message("A"));
            App.await("the attempt's end", () -> logs.has("has rejected", app.name));
            assertThatThrownBy(() -> App.take(statements).execute("INSERT INTO " + app.name + " VALUES (1)"))
                    .hasMessageContaining("attempt has ended");
        } finally {
            pool.close();
        }
    }

    static class Failing extends ListenerTest.Recording {
        @Transactional(timeout = 600)
        @TallyListener(topic = "${topic}")
        public void receive(Delivery delivery) {
            if (delivery.attempt() == 1) {
                db.execute("SELECT * FROM missing");
            }
            calls.seen.add(delivery.key());
        }
    }

    @Test
    void druidsFiltersNeedOneRelaxation() throws Exception {
        new App().start().close(); // Druid cannot parse the tables' definitions for PostgreSQL.
        try (DruidDataSource strict = druid(new WallFilter())) {
            assertThatThrownBy(() -> new App(strict, false).start(App.Collector.class))
                    .hasStackTraceContaining("none-base-statement-allow");
        }
        WallFilter wall = relaxedWall();
        try (var logs = new Logs("com.alibaba.druid.filter");
                DruidDataSource pool = druid(wall);
                App app = new App(pool, false, "tallymq.keep-inbox=1m", "tallymq.listener.min-backoff=10ms")
                        .start(ListenerTest.Calls.class, Failing.class)) {
            app.send(app.message("A"));
            assertThat(App.take(app.context.getBean(ListenerTest.Calls.class).seen)).isEqualTo("k");
            String pruned = "SELECT 1 FROM tallymq_pruner WHERE topic = ? AND finished_ms > 0";
            App.await("the pruner", () -> !app.db.queryForList(pruned, app.name).isEmpty());
            assertThat(wall.getProvider().getViolationCount()).isZero();
            assertThat(logs.errors()).isEmpty();
        }
    }

    @Test
    void aFilterThatAWrapperHidesStillGetsSeparateStatements() throws Exception {
        new App().start().close();
        try (DruidDataSource pool = druid(relaxedWall())) {
            var wrapper = new DelegatingDataSource(pool) {
                @Override
                public boolean isWrapperFor(Class<?> type) {
                    return false;
                }
            };
            try (App app = new App(wrapper, false).start(App.Collector.class)) {
                app.send(app.message("A"));
                assertThat(app.drain()).isEqualTo("A");
            }
        }
    }

    /** The count of a hidden result would make each new message look like a duplicate. */
    @Test
    void aWrapperThatShowsOnlyTheFirstResultGetsSeparateStatements() throws Exception {
        assumeTrue(App.ON_POSTGRES);
        DataSource wrapper = withoutMoreResults(DataSource.class, new DriverManagerDataSource(App.URL));
        try (App app = new App(wrapper, false).start(App.Collector.class)) {
            app.send(app.message("A"));
            assertThat(app.drain()).isEqualTo("A");
        }
    }

    private static <T> T withoutMoreResults(Class<T> type, Object target) {
        InvocationHandler handler = (proxy, method, arguments) -> {
            try {
                return switch (method.getName()) {
                    case "getMoreResults" -> false;
                    case "equals" -> proxy == arguments[0];
                    case "getConnection", "prepareStatement" ->
                        withoutMoreResults(method.getReturnType(), method.invoke(target, arguments));
                    default -> method.invoke(target, arguments);
                };
            } catch (InvocationTargetException error) {
                throw error.getCause();
            }
        };
        return type.cast(Proxy.newProxyInstance(PoolsTest.class.getClassLoader(), new Class<?>[] {type}, handler));
    }

    /** The driver's options decide how it splits, prepares and wraps joined statements. */
    @ParameterizedTest
    @ValueSource(strings = {
        "preferQueryMode=simple",
        "autosave=always&cleanupSavepoints=true&prepareThreshold=1&defaultRowFetchSize=1"
    })
    void joinedStatementsWorkWithTheDriversOptions(String options) throws Exception {
        assumeTrue(App.ON_POSTGRES);
        try (App app = new App(Services.pool(App.URL + "&" + options, 3), false).start(App.Collector.class)) {
            app.send(app.message("A"));
            app.send(app.message("B"));
            app.send(app.message("C"));
            assertThat(app.drain()).isEqualTo("ABC");
        }
    }

    /** At that level, the library reads a queue's watermark inside a savepoint. */
    @Test
    void autosaveWorksAtSerializable() throws Exception {
        joinedStatementsWorkWithTheDriversOptions(
                "autosave=always&cleanupSavepoints=true&options=-c%20default_transaction_isolation=serializable");
    }

    @Test
    void onlyListenersNeedTheirSavepointToStart() throws Exception {
        var filter = new FilterAdapter() {
            @Override
            public boolean statement_execute(FilterChain chain, StatementProxy statement, String sql)
                    throws SQLException {
                return chain.statement_execute(statement, allowed(sql));
            }

            @Override
            public void statement_addBatch(FilterChain chain, StatementProxy statement, String sql)
                    throws SQLException {
                chain.statement_addBatch(statement, allowed(sql));
            }

            private static String allowed(String sql) throws SQLException {
                if (sql.equals("SAVEPOINT tallymq_open")) {
                    throw new SQLException("no savepoints here");
                }
                return sql;
            }
        };
        try (App receiving = new App().start(App.Collector.class);
                DruidDataSource pool = druid(filter);
                App sending = new App(pool, false).start();
                DruidDataSource another = druid(filter)) {
            sending.send(receiving.message("A"));
            assertThat(receiving.drain()).isEqualTo("A");
            assertThatThrownBy(() -> new App(another, false).start(App.Collector.class))
                    .hasStackTraceContaining("no savepoints here");
        }
    }

    private static WallFilter relaxedWall() {
        var config = new WallConfig(App.ON_POSTGRES ? PGWallProvider.DEFAULT_CONFIG_DIR : MySqlWallProvider.DEFAULT_CONFIG_DIR);
        config.setNoneBaseStatementAllow(true);
        var wall = new WallFilter();
        wall.setConfig(config);
        return wall;
    }

    private static DruidDataSource druid(Filter filter) throws SQLException {
        var pool = new DruidDataSource();
        pool.setUrl(App.URL);
        pool.setFilters("mergeStat");
        pool.setProxyFilters(List.of(filter));
        return pool;
    }
}
