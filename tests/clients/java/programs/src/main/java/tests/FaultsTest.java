package tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import com.zaxxer.hikari.HikariDataSource;
import jakarta.persistence.EntityManager;
import jakarta.persistence.PersistenceContext;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.dao.ConcurrencyFailureException;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import programs.Note;
import programs.Services;
import tallymq.Delivery;
import tallymq.Subscription;
import tallymq.TallyClient;
import tallymq.spring.TallyListener;

/** Conflicts, unusual pools, outages and shutdowns. By default no check comes, so the sender must decide. */
class FaultsTest {
    @AutoClose
    private final Pool pool = new Pool();

    private final BlockingQueue<Object> seen = new LinkedBlockingQueue<>();

    /** A real pool that runs a hook on each connection that it lends. */
    static class Pool extends DelegatingDataSource implements AutoCloseable {
        final HikariDataSource real = Services.pool(App.URL, 6);
        volatile TallyClient.Work<SQLException> hook = connection -> {};

        Pool() {
            setTargetDataSource(real);
        }

        @Override
        public Connection getConnection() throws SQLException {
            Connection connection = real.getConnection();
            try {
                hook.run(connection);
                return connection;
            } catch (SQLException error) {
                connection.close();
                throw error;
            }
        }

        void goDown() {
            hook = connection -> {
                throw new SQLException("the database is down", "08001");
            };
        }

        void recover() {
            hook = connection -> {};
        }

        @Override
        public void close() {
            real.close();
        }
    }

    @AnyPlatform
    @Test
    void unreadableMarkersAreReportedAndReadLater() throws Exception {
        try (App app = new App(pool, false).start(App.Collector.class)) {
            app.transactions().executeWithoutResult(status -> {
                app.tally().publish(app.message("A"));
                pool.goDown();
            });
            App.await("bad health", () -> app.health().contains("Reading markers"));
            pool.recover();
            assertThat(app.drain()).isEqualTo("A");
            assertThat(app.health()).doesNotContain("Reading markers");
        }
    }

    /** The sender's own decision hangs, so a check comes. The rest of the database works. */
    @AnyPlatform
    @Test
    void failingChecksAloneTurnTheIndicatorDown() throws Exception {
        var recovered = new CompletableFuture<Boolean>();
        try (App app = new App(pool, false, "tallymq.check-after=1s").start(App.Collector.class)) {
            pool.hook = connection -> {
                String thread = Thread.currentThread().getName();
                if (thread.startsWith("tallymq-decisions")) {
                    recovered.join();
                } else if (thread.startsWith("tallymq-answers")) {
                    throw new SQLException("permission denied", "42501");
                }
            };
            app.send(app.message("A"));
            App.await("the problem", () -> app.health().contains("permission denied"));
            assertThat(app.health()).startsWith("DOWN");

            pool.recover();
            assertThat(app.next().key()).isEqualTo("k");
            App.await("good health", () -> app.health().startsWith("UP"));
            recovered.complete(true);
        }
    }

    @AnyPlatform
    @Test
    void anInterruptedThreadsCloseSendsTheLastDecisions() throws Exception {
        try (App app = new App().start(App.Collector.class)) {
            try (TallyClient client = builder(app).build()) {
                client.transact(connection -> client.publish(app.message("A")));
                Thread.currentThread().interrupt();
            }
            assertThat(Thread.interrupted()).isTrue();
            assertThat(app.drain()).isEqualTo("A");
        }
    }

    @AnyPlatform
    @Test
    void everyCloseWaitsForDecisionsUntilTheShutdownTimeout() throws Exception {
        try (App app = new App().start(App.Collector.class);
                TallyClient client =
                        builder(app).shutdownTimeout(Duration.ofMinutes(2)).build()) {
            client.transact(connection -> {
                client.publish(app.message("A"));
                pool.goDown();
            });
            var closed = new CompletableFuture<Boolean>();
            Runnable close = () -> {
                client.close();
                closed.complete(true);
            };
            new Thread(close).start();
            new Thread(close).start();
            assertThat(closed).failsWithin(Duration.ofSeconds(6));
            pool.recover();
            assertThat(app.drain()).isEqualTo("A");
        }
    }

