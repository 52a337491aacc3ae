package tallymq.internal.sending;

import static org.assertj.core.api.Assertions.assertThat;

import java.time.Duration;
import java.time.temporal.ChronoUnit;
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
