package tallymq.internal.common;

import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.SpanContext;
import io.opentelemetry.api.trace.TraceFlags;
import io.opentelemetry.api.trace.TraceState;

/** Marks the library's own use of the pool on this thread, so that an instrumented driver starts no traces for it. */
public final class Untraced implements AutoCloseable {
    private static final boolean HAS_OPEN_TELEMETRY =
            Untraced.class.getResource("/io/opentelemetry/api/trace/Span.class") != null;
    private static final ThreadLocal<Boolean> IS_ACTIVE = ThreadLocal.withInitial(() -> false);

    private final boolean wasActive = isActive();
    private final Runnable restoreSpan = HAS_OPEN_TELEMETRY ? UnsampledParent.makeCurrent() : () -> {};

    public Untraced() {
        IS_ACTIVE.set(true);
    }

    public static boolean isActive() {
        return IS_ACTIVE.get();
    }

    @Override
    public void close() {
        IS_ACTIVE.set(wasActive);
        restoreSpan.run();
    }

    /** OpenTelemetry has no public switch for this, but its default sampler follows the parent. */
    private static final class UnsampledParent {
        private static final Span SPAN = Span.wrap(
                SpanContext.create("1".repeat(32), "1".repeat(16), TraceFlags.getDefault(), TraceState.getDefault()));

        @SuppressWarnings("MustBeClosedChecker") // The result closes it.
        static Runnable makeCurrent() {
            return SPAN.makeCurrent()::close;
        }
    }
}
