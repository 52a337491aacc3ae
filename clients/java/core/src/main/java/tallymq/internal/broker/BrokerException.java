package tallymq.internal.broker;

import com.google.protobuf.InvalidProtocolBufferException;
import io.grpc.Metadata;
import io.grpc.Status;
import java.time.Instant;
import java.util.Map;
import java.util.Set;
import org.jspecify.annotations.Nullable;
import tallymq.TallyException;
import tallymq.internal.common.Causes;
import tallymq.v1.ErrorInfo;

/** A call's failure, with the details that the broker has sent. */
final class BrokerException extends TallyException {
    private static final long serialVersionUID = 1;
    private static final Metadata.Key<byte[]> DETAILS =
            Metadata.Key.of("grpc-status-details-bin", Metadata.BINARY_BYTE_MARSHALLER);
    static final Set<Status.Code> CONNECTION_FAILURES = Set.of(
            Status.Code.UNAVAILABLE,
            Status.Code.DEADLINE_EXCEEDED,
            Status.Code.CANCELLED,
            Status.Code.INTERNAL,
            Status.Code.UNKNOWN);

    private final Status.Code code;
    private final String name;
    private final Map<String, String> details;

    static BrokerException of(String node, Throwable cause) {
        ErrorInfo info = errorInfo(Status.trailersFromThrowable(cause));
        String text = info.getReason().isEmpty()
                ? "The broker at " + node + " did not answer. If this lasts, check the nodes and the TLS settings: "
                        + Causes.describe(cause)
                : String.valueOf(Status.fromThrowable(cause).getDescription());
        // Only the simple API puts the name into the text.
        return new BrokerException(
                text.contains(info.getReason()) ? text : info.getReason() + ": " + text, cause, info);
    }

    /**
     * Returns the code of a call's failure. A node ends a silent connection with the HTTP/2 error ENHANCE_YOUR_CALM,
     * which gRPC reports as RESOURCE_EXHAUSTED. Only the text tells it from a message that is too large.
     */
    static Status.Code codeOf(Throwable cause) {
        Status status = Status.fromThrowable(cause);
        boolean isDropped = status.getCode() == Status.Code.RESOURCE_EXHAUSTED
                && String.valueOf(status.getDescription()).contains("HTTP/2 error code: ENHANCE_YOUR_CALM")
                && errorInfo(Status.trailersFromThrowable(cause)).getReason().isEmpty();
        return isDropped ? Status.Code.UNAVAILABLE : status.getCode();
    }

    static BrokerException expiredCertificate(Instant expiry, Throwable cause) {
        String text = "UNAUTHENTICATED: The client's certificate expired at " + expiry + ". Renew it.";
        return new BrokerException(
                text, cause, ErrorInfo.newBuilder().setReason("UNAUTHENTICATED").build());
    }

    private BrokerException(String text, Throwable cause, ErrorInfo info) {
        super(text, cause);
        code = codeOf(cause);
        name = info.getReason();
        details = Map.copyOf(info.getMetadataMap());
    }

    @Override
    public String errorName() {
        return name;
    }

    @Override
    public boolean isRetryable() {
        return name.isEmpty() ? CONNECTION_FAILURES.contains(code) : Boolean.parseBoolean(details.get("retryable"));
    }

    boolean suggestsAnotherNode() {
        return CONNECTION_FAILURES.contains(code);
    }

    /** A rotation may also move to another user, and take the grants of the old one away. */
    boolean suggestsAnotherToken() {
        return code == Status.Code.UNAUTHENTICATED || code == Status.Code.PERMISSION_DENIED;
    }

    boolean isBrokenConnection() {
        return name.isEmpty() && suggestsAnotherNode() && code != Status.Code.DEADLINE_EXCEEDED;
    }

    long retryAfterMs() {
        return Long.parseLong(details.getOrDefault("retry_after_ms", "0"));
    }

    private static ErrorInfo errorInfo(@Nullable Metadata trailers) {
        byte[] status = trailers == null ? null : trailers.get(DETAILS);
        try {
            if (status != null) {
                for (var detail : tallymq.v1.Status.parseFrom(status).getDetailsList()) {
                    if (detail.getTypeUrl().endsWith("/google.rpc.ErrorInfo")) {
                        return ErrorInfo.parseFrom(detail.getValue());
                    }
                }
            }
        } catch (InvalidProtocolBufferException fromAProxy) {
            // The gRPC code decides alone.
        }
        return ErrorInfo.getDefaultInstance();
    }
}
