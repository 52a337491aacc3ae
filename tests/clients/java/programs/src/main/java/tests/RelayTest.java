package tests;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.util.List;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import programs.Services;
import tallymq.Message;

/** What a sender does in relay mode. The conformance suite has the scenarios with a running relay. */
class RelayTest {
    private static final String RELAY = "tallymq.mode=relay";

    @Test
    void publishAllInsertsItsRowsInOrderWithOneStatement() {
        var statements = new Statements();
        try (App app = new App(statements.pool(), false, RELAY).start()) {
            List<String> bodies = IntStream.range(0, 1000).mapToObj(Integer::toString).toList();
            app.transactions()
                    .executeWithoutResult(status -> app.tally().publishAll(bodies.stream().map(app::message).toList()));

            assertThat(statements.with("INSERT INTO tallymq_messages (topic, message_key")).hasSize(1);
            assertThat(takeBodies(app)).isEqualTo(bodies);
        }
    }

    @Test
    void whatTheBrokerWouldRefuseIsRefusedBeforeTheCommit() {
        try (App app = new App(RELAY).start()) {
            assertThatThrownBy(() -> app.send(Message.of(app.name, "A"))).hasMessageContaining("ordered by key");
            assertThatThrownBy(() -> app.send(app.message("B").withSearchKeys(""))).hasMessageContaining("search key");
            assertThatThrownBy(() -> app.send(app.message("C").withPriority(10))).hasMessageContaining("priority");
            assertThat(takeBodies(app)).isEmpty();
        }
    }

    @Test
    void theStartLogsTheRelaysCommandWithoutThePassword() throws Exception {
        // PostgreSQL trusts the tests' connections, whatever their password.
        String url = App.URL + (App.ON_POSTGRES ? "&password=hunter2" : "");
        try (var logs = new Logs();
                App app = new App(Services.pool(url, 4), false, RELAY).start()) {
            String options = "' --group " + app.name + " --server " + App.NODES;
            App.await("the command", () -> logs.has("tallymq relay '", "@127.0.0.1:", options));
            assertThat(logs.has("hunter2")).isFalse();
        }
    }

    /** Deletes the rows too, because other tests run a relay on this database. */
    private static List<String> takeBodies(App app) {
        List<String> bodies = app.db.query(
                "SELECT body_bytes FROM tallymq_messages WHERE topic = ? ORDER BY id",
                (row, number) -> new String(row.getBytes(1), UTF_8),
                app.name);
        app.db.update("DELETE FROM tallymq_messages WHERE topic = ?", app.name);
        return bodies;
    }
}
