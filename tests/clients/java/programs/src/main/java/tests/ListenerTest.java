package tests;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.logging.Level;
import java.util.logging.LogRecord;
import java.util.logging.Logger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.scheduling.annotation.Async;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import tallymq.Delivery;
import tallymq.RejectException;
import tallymq.RetryLaterException;
import tallymq.Tally;
import tallymq.spring.TallyListener;

/** What the conformance suite does not ask of listeners. */
class ListenerTest {
    record Line(String item, Instant due) {}

    static class Calls {
        final BlockingQueue<Object> seen = new LinkedBlockingQueue<>();
    }

    abstract static class Recording {
        @Autowired
        Calls calls;

        @Autowired
        JdbcTemplate db;
    }

    static class Typed extends Recording {
        @TallyListener(topic = "${topic}", tags = "wanted")
        void receive(List<Line> lines) {
            calls.seen.add(lines);
        }
    }

    @Test
    void aPayloadIsFilteredAndTypedOrElseADeadLetter() throws Exception {
        try (App app = new App().start(Calls.class, Typed.class)) {
            var lines = List.of(new Line("tea", Instant.EPOCH));
            app.send(app.message(List.of()).withTag("other"));
            app.send(app.message("no JSON").withTag("wanted"));
            app.send(app.message(lines).withTag("wanted"));
            assertThat(next(app)).isEqualTo(lines);
            Process list = App.cli("dead-letter", "list", app.name, app.name, "-o", "json");
            assertThat(list.getInputStream()).asString(UTF_8).contains("cannot be read as");
        }
    }

    static class Failing extends Recording {
        private final AtomicBoolean hasFailed = new AtomicBoolean();

        @TallyListener(topic = "${topic}", maxAttempts = 2)
        void receive(String how, Delivery delivery) throws Exception {
            calls.seen.add(how + delivery.attempt());
            if (how.equals("later")) {
                throw new RetryLaterException("not yet", Duration.ZERO);
            }
            if (how.equals("reject")) {
                throw new RejectException("no such account");
            }
            if (how.equals("conflict") && !hasFailed.getAndSet(true)) {
                throw new SQLException("could not serialize", "40001");
            }
            if (how.equals("hang") && !hasFailed.getAndSet(true)) {
                new CountDownLatch(1).await();
            }
        }
    }

    @Test
    void aRetryChoosesItsDelayAndAConflictUsesNoAttempt() throws Exception {
        try (App app = new App("tallymq.listener.min-backoff=1h", "tallymq.listener.max-backoff=1h")
                .start(Calls.class, Failing.class)) {
            app.send(app.message("later"));
            app.send(app.message("conflict"));
            expect(app, "later1", "later2", "conflict1", "conflict1");
        }
    }

    @Test
    void tenDeadLettersAMinuteAreLoggedAsErrors() throws Exception {
        var errors = new LinkedBlockingQueue<LogRecord>();
        Logger logger = Logger.getLogger("tallymq");
        logger.setFilter(line -> !line.getLevel().equals(Level.SEVERE) || errors.add(line));
        try (App app = new App().start(Calls.class, Failing.class)) {
            app.send(app.message("later"));
            expect(app, "later1", "later2");
            for (int sent = 0; sent < 12; sent++) {
                app.send(app.message("reject"));
                expect(app, "reject1");
            }
        } finally {
            logger.setFilter(null);
        }
        assertThat(errors).hasSize(10).anyMatch(line -> line.getMessage().contains("further dead letters"));
        assertThat(errors)
                .filteredOn(line -> line.getThrown() instanceof RetryLaterException)
                .singleElement()
                .matches(line -> line.getMessage().contains("attempt 2, which becomes a dead letter"));
    }

    @Test
    void aStopAbortsAHangingHandlerAndKeepsItsAttempt() throws Exception {
        try (App app =
                new App("tallymq.shutdown-timeout=0", "tallymq.listener.lease=1h").start(Calls.class, Failing.class)) {
            app.send(app.message("hang"));
            expect(app, "hang1");
            app.context.stop();
            app.context.start();
            expect(app, "hang1");
        }
    }

    static class Forwarding extends Recording {
        @Autowired
        Tally tally;

