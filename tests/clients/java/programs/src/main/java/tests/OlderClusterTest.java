package tests;

import static org.assertj.core.api.Assertions.assertThat;

import java.time.Duration;
import org.junit.jupiter.api.Test;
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
    void aBusyKeyDrainsInOrder() throws Exception {
        try (App app = new App().start(App.Collector.class)) {
            "ABCDEFGHIJKLMNOP".chars().forEach(letter -> app.send(app.message(Character.toString(letter))));
            assertThat(app.drain()).isEqualTo("ABCDEFGHIJKLMNOP");
        }
    }
}
