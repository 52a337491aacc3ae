package tallymq.internal.receiving;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;

class LostConnectionsTest {
    private final LostConnections losses = new LostConnections();

    @Test
    void aFullTableForgetsOnlyItsOldestMessage() {
        useFreeLosses("oldest");
        useFreeLosses("breaker");
        IntStream.range(1, LostConnections.MESSAGES_MAX).forEach(number -> losses.countLoss("other " + number));
        assertThat(losses.countLoss("breaker")).isFalse();
        assertThat(losses.countLoss("oldest")).isTrue();
    }

    @Test
    void aForgottenMessageHasItsFreeLossesAgain() {
        useFreeLosses("replayed");
        losses.forget("replayed");
        assertThat(losses.countLoss("replayed")).isTrue();
    }

    private void useFreeLosses(String id) {
        for (int count = 0; count < LostConnections.FREE_MAX; count++) {
            assertThat(losses.countLoss(id)).isTrue();
        }
    }
}