    @AnyPlatform
    @Test
    void aConflictIsNotRetriedAfterTheClose() throws Exception {
        var closed = new CompletableFuture<Boolean>();
        try (App app = new App().start()) {
            Thread worker;
            try (TallyClient client =
                    builder(app).shutdownTimeout(Duration.ZERO).build()) {
                client.listen(Subscription.to(app.name), (connection, delivery) -> {
                    Thread own = Thread.currentThread();
                    pool.hook = next -> {
                        if (Thread.currentThread() == own) {
                            pool.recover();
                            seen.add(own);
                            closed.join();
                        }
                    };
                    throw new SQLException("could not serialize", "40001");
                });
                app.send(app.message("A"));
                worker = (Thread) App.take(seen);
            }
            closed.complete(true);
            App.await("the worker's end", () -> !worker.isAlive());
            assertThat(seen).isEmpty();
        }
    }

    @Test
    void aPoolMayLendAConnectionInsideItsTestQuerysTransaction() throws Exception {
        pool.real.setAutoCommit(false);
        pool.real.setTransactionIsolation("TRANSACTION_REPEATABLE_READ");
        pool.hook = connection -> execute(connection, "SELECT 1 FROM tallymq_txn");
        try (App app = new App().start(App.Collector.class);
                TallyClient client = builder(app).build()) {
            client.transact(connection -> client.publish(app.message("A")));
            assertThat(app.drain()).isEqualTo("A");
        }
    }

    @Test
    void aSerializableInsertTakesNoPredicateLockAndObeysTheWatermark() throws Exception {
        assumeTrue(App.ON_POSTGRES);
        pool.real.setTransactionIsolation("TRANSACTION_SERIALIZABLE");
        String locks = "SELECT COUNT(*) FROM pg_locks WHERE mode = 'SIReadLock' AND relation::regclass::text ~ '_turn'";
        try (App app = new App().start();
                TallyClient client = builder(app).build()) {
            app.db.update(
                    "INSERT INTO tallymq_turn SELECT ?, ?, 'queue ' || n, n, 1e18, 0 FROM generate_series(0, 3) AS n",
                    app.name,
                    app.name);
            client.listen(Subscription.to(app.name), (connection, delivery) -> {
                seen.add(delivery.attempt());
                seen.add(app.db.queryForObject(locks, Integer.class));
            });
            app.send(app.message("A"));
            String rows = "SELECT 1 FROM tallymq_turn WHERE topic = ?";
            App.await(
                    "the first attempt",
                    () -> app.db.queryForList(rows, app.name).size() > 4);
            app.db.update("DELETE FROM tallymq_turn WHERE topic = ?", app.name);
            assertThat(App.take(seen)).as("the attempt").isNotEqualTo(1);
            assertThat(App.take(seen)).as("the predicate locks").isEqualTo(0);
        }
    }

    /** The upsert and the read of the watermark share a round trip, but must not share a snapshot. */
    @ParameterizedTest
    @ValueSource(strings = {"TRANSACTION_READ_COMMITTED", "TRANSACTION_REPEATABLE_READ"})
    void anInsertThatWaitsForTheCleanupObeysTheNewWatermark(String isolation) throws Exception {
        assumeTrue(App.ON_POSTGRES);
        pool.real.setTransactionIsolation(isolation);
        try (App app = new App().start();
                TallyClient client = builder(app).build();
                Connection cleanup = pool.getConnection()) {
            var subscription = Subscription.to(app.name).retries(1, Duration.ofMillis(10), Duration.ZERO);
            client.listen(subscription, (connection, delivery) -> seen.add(delivery.tag()));
            app.send(app.message("A").withTag("timely"));
            String own = " WHERE topic = '" + app.name + "'";
            App.await("the key's row", () -> app.db.update("UPDATE tallymq_turn SET token = 1e18" + own) == 1);
            cleanup.setAutoCommit(false);
            execute(cleanup, "INSERT INTO tallymq_turn SELECT consumer_group, topic, 'queue ' || queue, queue, token, 0 "
                    + "FROM tallymq_turn" + own);
            execute(cleanup, "DELETE FROM tallymq_turn" + own + " AND changed_ms > 0");
            app.send(app.message("A").withTag("stale"));
            App.await("the insert", () -> !app.db.queryForList("SELECT 1 FROM pg_locks WHERE NOT granted").isEmpty());
            cleanup.commit();
            App.await("the dead letter", () -> !app.deadLetterReasons().isEmpty());
            assertThat(seen).containsExactly("timely");
        }
    }

