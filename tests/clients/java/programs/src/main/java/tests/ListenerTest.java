package tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import ch.qos.logback.classic.spi.ThrowableProxyUtil;
import io.micrometer.observation.Observation;
import io.micrometer.observation.ObservationRegistry;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.scheduling.annotation.Async;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import programs.Services;
import tallymq.Delivery;
import tallymq.ListenerInterceptor;
import tallymq.PostponeException;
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
        @TallyListener(topic = "${topic}", tags = "wanted", maxAttempts = 2)
        void receive(List<Line> lines) {
            calls.seen.add(lines);
        }
    }

    @Test
    void aPayloadIsFilteredAndTypedOrElseADeadLetter() throws Exception {
        try (var logs = new Logs();
                App app = new App().start(Calls.class, Typed.class)) {
            var lines = List.of(new Line("tea", Instant.EPOCH));
            app.send(app.message(List.of()).withTag("other"));
            app.send(app.message("no JSON").withTag("wanted"));
            app.send(app.message(List.of(Map.of("due", "secret"))).withTag("wanted"));
            app.send(app.message(lines).withTag("wanted"));
            assertThat(next(app)).isEqualTo(lines);
            App.await("both dead letters", () -> logs.errors().size() == 2);
            App.await("the reason", () -> app.deadLetterReasons().contains("InvalidFormatException at $[0].due"));
            assertThat(app.deadLetterReasons()).contains("cannot be read as").doesNotContain("secret");
            assertThat(logs.events())
                    .map(line -> line.getMessage() + ThrowableProxyUtil.asString(line.getThrowableProxy()))
                    .noneMatch(text -> text.contains("secret"));
        }
    }

    static class Tagged {
        static volatile boolean hasReceived;

        @TallyListener(topic = "${topic}", tags = "${tags}")
        void receive(String body) {
            hasReceived = true;
        }
    }

    @AnyPlatform
    @Test
    void aChangeOfTagsIsExplainedAndRemovedTagsSkipNothing() throws Exception {
        try (App old = new App("tags=paid").start(Tagged.class)) {
            String topic = "topic=" + old.name;
            String service = "tallymq.service=" + old.name;
            assertThatThrownBy(() -> new App(topic, service, "tags=paid || refunded").start(Tagged.class))
                    .hasStackTraceContaining("FILTER_CONFLICT")
                    .hasStackTraceContaining("set tallymq.fail-fast=false");
            try (App untagged = new App(topic, service, "tags=").start(Tagged.class)) {
                untagged.send(old.message("A").withTag("refunded"));
                App.await("the refund", () -> Tagged.hasReceived);
            }
        }
    }

    @Test
    void tagsThatDifferFromAnOperatorsFilterAreRefused() throws Exception {
        try (App old = new App("tags=paid").start(Tagged.class)) {
            Process update = App.cli("group", "update", old.name, "--topic", old.name, "--tags", "paid");
            assertThat(update.waitFor()).isZero();
            App other = new App("topic=" + old.name, "tallymq.service=" + old.name, "tags=refunded");
            assertThatThrownBy(() -> other.start(Tagged.class))
                    .hasStackTraceContaining("An operator has set another filter")
                    .hasStackTraceContaining("declare the same tags or none");
        }
    }

    @AnyPlatform
    @Test
    void aProcessWithoutListenersStillPublishes() throws Exception {
        try (App receiving = new App().start(App.Collector.class);
                App sending = new App("tallymq.listener.enabled=false", "topic=missing").start(App.Collector.class)) {
            sending.send(receiving.message("A"));
            assertThat(receiving.drain()).isEqualTo("A");
        }
    }

    static class Mailing extends Recording {
        @TallyListener(topic = "${topic}", transactional = false, maxAttempts = 2)
        void receive(String how, Delivery delivery) {
            calls.seen.add(how + delivery.attempt() + " " + TransactionSynchronizationManager.getResourceMap().size());
            if (how.equals("fail")) {
                throw new IllegalStateException("the mail server is busy");
            }
        }
    }

    @AnyPlatform
    @Test
    void aListenerWithoutATransactionHoldsNoConnectionAndIsRetried() throws Exception {
        try (App app = new App("tallymq.listener.min-backoff=10ms").start(Calls.class, Mailing.class)) {
            app.tally().sendWithoutTransaction(app.message("fail"));
            app.tally().sendWithoutTransaction(app.message("last"));
            expect(app, "fail1 0", "fail2 0", "last1 0");
            assertThat(app.db.queryForList("SELECT 1 FROM tallymq_inbox WHERE topic = ?", app.name))
                    .isEmpty();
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
            if (how.equals("postpone") && !hasFailed.getAndSet(true)) {
                throw new PostponeException(Duration.ZERO);
            }
            if (how.equals("hang") && !hasFailed.getAndSet(true)) {
                new CountDownLatch(1).await();
            }
        }
    }

    @AnyPlatform
    @Test
    void aRetryChoosesItsDelayAndAConflictUsesNoAttempt() throws Exception {
        try (App app = new App("tallymq.listener.min-backoff=1h", "tallymq.listener.max-backoff=1h")
                .start(Calls.class, Failing.class)) {
            app.send(app.message("later"));
            app.send(app.message("conflict"));
            expect(app, "later1", "later2", "conflict1", "conflict1");
        }
    }

    @AnyPlatform
    @Test
    void tenDeadLettersAMinuteAreLoggedAsErrors() throws Exception {
        var logs = new Logs();
        try (logs;
                App app = new App().start(Calls.class, Failing.class)) {
            app.send(app.message("later"));
            expect(app, "later1", "later2");
            for (int sent = 0; sent < 12; sent++) {
                app.send(app.message("reject"));
                expect(app, "reject1");
            }
        }
        assertThat(logs.errors()).hasSize(10).anyMatch(line -> line.contains("further dead letters"));
        assertThat(logs.events())
                .filteredOn(line -> line.getMessage().contains("attempt 2, which becomes a dead letter"))
                .singleElement()
                .matches(line -> line.getThrowableProxy().getMessage().equals("not yet"));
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

    @AnyPlatform
    @Test
    void aStuckInterceptorIsNamedInTheLogAndInterruptedByAStop() throws Exception {
        var interrupts = new LinkedBlockingQueue<Throwable>();
        var app = new App("tallymq.shutdown-timeout=0", "tallymq.listener.lease=1s");
        ListenerInterceptor stuck =
                (delivery, invocation) -> interrupts.add(catchThrowable(new CountDownLatch(1)::await));
        app.context.registerBean(ListenerInterceptor.class, () -> stuck);
        try (var logs = new Logs();
                App started = app.start(App.Collector.class)) {
            app.send(app.message("A"));
            App.await("the warning", () -> logs.has(app.name, "is slow or stuck"));
        }
        assertThat(App.take(interrupts)).isInstanceOf(InterruptedException.class);
    }

    @Test
    void whatAHookWritesAtTheBeginCommitsWithTheMessage() throws Exception {
        try (App app = new App().start(App.Collector.class)) {
            app.db.execute("CREATE TABLE " + app.name + " (n INT)");
            var hook = new TransactionExecutionListener() {
                @Override
                public void afterBegin(TransactionExecution transaction, Throwable failure) {
                    app.db.update("INSERT INTO " + app.name + " VALUES (1)");
                }
            };
            app.context.getBean(JdbcTransactionManager.class).addListener(hook);
            app.tally().sendWithoutTransaction(app.message("A"));
            App.await("the row", () -> !app.db.queryForList("SELECT n FROM " + app.name).isEmpty());
        }
    }

    /** On MySQL the verdict falls inside Hibernate's commit, which wraps it. */
    @Test
    void aDeliveryBehindItsQueuesWatermarkFailsAsStaleUnderJpa() throws Exception {
        try (var logs = new Logs();
                App app = new App(Services.pool(App.URL, 4), true).start(App.Collector.class)) {
            String watermark = "INSERT INTO tallymq_turn VALUES ('collector', ?, ?, ?, ?, 0)";
            for (int queue = 0; queue < 4; queue++) {
                app.db.update(watermark, app.name, "queue " + queue, queue, Long.MAX_VALUE);
            }
            app.send(app.message("A"));
            App.await("the verdict", () -> logs.has("has postponed", app.name, "a later delivery"));
            assertThat(app.db.queryForList("SELECT 1 FROM tallymq_inbox WHERE topic = ?", app.name))
                    .isEmpty();
        }
    }

    static class Exporting extends Recording {
        @Autowired
        Situations.Scopes in;

        @TallyListener(topic = "${topic}", maxAttempts = 2)
        void receive(Delivery delivery) throws Exception {
            String insert = "INSERT INTO " + delivery.topic() + " VALUES (?)";
            try {
                in.nested(() -> {
                    db.update(insert, "half done");
                    in.required(() -> db.execute("SELECT * FROM missing"));
                });
            } catch (RuntimeException error) {
                if (!delivery.lastAttempt()) {
                    throw error;
                }
                db.update(insert, "failed " + delivery.attempt());
            }
        }
    }

    @Test
    void theLastAttemptMarksAJobAsFailedAfterANestedTransaction() throws Exception {
        try (App app = new App("tallymq.listener.min-backoff=10ms")) {
            app.db.execute("CREATE TABLE " + app.name + " (state VARCHAR(10))");
            app.start(Calls.class, Situations.Scopes.class, Exporting.class).send(app.message("A"));
            String query = "SELECT state FROM " + app.name;
            App.await("the mark", () -> !app.db.queryForList(query).isEmpty());
            assertThat(app.db.queryForList(query, String.class)).containsExactly("failed 2");
        }
    }

    @AnyPlatform
    @Test
    void postponingIsNoFailureInTheLogOrInAnObservation() throws Exception {
        var observed = new LinkedBlockingQueue<Observation.Context>();
        var registry = ObservationRegistry.create();
        registry.observationConfig().observationHandler(observed::add);
        try (var logs = new Logs();
                App app = new App("tallymq.listener.concurrency=1")) {
            app.context.registerBean(ObservationRegistry.class, () -> registry);
            app.start(Calls.class, Failing.class).send(app.message("postpone"));
            expect(app, "postpone1", "postpone1");
            assertThat(observed).hasSize(3).allMatch(context -> context.getError() == null);
            assertThat(logs.has(app.name, "attempt 1")).isFalse();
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

    @AnyPlatform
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

    static class LazyResult {
        @TallyListener(topic = "${topic}")
        public Stream<String> receive(String body) {
            return Stream.of(body);
        }
    }

    static class LaterResult {
        @TallyListener(topic = "${topic}", transactional = false)
        public CompletableFuture<Void> receive(String body) {
            return new CompletableFuture<>();
        }
    }

    static class ReturnedVerdict {
        @TallyListener(topic = "${topic}")
        public Object receive(String body) {
            return new RejectException(body);
        }
    }

    static class TwoPayloads {
        @TallyListener(topic = "${topic}")
        public void receive(String body, String key) {}
    }

    static class PlainStep {
        @TallyListener(topic = "${topic}", transactional = false, sagaParticipant = true)
        public void receive(String body) {}
    }

    static class Rivals extends Typed {
        @TallyListener(topic = "${topic}")
        public void another(String body) {}
    }

    @ParameterizedTest
    @ValueSource(
            classes = {
                OwnTransaction.class, OtherThread.class, LazyResult.class, LaterResult.class,
                ReturnedVerdict.class, TwoPayloads.class, PlainStep.class, Rivals.class
            })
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
