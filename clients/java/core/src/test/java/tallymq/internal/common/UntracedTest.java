package tallymq.internal.common;

import static org.assertj.core.api.Assertions.assertThat;

import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.SpanContext;
import org.junit.jupiter.api.Test;

class UntracedTest {
    @Test
    void eachUseHasAnUnsampledTraceOfItsOwn() {
        SpanContext first = parentInOneUse();
        assertThat(first.isValid()).isTrue();
        assertThat(first.isSampled()).isFalse();
        assertThat(parentInOneUse().getTraceId()).isNotEqualTo(first.getTraceId());
    }

    private static SpanContext parentInOneUse() {
        try (var _ = new Untraced()) {
            return Span.current().getSpanContext();
        }
    }
}