    @Test
    void aConflictInAPublishLooksLikeOneInTheApplicationsStatements() {
        assumeTrue(App.ON_POSTGRES);
        pool.real.setTransactionIsolation("TRANSACTION_SERIALIZABLE");
        try (App app = new App(pool, false).start();
                TallyClient client = builder(app).build()) {
            app.db.execute("CREATE TABLE " + app.name + " (n BIGINT)");
            Throwable plain = catchThrowable(() -> client.transact(connection -> {
                loseWriteSkew(connection, app.name);
                client.publish(app.message("A"));
            }));
            assertThat(plain).isInstanceOf(SQLException.class).hasMessageContaining("could not serialize");
            Throwable spring = catchThrowable(() -> app.transactions().executeWithoutResult(status -> {
                App.unchecked(() -> loseWriteSkew(DataSourceUtils.getConnection(pool), app.name));
                app.tally().publish(app.message("A"));
            }));
            assertThat(spring).isInstanceOf(ConcurrencyFailureException.class);
        }
    }

    @Test
    void aTimeoutEndsARunningStatementAndFreesItsKey() throws Exception {
        try (App app = new App().start();
                TallyClient client = builder(app).build()) {
            client.listen(Subscription.to(app.name).timeout(Duration.ofSeconds(1)), (connection, delivery) -> {
                if (delivery.attempt() == 1) {
                    execute(connection, App.ON_POSTGRES ? "SELECT pg_sleep(600)" : "SELECT SLEEP(600)");
                }
                seen.add(delivery.attempt());
            });
            app.send(app.message("A"));
            assertThat(App.take(seen)).isNotEqualTo(1);
        }
    }

    @AnyPlatform
    @Test
    void aHandlerWithoutATransactionTimesOutAndNeedsNoDatabase() throws Exception {
        try (App app = new App().start();
                TallyClient client = builder(app).build()) {
            pool.goDown();
            client.listenWithoutTransaction(Subscription.to(app.name).timeout(Duration.ofSeconds(1)), delivery -> {
                if (delivery.attempt() == 1) {
                    catchThrowable(new CountDownLatch(1)::await);
                } else {
                    seen.add(delivery.key());
                }
            });
            client.sendWithoutTransaction(app.message("A"));
            assertThat(App.take(seen)).isEqualTo("k");
        }
    }

    @AnyPlatform
    @Test
    void aStuckHandlerIsNamedInTheLog() throws Exception {
        try (var logs = new Logs();
                App app = new App().start();
                TallyClient client = builder(app).shutdownTimeout(Duration.ZERO).build()) {
            var subscription = Subscription.to(app.name).lease(Duration.ofSeconds(1));
            client.listen(subscription, (connection, delivery) -> new CountDownLatch(1).await());
            app.send(app.message("A"));
            App.await("the warning", () -> logs.has(app.name + " is slow or stuck"));
        }
    }

    @AnyPlatform
    @Test
    void aBadTokenIsNamedButNotShown() {
        try (App app = new App().start()) {
            assertThatThrownBy(() ->
                            builder(app).token(() -> "top\nsecret").build().close())
                    .hasMessageContaining("The token has a line break")
                    .hasMessageNotContaining("secret");
            assertThatThrownBy(builder(app).token(() -> null)::build).hasMessageContaining("supplier of the token");
        }
    }

    @AnyPlatform
    @Test
    void anOutageOutsideTheHandlersTransactionUsesNoAttempt() throws Exception {
        var isDown = new AtomicBoolean(true);
        try (App app = new App().start();
                TallyClient client = builder(app).build();
                TallyClient other = builder(app)
                        .failFast(false)
                        .token(FaultsTest::missingToken)
                        .build()) {
            client.listen(Subscription.to(app.name), (connection, delivery) -> {
                if (isDown.getAndSet(false)) {
                    other.sendWithoutTransaction(app.message("B"));
                }
                seen.add(delivery.attempt());
            });
            app.send(app.message("A"));
            assertThat(App.take(seen)).isEqualTo(1);
        }
    }

