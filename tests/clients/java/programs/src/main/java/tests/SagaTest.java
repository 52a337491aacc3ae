package tests;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.google.gson.JsonParser;
import jakarta.persistence.EntityManager;
import jakarta.persistence.PersistenceContext;
import java.security.MessageDigest;
import java.sql.DriverManager;
import java.time.Duration;
import java.util.HexFormat;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.transaction.annotation.Transactional;
import programs.Note;
import programs.Services;
import tallymq.DeclineException;
import tallymq.Delivery;
import tallymq.ListenerInterceptor;
import tallymq.Message;
import tallymq.PostponeException;
import tallymq.RejectException;
import tallymq.Subscription;
import tallymq.TallyClient;
import tallymq.spring.TallyListener;

/** What the conformance suite does not ask of a saga's participant. The tests play the starter. */
class SagaTest {
    private static final String REPLY_TOPIC = "t" + UUID.randomUUID() + ".replies";
    private static final BlockingQueue<Delivery> REPLIES = new LinkedBlockingQueue<>();
    private static final BlockingQueue<String> CALLS = new LinkedBlockingQueue<>();
    private static final BlockingQueue<PostponeException> BLOCKS = new LinkedBlockingQueue<>();
    private static App app;

    private final String sagaKey = UUID.randomUUID().toString().replace("-", "");
    private String step = "f".repeat(12) + sagaKey + "00";

    static class NoFunds extends RuntimeException {}

    static class Overtaken extends RuntimeException {}

    static class Shop {
        @PersistenceContext
        EntityManager entities;

        @Transactional
        @TallyListener(topic = "${topic}", sagaParticipant = true)
        public void act(String how, Delivery delivery) {
            CALLS.add(how);
            if (how.equals("overtaken") && delivery.attempt() == 1) {
                throw new Overtaken();
            }
            var note = new Note();
            note.label = how;
            entities.persist(note);
            switch (how) {
                case "decline" -> throw new DeclineException("closed");
                case "poor" -> throw new NoFunds();
                case "commit" -> {
                    app.db.execute("COMMIT");
                    throw new IllegalStateException();
                }
                default -> delivery.saga().setResult(List.of("李"));
            }
        }

        @TallyListener(topic = "${tallymq.topics[1].name}", transactional = false)
        public void collect(Delivery reply) {
            REPLIES.add(reply);
        }
    }

    @BeforeAll
    static void start() {
        app = new App(Services.pool(App.URL, 6), true, "tallymq.topics[1].name=" + REPLY_TOPIC);
        app.context.registerBean(ListenerInterceptor.class, () -> (delivery, invocation) -> {
            try {
                invocation.proceed();
            } catch (NoFunds refusal) {
                throw new DeclineException("no funds");
            } catch (PostponeException blocked) {
                BLOCKS.add(blocked);
            } catch (Overtaken late) {
                app.db.update("UPDATE tallymq_turn SET token = token + 1 WHERE consumer_group = ?", app.name);
                throw new RejectException("too late");
            }
        });
        app.start(Shop.class);
    }

    @AfterAll
    static void stop() {
        app.close();
    }

    @BeforeEach
    void clear() {
        app.db.execute("DROP TABLE IF EXISTS note");
        app.db.execute("CREATE TABLE note (label VARCHAR(10))");
        CALLS.clear();
    }

    @Test
    void aCommandWhoseBarrierIsLockedIsPostponed() throws Exception {
        try (var lost = DriverManager.getConnection(App.URL);
                var statement = lost.createStatement()) {
            lost.setAutoCommit(false);
            statement.execute("INSERT INTO tallymq_barrier (step_id, consumer_group, topic, state) VALUES ('" + step
                    + "', '', '', 'done')");
            app.send(command("action", "do"));
            assertThat(App.take(BLOCKS)).hasMessageContaining("Another database session");
            lost.rollback();
        }
        assertThat(nextReply()).startsWith("done");
        assertThat(CALLS).containsExactly("do");
    }

    @Test
    void aRepeatGetsTheRecordedReply() throws Exception {
        assertThat(ask("action", "do")).isEqualTo("done [\"李\"]");
        assertThat(ask("action", "do")).isEqualTo("done [\"李\"]");
        assertThat(ask("compensation", "undo")).isEqualTo("compensated null");
        assertThat(ask("compensation", "undo")).startsWith("compensated");
        assertThat(notes()).containsExactly("do", "undo");
    }

    @ParameterizedTest
    @CsvSource({"decline, closed", "poor, no funds"})
    void aDeclineByTheListenerOrAnInterceptorLeavesNoEntity(String how, String reason) throws Exception {
        assertThat(ask("action", how)).isEqualTo("declined \"" + reason + "\"");
        assertThat(ask("compensation", "undo")).startsWith("declined");
        assertThat(notes()).isEmpty();
    }

    @Test
    void anActionThatHasCommittedAPartIsReportedAsFailed() throws Exception {
        assertThat(ask("action", "commit")).startsWith("failed");
    }

    @AnyPlatform
    @Test
    void aStaleDeliveryLeavesTheAnswerToALaterOne() throws Exception {
        assertThat(ask("action", "overtaken")).startsWith("done");
    }

    @Test
    void aCompensationCannotBeDeclined() throws Exception {
        ask("action", "do");
        assertThat(ask("compensation", "decline")).isEqualTo("failed \"closed\"");
        assertThat(ask("compensation", "undo")).startsWith("compensated");
        assertThat(notes()).containsExactly("do", "undo");
    }

