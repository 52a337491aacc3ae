package tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import com.zaxxer.hikari.HikariDataSource;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.transaction.Synchronization;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import org.hibernate.Session;
import org.hibernate.Transaction;
import org.hibernate.jdbc.Work;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.orm.jpa.EntityManagerFactoryUtils;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.ConfigurableTransactionManager;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.TransactionTimedOutException;
import programs.Note;
import programs.Services;
import tallymq.Delivery;
import tallymq.RetryLaterException;
import tallymq.Subscription;
import tallymq.TallyClient;
import tallymq.spring.TallyListener;

/** A handler's first attempt interferes with the commit. The message takes effect once, or is a dead letter. */
class CommitTest {
    private final CompletableFuture<Boolean> isSettled = new CompletableFuture<>();
    private final AtomicBoolean hasRun = new AtomicBoolean();
    private volatile TallyClient.Work<Exception> firstAttempt;
    private volatile Thread failsLate;

    private App app;
    private TallyClient client;

    @AfterEach
    void close() {
        if (client != null) {
            client.close();
        }
        app.close();
    }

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
        assertDeadLetter(0, connection -> Situations.before(() -> {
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

    @Test
    void aCallbackInHibernatesCommitCatchesAnError() throws Exception {
        start("jpa");
        assertAppliedOnce(connection -> {
            write(connection);
            inHibernatesCommit(this::catchError);
        });
    }

    @Test
    void aCallbackInHibernatesCommitEndsTheTransaction() throws Exception {
        start("jpa");
        assertDeadLetter(0, connection -> inHibernatesCommit(() -> {
            app.db.execute("ROLLBACK");
            app.db.update("INSERT INTO note VALUES (?)", app.name);
        }));
    }

    /** Hibernate then rolls back in place of the commit, without an exception and without its callbacks. */
    @Test
    void theLastFlushMarksHibernatesTransactionRollbackOnly() throws Exception {
        start("jpa");
        Runnable mark = () -> hibernatesTransaction().setRollbackOnly();
        assertDeadLetter(0, connection -> Situations.before(() -> persist(app.name, mark)).run());
    }

    @ParameterizedTest
    @ValueSource(strings = {"jdbc", "jpa"})
    void aLaterExecutionListenerEndsTheTransaction(String kind) throws Exception {
        start(kind);
        addLateListener(() -> {
            app.db.execute("ROLLBACK");
            app.db.update("INSERT INTO note VALUES (?)", app.name);
        });
        assertDeadLetter(1, connection -> failsLate = Thread.currentThread());
    }

    @ParameterizedTest
    @ValueSource(strings = {"jdbc", "jpa"})
    void aLaterExecutionListenerCatchesAnError(String kind) throws Exception {
        start(kind);
        addLateListener(this::catchError);
        TallyClient.Work<Exception> work = connection -> {
            write(connection);
            failsLate = Thread.currentThread();
        };
        if (App.ON_POSTGRES) { // Its COMMIT rolls back without an error.
            assertDeadLetter(0, work);
        } else {
            assertAppliedOnce(work);
        }
    }

    @ParameterizedTest
    @CsvSource({"plain, false", "plain, true", "jdbc, false", "jpa, false"})
    void aHandlerRollsBackWritesAndCommits(String kind, boolean autoCommit) throws Exception {
        start(kind);
        assertAppliedOnce(connection -> {
            connection.rollback();
            connection.setAutoCommit(autoCommit);
            writeAndCommit(connection.unwrap(Connection.class));
        });
    }

    @Test
    void aHandlerTriesToCommitAndRollsBack() throws Exception {
        start("plain");
        assertAppliedOnce(connection -> {
            write(connection);
            write(connection);
            catchThrowable(connection::commit);
            catchThrowable(() -> connection.createStatement().getConnection().commit());
            connection.rollback();
        });
    }

    @ParameterizedTest
    @CsvSource({
        "plain, return", "plain, badSql", "plain, rollback", "jdbc, return", "jdbc, fatal",
        "jdbc, rollbackOnly", "jdbc, callback", "jdbc, timeout", "jpa, return", "jpa, badFlush"
    })
    void aCommitAfterAnUnseenRollbackIsNotRepeated(String kind, String ending) throws Exception {
        start(kind);
        assertDeadLetter(1, connection -> {
            if (kind.equals("jpa")) {
                doWork(Connection::rollback);
            } else {
                execute(connection, "ROLLBACK");
            }
            writeAndCommit(connection);
            end(connection, ending);
        });
    }

    @ParameterizedTest
    @CsvSource({"plain, badSql", "jdbc, rollbackOnly", "jdbc, callback", "jpa, badFlush"})
    void anOrdinaryFailureIsRetried(String kind, String ending) throws Exception {
        start(kind);
        assertAppliedOnce(connection -> {
            write(connection);
            end(connection, ending);
        });
    }

    @ParameterizedTest
    @CsvSource({"plain, false", "jdbc, true"})
    void aHandlerCatchesADeadlockWritesAndCommits(String kind, boolean rethrows) throws Exception {
        start(kind);
        assertAppliedOnce(connection -> {
            try {
                deadlock(connection);
            } catch (SQLException error) {
                catchThrowable(() -> writeAndCommit(connection));
                if (rethrows) {
                    throw error;
                }
            }
        });
    }

    @Test
    void aCommitAfterALockTimeoutIsNotRepeated() throws Exception {
        start("jdbc");
        assertDeadLetter(1, connection -> {
            try {
                timeOutOnLock(connection);
            } finally {
                execute(connection, "ROLLBACK");
                writeAndCommit(connection);
            }
        });
    }

    @Test
    void aCommitAfterARethrownDeadlockIsNotRepeatedInSilence() throws Exception {
        start("jpa");
        Work work = raw -> {
            try {
                deadlock(raw);
            } finally {
                raw.rollback();
                writeAndCommit(raw);
            }
        };
        try (var logs = new Logs()) {
            assertRows(App.ON_POSTGRES ? 1 : 2, connection -> doWork(work));
            assertThat(logs.has("after a deadlock")).isEqualTo(!App.ON_POSTGRES);
        }
    }

    @Test
    void aLockTimeoutIsRetried() throws Exception {
        start("jdbc");
        assertAppliedOnce(this::timeOutOnLock);
    }

    @Test
    void aCommitAfterADeadlockInHibernateIsNotRepeated() throws Exception {
        start("jpa");
        assertAppliedOnce(connection -> doWork(raw -> {
            catchThrowable(() -> deadlock(raw));
            writeAndCommit(raw);
        }));
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void aDeadlockInHibernateIsRetried(boolean hidesCause) throws Exception {
        start("jpa");
        assertAppliedOnce(connection -> {
            try {
                doWork(this::deadlock);
            } catch (RuntimeException error) {
                if (hidesCause) {
                    throw new RetryLaterException("busy", Duration.ZERO);
                }
                catchError();
                throw error;
            }
        });
    }

    @ParameterizedTest
    @ValueSource(strings = {"jdbc", "jpa"})
    void aTimeoutInBeforeCommitRollsBackAndLeaksNoConnection(String kind) throws Exception {
        start(kind);
        assertAppliedOnce(connection -> {
            write(connection);
            write(connection);
            end(connection, "timeout");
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
        if (kind.equals("plain")) {
            client = TallyClient.builder(app.name, app.db.getDataSource()).nodes(App.NODES).build();
            client.listen(Subscription.to(app.name).retries(0, Duration.ofMillis(10), Duration.ZERO), this::handle);
        }
    }

    private Transaction hibernatesTransaction() {
        var factory = app.context.getBean(EntityManagerFactory.class);
        return (Transaction) EntityManagerFactoryUtils.getTransactionalEntityManager(factory).getTransaction();
    }

    private void inHibernatesCommit(Runnable action) {
        hibernatesTransaction().registerSynchronization(new Synchronization() {
            @Override
            public void beforeCompletion() {
                action.run();
            }

            @Override
            public void afterCompletion(int status) {}
        });
    }

    private void addLateListener(Runnable action) {
        app.context.getBean(ConfigurableTransactionManager.class).addListener(new TransactionExecutionListener() {
            @Override
            public void beforeCommit(TransactionExecution execution) {
                if (failsLate == Thread.currentThread()) {
                    failsLate = null;
                    action.run();
                }
            }
        });
    }

    private void assertAppliedOnce(TallyClient.Work<Exception> work) throws Exception {
        assertRows(1, work);
    }

    private void assertDeadLetter(int rows, TallyClient.Work<Exception> work) throws Exception {
        assertRows(rows, work);
        assertThat(app.deadLetterReasons()).contains("without the inbox row");
    }

    private void assertRows(int rows, TallyClient.Work<Exception> work) throws Exception {
        firstAttempt = work;
        List.of("first", "last").forEach(tag -> app.send(app.message("A").withTag(tag)));
        isSettled.get(90, TimeUnit.SECONDS);
        assertThat(app.db.queryForList("SELECT 1 FROM note WHERE label = ?", app.name))
                .hasSize(rows);
    }

    private void handle(Connection connection, Delivery delivery) throws Exception {
        if (delivery.tag().equals("last")) {
            isSettled.complete(true);
        } else if (!hasRun.getAndSet(true)) {
            firstAttempt.run(connection);
        } else {
            write(connection);
        }
    }

    private void end(Connection connection, String ending) throws Exception {
        switch (ending) {
            case "badSql" -> execute(connection, "no SQL");
            case "badFlush" -> persist("too long for its column", () -> {});
            case "fatal" -> throw new StackOverflowError();
            case "rollback" -> connection.rollback();
            case "rollbackOnly" -> app.transactions().executeWithoutResult(TransactionStatus::setRollbackOnly);
            case "callback" -> Situations.before(() -> app.db.execute("no SQL")).run();
            case "timeout" -> Situations.before(CommitTest::timeOut).run();
            default -> {}
        }
    }

    /** Loses a real deadlock. MySQL spares the larger transaction, and PostgreSQL the one that checks later. */
    private void deadlock(Connection connection) throws SQLException {
        String insert = "INSERT INTO " + app.name + " VALUES ";
        try (Connection rival = DriverManager.getConnection(App.URL)) {
            execute(rival, "CREATE TABLE " + app.name + " (id INT PRIMARY KEY)");
            rival.setAutoCommit(false);
            if (App.ON_POSTGRES) {
                execute(rival, "SET deadlock_timeout = '1h'");
                execute(connection, "SET LOCAL deadlock_timeout = '10ms'");
            }
            for (int id = 1; id < 50; id++) {
                execute(rival, insert + "(" + id + ")");
            }
            execute(connection, insert + "(0)");
            var waiting = CompletableFuture.runAsync(() -> App.unchecked(() -> execute(rival, insert + "(0)")));
            if (App.ON_POSTGRES) {
                var other = new JdbcTemplate(new DriverManagerDataSource(App.URL));
                String blocked = "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted)";
                App.unchecked(() -> App.await("the rival", () -> other.queryForObject(blocked, Boolean.class)));
            }
            try {
                execute(connection, insert + "(1)");
            } finally {
                waiting.join();
            }
        }
    }

    private void timeOutOnLock(Connection connection) throws SQLException {
        String insert = "INSERT INTO " + app.name + " VALUES (1)";
        try (Connection rival = DriverManager.getConnection(App.URL)) {
            execute(rival, "CREATE TABLE " + app.name + " (id INT PRIMARY KEY)");
            rival.setAutoCommit(false);
            execute(rival, insert);
            execute(connection, App.ON_POSTGRES ? "SET LOCAL lock_timeout = 1" : "SET innodb_lock_wait_timeout = 1");
            execute(connection, insert);
        }
    }

    private void write(Connection connection) throws SQLException {
        execute(connection, "INSERT INTO note VALUES ('" + app.name + "')");
    }

    private void writeAndCommit(Connection connection) throws SQLException {
        write(connection);
        execute(connection, "COMMIT");
    }

    private static void execute(Connection connection, String sql) throws SQLException {
        try (var statement = connection.createStatement()) {
            statement.execute(sql);
        }
    }

    private void doWork(Work work) {
        entities().unwrap(Session.class).doWork(work);
    }

    private EntityManager entities() {
        return SharedEntityManagerCreator.createSharedEntityManager(app.context.getBean(EntityManagerFactory.class));
    }

    private void persist(String label, Runnable afterInsert) {
        var note = new Note();
        note.label = label;
        note.afterInsert = afterInsert;
        entities().persist(note);
    }

    private static void timeOut() {
        throw new TransactionTimedOutException("too late");
    }

    private void catchError() {
        catchThrowable(() -> app.db.execute("SELECT * FROM missing"));
    }
}