    static class Swallowing extends ListenerTest.Recording {
        @PersistenceContext
        EntityManager entities;

        @TallyListener(topic = "${topic}")
        void receive(Delivery delivery) {
            var note = new Note();
            note.label = delivery.topic();
            if (delivery.attempt() == 1) {
                note.afterInsert = () -> catchThrowable(() -> db.execute("SELECT * FROM missing"));
            }
            entities.persist(note);
        }
    }

    @Test
    void anErrorThatAnEntityListenerCatchesLosesNoMessage() throws Exception {
        try (App app = new App(pool, true).start(ListenerTest.Calls.class, Swallowing.class)) {
            app.db.execute("CREATE TABLE IF NOT EXISTS note (label VARCHAR(10) PRIMARY KEY)");
            app.send(app.message("A"));
            String query = "SELECT 1 FROM note WHERE label = ?";
            App.await("the note", () -> !app.db.queryForList(query, app.name).isEmpty());
        }
    }

    @Test
    void aJpaListenerTakesOneConnectionForEachMessage() throws Exception {
        assumeTrue(App.ON_POSTGRES); // On MySQL, a worker also reads the horizons twice a second.
        try (App app = new App(pool, true).start(App.Collector.class)) {
            pool.hook = connection -> seen.add(Thread.currentThread().getName());
            app.send(app.message("A"));
            assertThat(app.drain()).isEqualTo("A");
            assertThat(seen).filteredOn(thread -> thread.toString().contains(app.name)).hasSize(2);
        }
    }

    /** Another thread writes after the rollback, and before the return to auto-commit, which would commit that. */
    static class Racing extends ListenerTest.Recording {
        @TallyListener(topic = "${topic}", maxAttempts = 1)
        void receive(String insert) throws TimeoutException {
            Connection connection = DataSourceUtils.getConnection(db.getDataSource());
            Runnable write = () -> calls.seen.add(String.valueOf(catchThrowable(() -> execute(connection, insert))));
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                @Override
                public void afterCompletion(int status) {
                    CompletableFuture.runAsync(write).join();
                }
            });
            throw new TimeoutException();
        }
    }

    @Test
    void anotherThreadCannotWriteOnceTheAttemptHasFailed() throws Exception {
        try (App app = new App().start(ListenerTest.Calls.class, Racing.class)) {
            app.db.execute("CREATE TABLE " + app.name + " (n INT)");
            app.send(app.message("INSERT INTO " + app.name + " VALUES (1)"));
            assertThat(App.take(app.context.getBean(ListenerTest.Calls.class).seen))
                    .asString()
                    .contains("attempt has ended");
        }
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void aConnectionThatCannotBeginGoesBackToThePool(boolean jpa) throws Exception {
        try (var logs = new Logs();
                App app = new App(pool, jpa).start(App.Collector.class)) {
            pool.hook = connection -> connection.unwrap(Connection.class).close();
            app.tally().sendWithoutTransaction(app.message("A"));
            App.await("the outage", () -> logs.has("Handling topic " + app.name));
            pool.recover();
            assertThat(app.next().attempt()).isEqualTo(1);
            App.await("a free pool", () -> pool.real.getHikariPoolMXBean().getActiveConnections() == 0);
        }
    }

    private TallyClient.Builder builder(App app) {
        return TallyClient.builder(app.name, pool)
                .nodes(App.NODES)
                .timeout(Duration.ofMinutes(1))
                .checkAfter(Duration.ofHours(1));
    }

    /** Dooms a serializable transaction, so that its next write fails. */
    private void loseWriteSkew(Connection loser, String table) throws SQLException {
        String skew = "INSERT INTO " + table + " SELECT COUNT(*) FROM " + table;
        execute(loser, skew);
        try (Connection winner = pool.getConnection()) {
            execute(winner, skew);
        }
    }

    private static String missingToken() {
        throw new NoClassDefFoundError("the vault's client");
    }

    private static void execute(Connection connection, String sql) throws SQLException {
        try (var statement = connection.createStatement()) {
            statement.execute(sql);
        }
    }
}