    @Test
    void aConfirmationNeedsItsAction() throws Exception {
        assertThat(ask("confirmation", "confirm")).startsWith("failed").contains("barrier missing");
        assertThat(CALLS).isEmpty();
    }

    @Test
    void aStepWhoseBarrierMayBePrunedNeverRuns() throws Exception {
        byte[] hash = MessageDigest.getInstance("SHA-256").digest(app.name.getBytes(UTF_8));
        String watermark = "pruned-" + HexFormat.of().formatHex(hash, 0, 16);
        app.db.update("INSERT INTO tallymq_barrier (step_id, state) VALUES (?, '000000000001')", watermark);
        step = "0".repeat(12) + sagaKey + "00";
        assertThat(ask("action", "do")).startsWith("failed \"barrier pruned");
        assertThat(ask("compensation", "undo")).startsWith("failed \"barrier pruned");
        assertThat(CALLS).isEmpty();
    }

    @AnyPlatform
    @ParameterizedTest
    @CsvSource({"reply-to, orders", "step, 17", "phase, ACTION", "results, [unquoted]"})
    void aMalformedCommandIsRejected(String header, String value) throws Exception {
        app.send(command("action", "do").withHeader("tallymq-saga-" + header, value));
        App.await("the dead letter", () -> app.deadLetterReasons().contains("tallymq-saga-" + header));
        assertThat(CALLS).isEmpty();
    }

    @AnyPlatform
    @Test
    void aCopyOnAnotherTopicIsAnOrdinaryMessageForWhichADeclineIsARejection() throws Exception {
        app.send(command("action", "poor").withHeader("tallymq-saga-topic", "other"));
        App.await("the dead letter", () -> app.deadLetterReasons().contains("no funds"));
        assertThat(ask("action", "do")).startsWith("done");
    }

    @AnyPlatform
    @Test
    void inRelayModeTheReplyIsARow() throws Exception {
        try (App other = new App().start();
                TallyClient client = TallyClient.builder(other.name, other.db.getDataSource())
                        .nodes(App.NODES)
                        .relay(true)
                        .build()) {
            var subscription = Subscription.to(other.name).sagaParticipant(true);
            assertThatThrownBy(() -> client.listenWithoutTransaction(subscription, delivery -> {}))
                    .hasMessageContaining("sagaParticipant needs");
            client.listen(subscription, (connection, delivery) -> delivery.saga().setResult("shelf 7"));
            other.send(asCommand(other.message("do"), other.name, "action", step, REPLY_TOPIC));
            String query = "SELECT body_bytes FROM tallymq_messages WHERE message_key = ?";
            App.await("the row", () -> !app.db.queryForList(query, sagaKey).isEmpty());
            assertThat(app.db.queryForObject(query, byte[].class, sagaKey)).asString(UTF_8).contains("\"shelf 7\"");
        }
    }

    @AnyPlatform
    @ParameterizedTest
    @CsvSource({"false, false, Set sagaParticipant", "true, true, the group wallet", "false, true, only observes"})
    void aCommandReachesOnlyItsParticipantAndHandlersWithoutAnInbox(
            boolean isParticipant, boolean isForeign, String error) throws Exception {
        var observed = new LinkedBlockingQueue<Delivery>();
        try (App other = new App().start();
                TallyClient client = TallyClient.builder(other.name, other.db.getDataSource())
                        .nodes(App.NODES)
                        .build()) {
            var once = Subscription.to(other.name).retries(1, Duration.ZERO, Duration.ZERO);
            client.listen(once.sagaParticipant(isParticipant), (connection, delivery) -> CALLS.add("called"));
            client.listenWithoutTransaction(Subscription.to(other.name).group("observer"), observed::add);
            other.send(asCommand(other.message("do"), isForeign ? "wallet" : other.name, "action", step, REPLY_TOPIC));
            App.await("the dead letter", () -> !other.deadLetterReasons().isEmpty());
            assertThat(other.deadLetterReasons()).contains(error);
            assertThat(CALLS).isEmpty();
            assertThat(App.take(observed).saga()).isNull();
        }
    }

    /** Sends a command, and returns the outcome and the detail of its reply. */
    private String ask(String phase, String how) throws InterruptedException {
        app.send(command(phase, how));
        return nextReply();
    }

    private String nextReply() throws InterruptedException {
        Delivery reply = App.take(REPLIES);
        assertThat(reply.key()).isEqualTo(sagaKey);
        var body = JsonParser.parseString(new String(reply.body(), UTF_8)).getAsJsonObject();
        return body.get("outcome").getAsString() + " " + body.get("detail");
    }

    private Message command(String phase, String how) {
        return asCommand(app.message(how), app.name, phase, step, REPLY_TOPIC);
    }

    static Message asCommand(Message message, String group, String phase, String step, String replyTo) {
        return message.withHeader("tallymq-saga-group", group)
                .withHeader("tallymq-saga-topic", message.topic())
                .withHeader("tallymq-saga-name", "order")
                .withHeader("tallymq-saga-id", "17")
                .withHeader("tallymq-saga-phase", phase)
                .withHeader("tallymq-saga-step", step)
                .withHeader("tallymq-saga-reply-to", replyTo)
                .withHeader("tallymq-saga-results", "[]");
    }

    private static List<String> notes() {
        return app.db.queryForList("SELECT label FROM note ORDER BY label", String.class);
    }
}