        @TallyListener(topic = "${topic}", maxAttempts = 1)
        void receive(String topic, Delivery delivery) {
            calls.seen.add("attempt" + delivery.attempt());
            tally.publish(topic, "k", "forwarded");
        }
    }

    @Test
    void aPublishThatTheBrokerPutsOffUsesNoAttempt() throws Exception {
        try (App next = new App().start();
                App app = new App("tallymq.timeout=8s").start(Calls.class, Forwarding.class)) {
            assertThat(App.cli("topic", "update", next.name, "--pause").waitFor())
                    .isZero();
            app.send(app.message(next.name));
            expect(app, "attempt1", "attempt1");
            App.await("bad health", () -> app.health().contains("TOPIC_PAUSED"));
            assertThat(App.cli("topic", "update", next.name, "--resume").waitFor())
                    .isZero();
            App.await("good health", () -> app.health().startsWith("UP"));
        }
    }

    static class Limited extends Recording {
        @Transactional(timeout = 1, isolation = Isolation.SERIALIZABLE)
        @TallyListener(topic = "${topic}", maxAttempts = 1)
        public void receive(String how) throws Exception {
            calls.seen.add(how + TransactionSynchronizationManager.getCurrentTransactionIsolationLevel());
            if (how.equals("query")) {
                db.execute(App.ON_POSTGRES ? "SELECT pg_sleep(600)" : "SELECT SLEEP(600)");
            } else if (how.equals("hang")) {
                new CountDownLatch(1).await();
            }
        }
    }

    @Test
    void aTimeoutUsesAnAttempt() throws Exception {
        try (App app = new App().start(Calls.class, Limited.class)) {
            for (String how : List.of("query", "hang", "last")) {
                app.send(app.message(how));
                expect(app, how + Connection.TRANSACTION_SERIALIZABLE);
            }
        }
    }

    @Test
    void oldRowsArePruned() throws Exception {
        try (App app = new App("tallymq.keep-inbox=1m").start(Calls.class, Failing.class)) {
            app.context.stop();
            app.db.update("INSERT INTO tallymq_inbox VALUES (?, ?, ?, 0, 1000, 1)", app.name, "a".repeat(32), app.name);
            app.db.update("INSERT INTO tallymq_turn VALUES (?, ?, ?, 0, 7, 1)", app.name, app.name, "f".repeat(16));
            app.db.update("DELETE FROM tallymq_pruner");
            app.context.start();
            app.send(app.message("new"));
            String offsets = "SELECT queue_offset FROM tallymq_inbox WHERE consumer_group = ?";
            App.await(
                    "only the new row",
                    () -> app.db.queryForList(offsets, Integer.class, app.name).equals(List.of(0)));
            assertThat(app.db.queryForList("SELECT 1 FROM tallymq_pruned WHERE topic = ?", app.name))
                    .hasSize(4);
            assertThat(app.db.queryForList(
                            "SELECT turn FROM tallymq_turn WHERE topic = ? AND token = 7", String.class, app.name))
                    .containsExactly("queue 0");
        }
    }

    static class OwnTransaction {
        @Transactional(propagation = Propagation.REQUIRES_NEW)
        @TallyListener(topic = "${topic}")
        public void receive(String body) {}
    }

    static class OtherThread {
        @Async
        @TallyListener(topic = "${topic}")
        public void receive(String body) {}
    }

    static class TwoPayloads {
        @TallyListener(topic = "${topic}")
        public void receive(String body, String key) {}
    }

    static class Rivals extends Typed {
        @TallyListener(topic = "${topic}")
        public void another(String body) {}
    }

    @ParameterizedTest
    @ValueSource(classes = {OwnTransaction.class, OtherThread.class, TwoPayloads.class, Rivals.class})
    void anUnsafeListenerStopsTheStart(Class<?> bean) {
        assertThatThrownBy(() -> new App().start(Calls.class, bean))
                .hasStackTraceContaining("the listener tests.ListenerTest$");
    }

    private static Object next(App app) throws InterruptedException {
        return App.take(app.context.getBean(Calls.class).seen);
    }

    private static void expect(App app, String... calls) throws InterruptedException {
        for (String call : calls) {
            assertThat(next(app)).isEqualTo(call);
        }
    }
}
