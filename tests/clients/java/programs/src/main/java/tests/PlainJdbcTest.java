package tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;
import static org.junit.jupiter.api.Assumptions.assumeFalse;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.FutureTask;
import java.util.concurrent.LinkedBlockingQueue;
import org.assertj.core.api.ThrowableAssert.ThrowingCallable;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import tallymq.Subscription;
import tallymq.TallyClient;
import tallymq.TallyException;

/** What the client on plain JDBC refuses, and the right programs that resemble that. */
class PlainJdbcTest {
    private App app;
    private TallyClient client;

    @BeforeEach
    void start() {
        app = new App().start(App.Collector.class);
        app.db.execute("CREATE TABLE " + app.name + " (label VARCHAR(10))");
        client = builder().build();
    }

    @AfterEach
    void close() {
        client.close();
        app.close();
    }

    /** A letter is a row and its message. */
    @ParameterizedTest
    @CsvSource({
        "A save B fail undo C, AC",
        "save fail undo save fail undo A, A",
        "A fail B, ''",
        "A fail save undo, ''",
        "A fail save fail undo, ''",
        "A save fail release, ''",
        "A save fail undo fail, ''",
        "A save error fail undo B, AB",
    })
    void onlyARollbackToAnEarlierSavepointUndoesAFailedPublish(String steps, String survivors) throws Exception {
        Throwable refusal = catchThrowable(() -> client.transact(connection -> {
            for (String step : steps.split(" ")) {
                run(connection, step);
            }
        }));
        if (survivors.isEmpty()) {
            assertThat(refusal).isInstanceOf(TallyException.class).hasMessageContaining("a publish in it has failed");
        } else {
            assertThat(refusal).isNull();
        }
        assertThat(String.join("", rows())).isEqualTo(survivors);
        assertThat(app.drain()).isEqualTo(survivors);
    }

    @AnyPlatform
    @Test
    void aHandlerBeginsNoSecondTransactionWithAnyClient() throws Exception {
        var refusals = new LinkedBlockingQueue<Throwable>();
        Subscription once = Subscription.to(app.name).group(app.name).retries(1, Duration.ZERO, Duration.ZERO);
        try (TallyClient other = builder().build()) {
            client.listen(once, (connection, delivery) -> {
                insert(connection, "H");
                for (TallyClient each : List.of(client, other)) {
                    refusals.add(catchThrowable(() -> each.transact(second -> insert(second, "A"))));
                }
            });
            app.send(app.message("go"));
            assertThat(App.take(refusals)).hasMessageContaining("second transaction");
            assertThat(App.take(refusals)).hasMessageContaining("second transaction");
            App.await("the outcome", () -> !app.deadLetterReasons().isEmpty() || !rows().isEmpty());
        }
        assertThat(rows()).isEmpty();
    }

    @AnyPlatform
    @ParameterizedTest
    @CsvSource({"true, no transaction of this client", "false, has a transaction already"})
    void aCaughtRefusalIsLoggedAndRulesOutTheCommit(boolean isPublish, String refusal) {
        try (var logs = new Logs();
                TallyClient other = builder().build()) {
            ThrowingCallable mistake = isPublish
                    ? () -> other.publish(app.message("A"))
                    : () -> client.transact(inner -> run(inner, "A"));
            Throwable error = catchThrowable(() -> client.transact(connection -> {
                insert(connection, "A");
                catchThrowable(mistake);
            }));
            assertThat(rows()).isEmpty();
            assertThat(error).hasMessageContaining(refusal);
            assertThat(logs.errors()).singleElement().asString().contains(refusal);
        }
    }

    @AnyPlatform
    @Test
    void eachClientPublishesInItsOwnTransactionIfTheyAreNested() throws Exception {
        try (TallyClient other = builder().build()) {
            client.transact(outer -> {
                catchThrowable(() -> other.transact(inner -> {
                    other.publish(app.message("X"));
                    run(outer, "A");
                    throw new IllegalStateException("the application failed");
                }));
                run(outer, "B");
            });
        }
        assertThat(app.drain()).isEqualTo("AB");
    }

