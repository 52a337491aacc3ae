package tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import com.zaxxer.hikari.HikariDataSource;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.ConfigurableTransactionManager;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.TransactionTimedOutException;
import programs.Note;
import programs.Services;
import tallymq.Delivery;
import tallymq.Subscription;
import tallymq.TallyClient;
import tallymq.spring.TallyListener;

/** A handler's first attempt interferes with the commit. The message must still take effect once. */
class CommitTest {
    private final CompletableFuture<Boolean> isSettled = new CompletableFuture<>();
    private volatile TallyClient.Work<Exception> firstAttempt;
    private volatile Thread failsLate;

    @AutoClose
    private App app;

    class Receiving {
        @TallyListener(topic = "${topic}")
        void receive(Delivery delivery) throws Exception {
            handle(DataSourceUtils.getConnection(app.db.getDataSource()), delivery);
        }
    }

    /** A caught deadlock has the same effect on MySQL. */
    @Test
    void anEntityFromBeforeCommitRollsBack() throws Exception {
        start("jpa");
        assertAppliedOnce(connection -> Situations.before(() -> {
                    persist("other", () -> app.db.execute("ROLLBACK"));
                    persist(app.name, () -> {});
                })
                .run());
    }

    @Test
    void anEntityFromBeforeCommitCatchesAnError() throws Exception {
        start("jpa");
        assertAppliedOnce(connection ->
                Situations.before(() -> persist(app.name, this::catchError)).run());
    }

    @ParameterizedTest
    @ValueSource(strings = {"jdbc", "jpa"})
    void aLaterExecutionListenerCatchesAnError(String kind) throws Exception {
        start(kind);
        app.context.getBean(ConfigurableTransactionManager.class).addListener(new TransactionExecutionListener() {
            @Override
            public void beforeCommit(TransactionExecution execution) {
                if (failsLate == Thread.currentThread()) {
                    failsLate = null;
                    catchError();
                }
            }
        });
        assertAppliedOnce(connection -> {
            write(connection);
            failsLate = Thread.currentThread();
        });
    }

    @ParameterizedTest
    @CsvSource({"plain, false", "plain, true", "jdbc, false", "jpa, false"})
    void aHandlerRollsBackWritesAndCommits(String kind, boolean autoCommit) throws Exception {
        start(kind);
        try (var client = TallyClient.builder(app.name, app.db.getDataSource())
                .nodes(App.NODES)
                .build()) {
            if (kind.equals("plain")) {
                client.listen(Subscription.to(app.name), this::handle);
            }
            assertAppliedOnce(connection -> {
                connection.rollback();
                connection.setAutoCommit(autoCommit);
                write(connection);
                connection.commit();
            });
        }
    }

    @Test
    void aTimeoutInBeforeCommitLeaksNoConnection() throws Exception {
        start("jdbc");
        assertAppliedOnce(connection -> {
            write(connection);
            Situations.before(() -> {
                        throw new TransactionTimedOutException("too late");
                    })
                    .run();
        });
        var pool = (HikariDataSource) app.db.getDataSource();
        App.await("the connections to return", () -> pool.getHikariPoolMXBean().getActiveConnections() == 0);
    }

    private void start(String kind) {
        app = new App(Services.pool(App.URL, 4), kind.equals("jpa"), "tallymq.listener.min-backoff=10ms");
        if (!kind.equals("plain")) {
            app.context.registerBean(Receiving.class, Receiving::new);
        }
        app.db.execute("DROP TABLE IF EXISTS note");
        app.db.execute("CREATE TABLE note (label VARCHAR(10))");
        app.start();
    }

    private void assertAppliedOnce(TallyClient.Work<Exception> work) throws Exception {
        firstAttempt = work;
        List.of("first", "last").forEach(tag -> app.send(app.message("A").withTag(tag)));
        isSettled.get(90, TimeUnit.SECONDS);
        assertThat(app.db.queryForList("SELECT 1 FROM note WHERE label = ?", app.name))
                .hasSize(1);
    }

    private void handle(Connection connection, Delivery delivery) throws Exception {
        if (delivery.tag().equals("last")) {
            isSettled.complete(true);
        } else if (delivery.attempt() == 1) {
            firstAttempt.run(connection);
        } else {
            write(connection);
        }
    }

    private void write(Connection connection) throws SQLException {
        try (var statement = connection.createStatement()) {
            statement.execute("INSERT INTO note VALUES ('" + app.name + "')");
        }
    }

    private void persist(String label, Runnable afterInsert) {
        var note = new Note();
        note.label = label;
        note.afterInsert = afterInsert;
        EntityManager entities =
                SharedEntityManagerCreator.createSharedEntityManager(app.context.getBean(EntityManagerFactory.class));
        entities.persist(note);
    }

    private void catchError() {
        catchThrowable(() -> app.db.execute("SELECT * FROM missing"));
    }
}
