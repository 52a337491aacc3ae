package tests;

import static org.assertj.core.api.Assertions.assertThat;

import java.sql.Connection;
import java.sql.DriverManager;
import java.time.Duration;
import java.util.concurrent.Semaphore;
import org.junit.jupiter.api.Test;
import tallymq.ListenerInterceptor;
import tallymq.PostponeException;
import tallymq.spring.TallyListener;

/** Runs against a cluster in which some or all nodes have version 0.6.0. */
class OlderClusterTest {
    static class Polling {
        @TallyListener(topic = "${topic}", maxAttempts = 2)
        void receive(String body) {
            throw new PostponeException(Duration.ofMillis(10));
        }
    }

    @Test
    void postponingUsesAttemptsAndSaysSo() throws Exception {
        String text = "Postponing needs TallyMQ 0.7.0";
        try (var logs = new Logs();
                App app = new App().start(Polling.class)) {
            app.send(app.message("A"));
            App.await("the dead letter", () -> app.deadLetterReasons().contains(text));
            assertThat(logs.errors()).singleElement().asString().contains(text);
        }
    }

    @Test
    void aMessageWhoseRowsAnotherSessionHoldsUsesNoAttempt() throws Exception {
        var blocks = new Semaphore(0);
        try (App app = new App();
                Connection lost = DriverManager.getConnection(App.URL);
                var statement = lost.createStatement()) {
            app.context.registerBean(ListenerInterceptor.class, () -> (delivery, invocation) -> {
                try {
                    invocation.proceed();
                } catch (PostponeException blocked) {
                    blocks.release();
                    throw blocked;
                }
            });
            var calls = app.start(OwnRowsTest.Listener.class).context.getBean(OwnRowsTest.Listener.class).calls;
            lost.setAutoCommit(false);
            statement.execute("LOCK TABLE tallymq_turn IN SHARE MODE");
            app.send(app.message("A"));
            // Only the answer to the first block shows that the node is older.
            App.await("three blocks", () -> blocks.availablePermits() >= 3);
            lost.rollback();
            assertThat(App.take(calls).attempt()).isEqualTo(1);
        }
    }

    @Test
    void aBusyKeyDrainsInOrder() throws Exception {
        try (App app = new App().start(App.Collector.class)) {
            "ABCDEFGHIJKLMNOP".chars().forEach(letter -> app.send(app.message(Character.toString(letter))));
            assertThat(app.drain()).isEqualTo("ABCDEFGHIJKLMNOP");
        }
    }
}
