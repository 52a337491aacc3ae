package tallymq.internal.broker;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.google.protobuf.ByteString;
import io.grpc.Metadata;
import io.grpc.Status;
import java.time.Duration;
import java.util.concurrent.CancellationException;
import org.junit.jupiter.api.Test;
import tallymq.TallyException;
import tallymq.v1.Any;
import tallymq.v1.ErrorInfo;

class CircuitBreakerTest {
    private static final Duration FOR_EVER = Duration.ofDays(1);
    private static final BrokerException NO_ANSWER = BrokerException.of("a", Status.UNAVAILABLE.asException());
    private static final BrokerException NO_LEADER = refusal(Status.UNAVAILABLE, "NOT_LEADER");

    private CircuitBreaker breaker = new CircuitBreaker(2, Duration.ZERO, FOR_EVER);

    @Test
    void whileNoNodeAnswersOnePublishAtATimeGoesOn() {
        var first = breaker.begin();
        var second = breaker.begin();
        first.noteFailedAttempt("a", NO_ANSWER);
        first.noteFailedAttempt("b", NO_ANSWER);
        assertThat(first.mayGoOn()).isTrue();
        assertThat(second.mayGoOn()).isFalse();
        second.end(NO_ANSWER);
        assertRefuses();

        first.end(NO_ANSWER);
        var probe = breaker.begin();
        assertRefuses();
        probe.end(null);
        assertClosed();
    }

    @Test
    void anAnswerOfAnyNodeShowsAnElection() {
        var publish = breaker.begin();
        publish.noteFailedAttempt("a", NO_ANSWER);
        publish.noteFailedAttempt("a", NO_ANSWER);
        publish.noteFailedAttempt("b", NO_LEADER);
        publish.noteFailedAttempt("b", NO_ANSWER);
        assertClosed();
    }

    @Test
    void theOnlyAddressMayFailForAMoment() {
        breaker = new CircuitBreaker(1, FOR_EVER, FOR_EVER);
        breaker.begin().noteFailedAttempt("a", NO_ANSWER);
        assertClosed();
    }

    @Test
    void aTimeoutOpensTheCircuitUnlessOthersSucceed() {
        var toOneShard = breaker.begin();
        breaker.begin().end(null);
        toOneShard.end(NO_LEADER);
        assertClosed();

        breaker.begin().end(NO_LEADER);
        var probe = breaker.begin();
        assertRefuses();
        probe.noteFailedAttempt("a", refusal(Status.RESOURCE_EXHAUSTED, "TOPIC_PAUSED"));
        assertClosed();
    }

    @Test
    void aCancelledPublishDoesNotBecomeTheProbe() {
        var cancelled = breaker.begin();
        breaker.begin().end(NO_ANSWER);
        cancelled.end(new CancellationException());
        assertThat(cancelled.mayGoOn()).isFalse();
        assertThat(breaker.begin().mayGoOn()).isTrue();
    }

    @Test
    void anOldOutageIsForgotten() {
        breaker = new CircuitBreaker(1, Duration.ZERO, Duration.ZERO);
        breaker.begin().end(NO_ANSWER);
        assertClosed();
    }

    private void assertRefuses() {
        assertThatThrownBy(breaker::begin)
                .isInstanceOfSatisfying(
                        TallyException.class,
                        error -> assertThat(error.isRetryable()).isTrue());
    }

    private void assertClosed() {
        assertThat(breaker.begin().mayGoOn()).isTrue();
        assertThat(breaker.begin().mayGoOn()).isTrue();
    }

    private static BrokerException refusal(Status status, String name) {
        ByteString info = ErrorInfo.newBuilder()
                .setReason(name)
                .putMetadata("retryable", "true")
                .build()
                .toByteString();
        var detail = Any.newBuilder().setTypeUrl("/google.rpc.ErrorInfo").setValue(info);
        var trailers = new Metadata();
        trailers.put(
                Metadata.Key.of("grpc-status-details-bin", Metadata.BINARY_BYTE_MARSHALLER),
                tallymq.v1.Status.newBuilder().addDetails(detail).build().toByteArray());
        return BrokerException.of("a", status.asException(trailers));
    }
}
