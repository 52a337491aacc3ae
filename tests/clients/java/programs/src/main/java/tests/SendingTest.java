package tests;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.stream.Stream;
import org.hibernate.Session;
import org.hibernate.SessionEventListener;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import programs.Note;
import programs.Services;
import tallymq.Tally;
import tallymq.TallyClient;

/** Several messages at once, a send without a transaction, and a broker that is down. */
class SendingTest {
    @Test
    void severalMessagesShareAFlushAndACall() throws Exception {
        try (App app = new App(Services.pool(App.URL, 4), true).start(App.Collector.class)) {
            app.db.execute("CREATE TABLE IF NOT EXISTS note (label VARCHAR(10))");
            app.transactions().executeWithoutResult(status -> {
                AtomicInteger flushes = countFlushes(app);
                Set<String> before = markers(app);
                app.tally().publishAll(Collections.nCopies(1001, app.message("X").withKey("other")));
                assertThat(flushes).hasValue(1);
                assertThat(markers(app)).filteredOn(id -> !before.contains(id)).hasSize(2);
                app.tally().sendWithoutTransaction(app.message("A"));
                status.setRollbackOnly();
            });
            app.transactions().executeWithoutResult(status -> {
                app.tally().publishAll(List.of());
                app.tally().publishAll(Stream.of("B", "C", "D").map(app::message).toList());
            });
            assertThat(app.drain()).isEqualTo("ABCD");
        }
    }

    @Test
    void aSuccessfulCommitIsDecidedWithoutAnotherWrite() throws Exception {
        var statements = new Statements();
        try (App app = new App(statements.pool(), false).start(App.Collector.class)) {
            app.send(app.message("A"));
            assertThat(app.next().body()).asString(UTF_8).isEqualTo("A");
            assertThat(statements.with("tallymq_txn (txn_id, state, created_ms)")).hasSize(1);
        }
    }

    @Test
    void aCaughtNullArgumentRulesOutTheCommit() {
        try (App app = new App().start();
                TallyClient client = TallyClient.builder(app.name, app.db.getDataSource()).nodes(App.NODES).build()) {
            List<Consumer<Tally>> mistakes = List.of(
                    tally -> tally.publish(app.name, null, "A"),
                    tally -> tally.publish(app.name, "k", null),
                    tally -> tally.publish(null),
                    tally -> tally.publishAll(Collections.singletonList(null)));
            for (Consumer<Tally> mistake : mistakes) {
                assertThatThrownBy(() -> app.transactions()
                                .executeWithoutResult(status -> catchThrowable(() -> mistake.accept(app.tally()))))
                        .hasMessageContaining("a publish in it has failed");
                assertThatThrownBy(() -> client.transact(connection -> catchThrowable(() -> mistake.accept(client))))
                        .hasMessageContaining("a publish in it has failed");
            }
        }
    }

    @Test
    void whileTheBrokerIsDownOnlyOnePublishWaits() throws Exception {
        ExecutorService threads = Executors.newCachedThreadPool();
        var failures = new LinkedBlockingQueue<Throwable>();
        try (var reserved = new Socket()) {
            reserved.bind(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0));
            String dead = "tallymq.nodes=127.0.0.1:" + reserved.getLocalPort();
            try (App app = new App(dead, "tallymq.timeout=10m", "tallymq.fail-fast=false", "tallymq.circuit-breaker=true")
                    .start()) {
                Runnable publish = () -> failures.add(catchThrowable(() -> app.send(app.message("A"))));
                Collections.nCopies(3, publish).forEach(threads::execute);
                // A thread that begins late finds the circuit open.
                assertThat(App.take(failures)).message().containsAnyOf("did not answer", "The broker is down");
                assertThat(App.take(failures)).message().containsAnyOf("did not answer", "The broker is down");
                publish.run();
                assertThat(failures).singleElement().matches(error -> error.getMessage().contains("The broker is down"));
            }
        } finally {
            threads.shutdownNow();
        }
    }

    /** A node says this goodbye to a process that was paused. gRPC's report depends on the last stream that it names. */
    @ParameterizedTest
    @ValueSource(ints = {0, Integer.MAX_VALUE})
    void aCallThatMeetsAGoawayIsRepeatedAndStoredOnce(int lastStreamId) throws Exception {
        try (var link = new NodeLink();
                App app = new App("tallymq.nodes=" + link.address()).start();
                App receiver = new App("topic=" + app.name).start(App.Collector.class)) {
            link.sayGoodbyeAfter("in a transaction", lastStreamId);
            app.send(app.message("in a transaction"));
            link.sayGoodbyeAfter("without one", lastStreamId);
            app.tally().sendWithoutTransaction(app.message("without one"));
            app.send(app.message("last"));
            assertThat(link.goodbyes).hasValue(2);
            for (String body : List.of("in a transaction", "without one", "last")) {
                assertThat(receiver.next().body()).asString(UTF_8).isEqualTo(body);
            }
        }
    }

    /** The JVM's hosts file gives the name to the loopback address. */
    @Test
    void aHostNameMayHaveAnUnderscore() throws Exception {
        try (App app = new App("tallymq.nodes=" + App.NODES.replace("127.0.0.1", "mq_1")).start(App.Collector.class)) {
            assertThat(app.drain()).isEmpty();
        }
    }

    private static Set<String> markers(App app) {
        return Set.copyOf(app.db.queryForList("SELECT txn_id FROM tallymq_txn WHERE state = 1", String.class));
    }

    /** Hibernate skips the flush of a session without entities. */
    private static AtomicInteger countFlushes(App app) {
        var flushes = new AtomicInteger();
        EntityManager entities =
                SharedEntityManagerCreator.createSharedEntityManager(app.context.getBean(EntityManagerFactory.class));
        entities.unwrap(Session.class).addEventListeners(new SessionEventListener() {
            @Override
            public void flushStart() {
                flushes.incrementAndGet();
            }
        });
        var note = new Note();
        note.label = app.name;
        entities.persist(note);
        return flushes;
    }
}
