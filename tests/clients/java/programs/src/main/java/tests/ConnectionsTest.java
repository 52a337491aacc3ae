package tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import java.time.Duration;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.core.RowCallbackHandler;
import programs.Services;
import tallymq.Delivery;
import tallymq.PostponeException;
import tallymq.spring.TallyListener;

/** When a listener keeps its database connection, and how often it runs if that connection breaks. */
@Tag("soak")
class ConnectionsTest {
    static class Postponing extends ListenerTest.Recording {
        @TallyListener(topic = "${topic}")
        void receive(Delivery delivery) {
            String query = App.ON_POSTGRES ? "SELECT pg_backend_pid()" : "SELECT CONNECTION_ID()";
            calls.seen.add(db.queryForObject(query, Long.class));
            throw new PostponeException(Duration.ofMillis(100));
        }
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void aPostponedMessageLeavesItsConnectionInThePool(boolean jpa) throws Exception {
        try (App app = new App(Services.pool(App.URL, 1), jpa).start(ListenerTest.Calls.class, Postponing.class)) {
            app.send(app.message("A"));
            Object first = next(app);
            assertThat(next(app)).isEqualTo(first);
        }
    }

    static class Breaking extends ListenerTest.Recording {
        @TallyListener(topic = "${topic}", maxAttempts = 2)
        void receive(String how, Delivery delivery) {
            calls.seen.add(delivery.attempt());
            switch (how) {
                case "thrown" -> breakConnection();
                case "swallowed" -> catchThrowable(this::breakConnection);
                case "callback" -> App.unchecked(Situations.before(this::breakConnection));
                default -> db.update("INSERT INTO breaker VALUES (1)");
            }
        }

        private void breakConnection() {
            db.execute("SELECT pg_terminate_backend(pg_backend_pid())");
        }
    }

    @ParameterizedTest
    @CsvSource({
        "thrown, false", "swallowed, false", "callback, false", "commit, false", "swallowed, true", "commit, true"
    })
    void aMessageThatBreaksEachConnectionUsesItsAttemptsAfterFourLosses(String how, boolean jpa) throws Exception {
        assumeTrue(App.ON_POSTGRES, "MariaDB's driver reports a killed connection as a timeout");
        var app = new App(Services.pool(App.URL, 4), jpa, "tallymq.listener.min-backoff=10ms");
        app.db.execute("""
                DROP TABLE IF EXISTS breaker;
                CREATE TABLE breaker (id INT);
                CREATE OR REPLACE FUNCTION cut() RETURNS trigger LANGUAGE plpgsql
                  AS 'BEGIN PERFORM pg_terminate_backend(pg_backend_pid()), pg_sleep(3); RETURN NULL; END';
                CREATE CONSTRAINT TRIGGER cut AFTER INSERT ON breaker INITIALLY DEFERRED
                  FOR EACH ROW EXECUTE FUNCTION cut()""");
        try (App started = app.start(ListenerTest.Calls.class, Breaking.class)) {
            app.send(app.message(how));
            App.await("the dead letter", () -> !app.deadLetterReasons().isEmpty());
            assertThat(app.context.getBean(ListenerTest.Calls.class).seen).containsExactly(1, 1, 1, 1, 1, 2);
        }
    }

    /** Works on each batch of rows for longer than the TCP timeout. A batch exceeds the sockets' buffers. */
    static class Streaming extends ListenerTest.Recording {
        static final int ROWS = 400;
        final AtomicInteger rowsRead = new AtomicInteger();

        @TallyListener(topic = "${topic}")
        void receive(Delivery delivery) {
            var streaming = new JdbcTemplate(db.getDataSource());
            streaming.setFetchSize(ROWS / 2);
            streaming.query("SELECT repeat('x', 100000) FROM generate_series(1, " + ROWS + ")", (RowCallbackHandler)
                    row -> {
                        rowsRead.incrementAndGet();
                        App.unchecked(() -> Thread.sleep(15));
                    });
            calls.seen.add(rowsRead.get());
        }
    }

    @Test
    void theTcpTimeoutSparesAListenerThatReadsRowsSlowly() throws Exception {
        assumeTrue(App.ON_POSTGRES);
        try (App app = new App("tallymq.database-tcp-timeout=1s").start(ListenerTest.Calls.class, Streaming.class)) {
            app.send(app.message("A"));
            assertThat(next(app)).isEqualTo(Streaming.ROWS);
        }
    }

    private static Object next(App app) throws InterruptedException {
        return App.take(app.context.getBean(ListenerTest.Calls.class).seen);
    }
}