    @AnyPlatform
    @Test
    void aHandlersCommitAndItsLateWriteAreLoggedThoughNoCallerSeesThem() throws Exception {
        var kept = new LinkedBlockingQueue<Connection>();
        try (var logs = new Logs()) {
            client.listen(Subscription.to(app.name).group(app.name), (connection, delivery) -> {
                insert(connection, "A");
                catchThrowable(connection::commit);
                kept.add(connection);
            });
            app.send(app.message("go"));
            App.await("the row", () -> !rows().isEmpty());
            Connection connection = App.take(kept);
            new FutureTask<>(() -> App.unchecked(() -> insert(connection, "B")), null).run();
            assertThat(logs.errors())
                    .satisfiesExactly(
                            first -> assertThat(first).contains("cannot commit"),
                            second -> assertThat(second).contains("attempt has ended"));
        }
    }

    @AnyPlatform
    @Test
    void aHandlerWithoutATransactionMayBeginOne() throws Exception {
        client.listenWithoutTransaction(
                Subscription.to(app.name), delivery -> client.transact(connection -> insert(connection, "A")));
        app.send(app.message("go"));
        App.await("the row", () -> rows().contains("A"));
    }

    @ParameterizedTest
    @CsvSource(delimiter = '|', textBlock = """
            tallymq_txn     | txn_id                      | created_ms
            tallymq_turn    | consumer_group, topic, turn | changed_ms
            tallymq_barrier | step_id                     | state
            """)
    void aTableWithAnotherKeyStopsTheStartOnMySql(String table, String key, String added) {
        assumeFalse(App.ON_POSTGRES);
        String change = "ALTER TABLE " + table + " DROP PRIMARY KEY, ADD PRIMARY KEY (%s)";
        app.db.execute(change.formatted(key + ", " + added));
        try {
            assertThatThrownBy(this::startParticipant).hasMessageContaining("The primary key of " + table);
        } finally {
            app.db.execute(change.formatted(key));
        }
        startParticipant();
    }

    @Test
    void noFenceIsWrittenBesideAMarkerOnPostgres() throws Exception {
        assumeTrue(App.ON_POSTGRES);
        String change = "ALTER TABLE tallymq_txn DROP CONSTRAINT tallymq_txn_pkey, ADD PRIMARY KEY (%s)";
        app.db.execute(change.formatted("txn_id, created_ms"));
        try (var logs = new Logs()) {
            catchThrowable(() -> client.transact(connection -> {
                run(connection, "A");
                throw new IllegalStateException("the application failed");
            }));
            App.await("the refusal of the fence", () -> logs.has("lacks its primary key"));
        } finally {
            app.db.execute(change.formatted("txn_id"));
        }
        assertThat(client.flush(Duration.ofMinutes(1))).isTrue();
        assertThat(app.drain()).isEmpty();
    }

    private void startParticipant() {
        try (TallyClient other = builder().build()) {
            other.listen(Subscription.to(app.name).group("step").sagaParticipant(true), (connection, delivery) -> {});
        }
    }

    private TallyClient.Builder builder() {
        return TallyClient.builder(app.name, app.db.getDataSource()).nodes(App.NODES);
    }

    private void run(Connection connection, String step) throws SQLException {
        switch (step) {
            case "save" -> execute(connection, "SAVEPOINT s");
            case "undo" -> execute(connection, "ROLLBACK TO SAVEPOINT s");
            case "release" -> execute(connection, "RELEASE SAVEPOINT s");
            case "error" -> assertThatThrownBy(() -> execute(connection, "no SQL")).isInstanceOf(SQLException.class);
            case "fail" -> assertThatThrownBy(() -> client.publish("missing", "k", "X"))
                    .isInstanceOf(TallyException.class);
            default -> {
                insert(connection, step);
                client.publish(app.message(step));
            }
        }
    }

    private void insert(Connection connection, String label) throws SQLException {
        execute(connection, "INSERT INTO " + app.name + " VALUES ('" + label + "')");
    }

    private List<String> rows() {
        return app.db.queryForList("SELECT label FROM " + app.name + " ORDER BY label", String.class);
    }

    private static void execute(Connection connection, String sql) throws SQLException {
        try (var statement = connection.createStatement()) {
            statement.execute(sql);
        }
    }
}
