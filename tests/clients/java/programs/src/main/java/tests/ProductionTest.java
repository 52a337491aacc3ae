package tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import io.micrometer.observation.Observation;
import io.micrometer.observation.ObservationPredicate;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.annotation.Transactional;
import programs.Services;
import tallymq.Delivery;
import tallymq.ListenerInterceptor;
import tallymq.spring.TallyListener;

/** What the conformance suite's production level does not ask. */
@Tag("soak")
class ProductionTest {
    static class Hanging extends ListenerTest.Recording {
        final CompletableFuture<Boolean> woken = new CompletableFuture<>();

        @TallyListener(topic = "${topic}", timeout = "500ms", concurrency = 1, maxAttempts = 1)
        void receive(String how) {
            calls.seen.add(how);
            woken.join();
        }
    }

    /** The pool is smaller than the number of abandoned calls, and the interceptor tries each of them again. */
    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void fourAbandonedCallsStopAWorkerUntilTheyReturn(boolean jpa) throws Exception {
        var returned = new AtomicInteger();
        var app = new App(Services.pool(App.URL, 2), jpa);
        app.context.registerBean(ListenerInterceptor.class, () -> (delivery, invocation) -> {
            catchThrowable(invocation::proceed);
            catchThrowable(invocation::proceed);
            returned.incrementAndGet();
        });
        try (App started = app.start(ListenerTest.Calls.class, Hanging.class)) {
            var seen = app.context.getBean(ListenerTest.Calls.class).seen;
            for (String body : List.of("a", "b", "c", "d", "last")) {
                app.send(app.message(body));
            }
            App.await("the end of liveness", () -> app.health("tallymqLiveness").startsWith("DOWN"));
            assertThat(app.health()).contains("workers are stuck");
            assertThat(seen).containsExactly("a", "b", "c", "d");

            app.context.getBean(Hanging.class).woken.complete(true);
            App.await("all calls", () -> returned.get() == 5);
            assertThat(seen).containsOnlyOnce("a", "b", "c", "d").contains("last");
            assertThat(app.health("tallymqLiveness")).startsWith("UP");
        }
    }

    /** Its first attempt ignores the interrupt, and gives the second one time to overtake it. */
    static class IgnoringTheInterrupt extends ListenerTest.Recording {
        @Transactional(timeout = 1)
        @TallyListener(topic = "${topic}")
        public void receive(Delivery delivery) {
            if (delivery.attempt() == 1) {
                catchThrowable(new CountDownLatch(1)::await);
                catchThrowable(() -> Thread.sleep(2000));
            }
            calls.seen.add(delivery.attempt());
        }
    }

    @AnyPlatform
    @Test
    void aTransactionsTimeoutLetsNoAttemptsOverlap() throws Exception {
        try (App app = new App("tallymq.listener.min-backoff=10ms")) {
            app.start(ListenerTest.Calls.class, IgnoringTheInterrupt.class).send(app.message("A"));
            var ended = app.context.getBean(ListenerTest.Calls.class).seen;
            assertThat(App.take(ended)).isEqualTo(1);
            assertThat(App.take(ended)).isNotEqualTo(1);
        }
    }

    @AnyPlatform
    @Test
    void aStartThatDoesNotWaitForAWorkingBrokerIsHealthy() {
        try (App first = new App().start();
                App app = new App("tallymq.fail-fast=false", "topic=" + first.name).start(App.Collector.class)) {
            assertThat(app.health()).startsWith("UP");
        }
    }

    static class HangingMailer {
        final CompletableFuture<Integer> nextAttempt = new CompletableFuture<>();

        @TallyListener(topic = "${topic}", transactional = false, concurrency = 1)
        void receive(Delivery delivery) {
            if (delivery.attempt() > 1) {
                nextAttempt.complete(delivery.attempt());
            }
            nextAttempt.join();
        }
    }

    @AnyPlatform
    @Test
    void theTimeLimitAppliesWithoutADatabase() throws Exception {
        try (App app = new App(null, false, "tallymq.mode=no-database", "tallymq.listener.timeout=100ms")) {
            app.start(HangingMailer.class).tally().sendWithoutTransaction(app.message("A"));
            App.await("the next attempt", app.context.getBean(HangingMailer.class).nextAttempt::isDone);
        }
    }

    @Test
    void aForgottenDatabaseStopsTheStart() {
        assertThatThrownBy(new App(null, false)::start).hasStackTraceContaining("tallymq.mode=no-database");
    }

    @Test
    void aPublishInTheModeWithoutADatabaseRollsItsTransactionBack() {
        try (App app = new App("tallymq.mode=no-database").start()) {
            Consumer<TransactionStatus> swallowing = status -> catchThrowable(() -> app.tally().publish(app.message("A")));
            assertThatThrownBy(() -> app.transactions().executeWithoutResult(swallowing))
                    .hasMessageContaining("rolls back")
                    .hasStackTraceContaining("Call sendWithoutTransaction");
        }
    }

    @AnyPlatform
    @Test
    void aRetryPolicyKeepsTheStoredValuesThatItLeavesOut() throws Exception {
        try (App first = new App("tallymq.listener.max-attempts=1").start(Refusing.class)) {
            String service = "tallymq.service=" + first.name;
            new App("topic=" + first.name, service, "tallymq.listener.min-backoff=1m")
                    .start(Refusing.class)
                    .close();
            try (var logs = new Logs()) {
                first.send(first.message("A"));
                App.await("the dead letter", () -> logs.has(first.name, "attempt 1, which becomes a dead letter"));
            }
        }
    }

    static class Refusing {
        @TallyListener(topic = "${topic}")
        void receive(String body) {
            throw new IllegalStateException("the mail server is busy");
        }
    }

    /** The conformance suite shows the same for OpenTelemetry, which an application with Brave lacks. */
    @Test
    void theLibrarysOwnQueriesMakeNoObservations() throws Exception {
        var observedByThread = new ConcurrentHashMap<String, Boolean>();
        try (var pool = new FaultsTest.Pool();
                App app = new App(pool, false).start()) {
            var predicate = app.context.getBean(ObservationPredicate.class);
            pool.hook = connection -> observedByThread.put(
                    Thread.currentThread().getName(), predicate.test("jdbc.connection", new Observation.Context()));
            app.send(app.message("A"));
            App.await("the decision", () -> observedByThread.containsKey("tallymq-decisions-1"));
            assertThat(observedByThread).containsEntry("tallymq-decisions-1", false);
            assertThat(observedByThread).containsEntry(Thread.currentThread().getName(), true);
        }
    }
}
