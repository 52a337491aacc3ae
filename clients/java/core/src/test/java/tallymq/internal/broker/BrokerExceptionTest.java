package tallymq.internal.broker;

import static org.assertj.core.api.Assertions.assertThat;

import io.grpc.Metadata;
import io.grpc.Status;
import org.junit.jupiter.api.Test;
import tallymq.v1.Any;
import tallymq.v1.ErrorInfo;

/** RESOURCE_EXHAUSTED has other causes than a node's GOAWAY. */
class BrokerExceptionTest {
    @Test
    void aQuotasRefusalIsNoFaultOfTheNode() {
        var info = ErrorInfo.newBuilder().setReason("QUOTA_EXCEEDED").build();
        var detail = Any.newBuilder()
                .setTypeUrl("type.googleapis.com/google.rpc.ErrorInfo")
                .setValue(info.toByteString());
        var trailers = new Metadata();
        trailers.put(
                Metadata.Key.of("grpc-status-details-bin", Metadata.BINARY_BYTE_MARSHALLER),
                tallymq.v1.Status.newBuilder().addDetails(detail).build().toByteArray());
        var error = BrokerException.of("node", Status.RESOURCE_EXHAUSTED.asException(trailers));
        assertThat(error.errorName()).isEqualTo("QUOTA_EXCEEDED");
        assertThat(error.suggestsAnotherNode()).isFalse();
    }

    @Test
    void aMessageThatIsTooLargeIsNotRepeated() {
        Status tooLarge = Status.RESOURCE_EXHAUSTED.withDescription("gRPC message exceeds maximum size");
        assertThat(BrokerException.of("node", tooLarge.asException()).isRetryable())
                .isFalse();
    }
}
