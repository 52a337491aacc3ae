package tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.io.IOException;
import java.sql.Connection;
import java.sql.DriverManager;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import programs.Note;
import tests.App.Work;

/** The hard cases of Spring's transactions. Each letter is a row and a message, which must survive together. */
final class Situations {
    private static final String LOCK = "UPDATE counter SET n = n + 1 WHERE id = ";

    private final App app;
    private final Scopes in;
    private final EntityManager entities;
    private final Runnable loseCommitReply;
    private final List<Situation> all = new ArrayList<>();

    record Situation(String name, String survivors, Work body) {}

    static class Scopes {
        @Transactional
        public void required(Work work) throws Exception {
            work.run();
        }

        @Transactional(propagation = Propagation.REQUIRES_NEW)
        public void fresh(Work work) throws Exception {
            work.run();
        }

        @Transactional(propagation = Propagation.NESTED)
        public void nested(Work work) throws Exception {
            work.run();
        }

        @Transactional(propagation = Propagation.NOT_SUPPORTED)
        public void none(Work work) throws Exception {
            work.run();
        }
    }

    Situations(App app, boolean jpa, Runnable loseCommitReply) {
        this.app = app;
        this.in = app.context.getBean(Scopes.class);
        this.entities = jpa
                ? SharedEntityManagerCreator.createSharedEntityManager(app.context.getBean(EntityManagerFactory.class))
                : null;
        this.loseCommitReply = loseCommitReply;
        endings();
        scopes(jpa);
        synchronizations(jpa);
        failures(jpa);
        if (jpa) {
            entityListeners();
        }
        if (!App.ON_POSTGRES) {
            deadlocks(jpa);
        }
    }

    List<Situation> all() {
        return all;
    }

    private void endings() {
        add("commit", "AB", both("A"), both("B"));
        add("unchecked exception", "", both("A"), fail());
        add("checked exception", "A", both("A"), () -> {
            throw new IOException();
        });
        add(
                "rollback-only",
                "",
                both("A"),
                () -> TransactionAspectSupport.currentTransactionStatus().setRollbackOnly());
        add("lost reply to COMMIT", "A", both("A"), loseCommitReply::run);
        add("timeout before the commit", "A", row("A"), publish("A"), this::expire);
    }

    private void scopes(boolean jpa) {
        add("caught failure of a participant", "", both("A"), caught(() -> in.required(fail())));
        add("new transaction commits", "B", both("A"), () -> in.fresh(both("B")), fail());
        add("new transaction fails", "A", both("A"), caught(() -> in.fresh(steps(both("B"), fail()))));
        add("nested transaction fails", "AC", both("A"), caught(() -> in.nested(steps(both("B"), fail()))), both("C"));
        // Hibernate refuses nested transactions.
        add("nested transaction commits", jpa ? "B" : "AB", caught(() -> in.nested(both("A"))), both("B"));
        add("JDBC savepoint", "B", () -> undone(steps(row("A"), publish("A"))), both("B"));
        add(
                "SQL savepoint",
                "B",
                sql("SAVEPOINT s"),
                row("A"),
                publish("A"),
                sql("ROLLBACK TO SAVEPOINT s"),
                both("B"));
        add("suspended transaction", "A", both("A"), () -> in.none(refused("no open transaction")));
    }

    private void synchronizations(boolean jpa) {
        // The JDBC manager commits here, and reports a rollback.
        add("rollback-only in beforeCommit", jpa ? "" : "A", both("A"), before(caught(() -> in.required(fail()))));
        add("first publish in beforeCommit", "A", before(both("A")));
        add("second publish in beforeCommit", "AB", both("A"), before(both("B")));
        add("publish in afterCommit", "", after(refused("committed already")));
        add("new transaction in afterCommit", "A", after(() -> in.fresh(both("A"))));
        add("another afterCommit throws", "A", after(fail()), both("A"));
    }

    private void failures(boolean jpa) {
        Work duplicate = caught(sql("INSERT INTO counter VALUES (1, 0)"));
        String afterError = App.ON_POSTGRES ? "" : "A";
        add("caught SQL error", afterError, row("A"), publish("A"), duplicate);
        add("caught SQL error in beforeCommit", afterError, row("A"), publish("A"), before(duplicate));
        Work misdirected = () -> app.tally().publish("missing", "k", "A");
        add("refused prepare", "", row("A"), misdirected);
        add("caught refused prepare", "", row("A"), caught(misdirected));
        add("refused prepare in a JDBC savepoint", "B", () -> undone(steps(row("A"), caught(misdirected))), both("B"));
        if (!jpa) {
            add(
                    "refused prepare in a savepoint",
                    "B",
                    caught(() -> in.nested(steps(row("A"), misdirected))),
                    both("B"));
            add(
                    "refused prepare before a savepoint",
                    "",
                    row("A"),
                    caught(misdirected),
                    caught(() -> in.nested(fail())));
        }
    }

