package tallymq.internal.sending;

import static org.assertj.core.api.Assertions.assertThat;

import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.ArrayDeque;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(60)
class UnconfirmedTest {
    private static final Duration FOR_EVER = ChronoUnit.FOREVER.getDuration();

    private final Unconfirmed unconfirmed = new Unconfirmed(Duration.ofSeconds(6));

    @Test
    void aDecisionThatIsBeingSentFailsAFlushAtItsTimeout() {
        unconfirmed.send("a", 1, () -> {});
        assertThat(unconfirmed.flush(Duration.ofMillis(1))).isFalse();
        unconfirmed.confirm("a");
        assertThat(unconfirmed.flush(Duration.ZERO)).isTrue();
    }

    @Test
    void aFlushDoesNotWaitForALaterDecision() {
        var attempts = new AtomicInteger();
        unconfirmed.send("a", 1, () -> {
            if (attempts.incrementAndGet() == 1) {
                unconfirmed.giveUp("a");
            } else {
                unconfirmed.send("later", 1, () -> {});
                unconfirmed.confirm("a");
            }
        });
        assertThat(unconfirmed.flush(FOR_EVER)).isTrue();
    }

    @Test
    void repeatsOfOneDecisionDoNotUseUpTheMemory() {
        unconfirmed.send("a", 10 << 10, () -> unconfirmed.giveUp("a"));
        assertThat(unconfirmed.flush(FOR_EVER)).isFalse();
        assertThat(unconfirmed.flush(FOR_EVER)).isFalse();
        unconfirmed.confirm("a");
        assertThat(unconfirmed.flush(FOR_EVER)).isTrue();
    }

    @Test
    void aDecisionBeyondTheMemoryLimitStillFailsAFlush() {
        var attempts = new AtomicInteger();
        unconfirmed.send("a", 17 << 10, attempts::incrementAndGet);
        unconfirmed.giveUp("a");
        assertThat(unconfirmed.flush(FOR_EVER)).isFalse();
        assertThat(attempts).hasValue(1);
    }

    @Test
    void theChecksOfDroppedDecisionsGetTheirTimeAfterTheOutage() throws InterruptedException {
        Duration checksMayTake = Duration.ofSeconds(2);
        var hasty = new Unconfirmed(checksMayTake.minus(Unconfirmed.CHECK_TIME));
        for (String id : List.of("kept", "dropped")) {
            hasty.send(id, 10 << 10, () -> {});
            hasty.giveUp(id);
        }
        Thread.sleep(checksMayTake.plusMillis(10)); // The outage outlasts that time.
        hasty.confirm("kept");
        assertThat(hasty.flush(FOR_EVER)).isFalse();
    }

    @Test
    void aRepeatOfADecisionThatTheBrokerHasForgottenFailsNoFlush() {
        var errors = new ArrayDeque<>(List.of("", "HANDLE_EXPIRED"));
        unconfirmed.send("a", 1, () -> unconfirmed.noteFailure("a", errors.remove()));
        assertThat(unconfirmed.flush(FOR_EVER)).isTrue();
    }

    @Test
    void afterACloseAFlushSaysAtOnceThatSomethingWasLeft() {
        unconfirmed.send("a", 1, () -> {});
        unconfirmed.close();
        assertThat(unconfirmed.flush(FOR_EVER)).isFalse();
    }

    @Test
    void anInterruptEndsAFlushAndIsKept() {
        unconfirmed.send("a", 1, () -> {});
        Thread.currentThread().interrupt();
        assertThat(unconfirmed.flush(FOR_EVER)).isFalse();
        assertThat(Thread.interrupted()).isTrue();
    }
}
