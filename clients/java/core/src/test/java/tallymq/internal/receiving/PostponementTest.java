package tallymq.internal.receiving;

import static org.assertj.core.api.Assertions.assertThat;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import tallymq.internal.common.Deadline;
import tallymq.v1.ReceivedMessage;

class PostponementTest {
    @ParameterizedTest
    @CsvSource({"3600000, 1000, 1", "3600000, 1001, 2", "10000, 100, 1", "10000, 101, 2", "0, 1, 2"})
    void aMessageSharesACallOnlyIfThatDelaysItLittle(long delayMs, long gapMs, int calls) {
        var both = List.of(dueAfter(delayMs + gapMs), dueAfter(delayMs));
        assertThat(Postponement.calls(both)).hasSize(calls);
    }

    @Test
    void smallGapsDoNotAddUp() {
        Postponement first = dueAfter(3_600_000);
        Postponement second = dueAfter(3_600_600);
        Postponement third = dueAfter(3_601_200);
        assertThat(Postponement.calls(List.of(third, second, first)))
                .containsExactly(List.of(first, second), List.of(third));
    }

    @Test
    void equalShortDelaysShareACallAlthoughTheyBeganAtDifferentTimes() {
        Postponement first = dueAfter(50);
        var later = new Deadline(Duration.ofMillis(70).toNanos());
        var second = new Postponement(first.message(), first.delay(), later, new CompletableFuture<>());
        assertThat(Postponement.calls(List.of(first, second))).hasSize(1);
    }

    private static Postponement dueAfter(long delayMs) {
        var message = new Received(ReceivedMessage.getDefaultInstance());
        Duration delay = Duration.ofMillis(delayMs);
        return new Postponement(message, delay, new Deadline(delay.toNanos()), new CompletableFuture<>());
    }
}