    private void entityListeners() {
        add("first publish in an entity listener", "A", entity("A", publish("A")));
        add("second publish in an entity listener", "AB", both("A"), entity("B", publish("B")));
        add("entity listener in a publish's flush", "AB", entity("A", publish("A")), both("B"));
        add(
                "caught refusal in an entity listener",
                "",
                entity("A", caught(() -> app.tally().publish("missing", "k", "A"))));
        add("flush fails", "", row("A"), both("A"));
        Work isWritten =
                () -> assertThat(app.db.queryForList("SELECT 1 FROM note")).hasSize(1);
        add("a publish flushes first", "A", both("A"), isWritten);
    }

    private void deadlocks(boolean jpa) {
        add("caught deadlock", "B", row("A"), publish("A"), () -> loseDeadlock(sql(LOCK + 2)), both("B"));
        if (jpa) {
            Work lock = () -> entities.createNativeQuery(LOCK + 2).executeUpdate();
            add("caught deadlock of the entity manager", "", both("A"), () -> loseDeadlock(lock), both("B"));
        }
    }

    private void add(String name, String survivors, Work... body) {
        all.add(new Situation(name, survivors, caught(() -> in.required(steps(body)))));
    }

    private Work both(String letter) {
        return steps(entities == null ? row(letter) : entity(letter, steps()), publish(letter));
    }

    private Work row(String letter) {
        return sql("INSERT INTO note VALUES ('" + letter + "')");
    }

    private Work sql(String text) {
        return () -> app.db.execute(text);
    }

    private Work publish(String letter) {
        return () -> app.tally().publish(app.message(letter));
    }

    private Work refused(String reason) {
        return () -> assertThatThrownBy(publish("X")::run).hasMessageContaining(reason);
    }

    private Work entity(String letter, Work afterInsert) {
        var note = new Note();
        note.label = letter;
        note.afterInsert = () -> App.unchecked(afterInsert);
        return () -> entities.persist(note);
    }

    private void undone(Work work) throws Exception {
        Connection connection = DataSourceUtils.getConnection(app.db.getDataSource());
        var savepoint = connection.setSavepoint();
        work.run();
        connection.rollback(savepoint);
    }

    /** Lets the transaction's timeout pass, after which Spring fails each statement of a JdbcTemplate. */
    private void expire() {
        ((ConnectionHolder) TransactionSynchronizationManager.getResource(app.db.getDataSource()))
                .setTimeoutInMillis(-1);
    }

    /** InnoDB rolls back the transaction that has written less. */
    private void loseDeadlock(Work lockSecondRow) throws Exception {
        try (var rival = DriverManager.getConnection(App.URL);
                var statement = rival.createStatement()) {
            rival.setAutoCommit(false);
            statement.execute(IntStream.range(10, 200)
                    .mapToObj("(%d, 0)"::formatted)
                    .collect(Collectors.joining(",", "INSERT INTO counter VALUES ", "")));
            statement.execute(LOCK + 2);
            app.db.execute(LOCK + 1);
            var blocked = CompletableFuture.runAsync(() -> App.unchecked(() -> statement.execute(LOCK + 1)));
            assertThatThrownBy(lockSecondRow::run).hasStackTraceContaining("Deadlock");
            blocked.get();
            rival.rollback();
        }
    }

    private static Work steps(Work... steps) {
        return () -> {
            for (Work step : steps) {
                step.run();
            }
        };
    }

    private static Work fail() {
        return () -> {
            throw new IllegalStateException("the application failed");
        };
    }

    private static Work caught(Work work) {
        return () -> {
            try {
                work.run();
            } catch (Exception _) {
                // Only the rows and the messages are judged.
            }
        };
    }

    static Work before(Work work) {
        return () -> TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void beforeCommit(boolean readOnly) {
                App.unchecked(work);
            }
        });
    }

    static Work after(Work work) {
        return () -> TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void afterCommit() {
                App.unchecked(work);
            }
        });
    }
}
