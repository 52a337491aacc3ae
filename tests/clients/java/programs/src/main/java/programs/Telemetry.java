package programs;

import static programs.Protocol.emit;

import ch.qos.logback.classic.Level;
import ch.qos.logback.classic.Logger;
import ch.qos.logback.classic.spi.ILoggingEvent;
import ch.qos.logback.core.AppenderBase;
import io.micrometer.observation.Observation;
import io.micrometer.observation.ObservationHandler;
import io.micrometer.observation.ObservationRegistry;
import io.micrometer.observation.transport.ReceiverContext;
import io.micrometer.tracing.handler.DefaultTracingObservationHandler;
import io.micrometer.tracing.handler.PropagatingReceiverTracingObservationHandler;
import io.micrometer.tracing.handler.PropagatingSenderTracingObservationHandler;
import io.micrometer.tracing.otel.bridge.OtelCurrentTraceContext;
import io.micrometer.tracing.otel.bridge.OtelPropagator;
import io.micrometer.tracing.otel.bridge.OtelTracer;
import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.propagation.W3CTraceContextPropagator;
import io.opentelemetry.context.propagation.ContextPropagators;
import io.opentelemetry.sdk.common.CompletableResultCode;
import io.opentelemetry.sdk.trace.SdkTracerProvider;
import io.opentelemetry.sdk.trace.data.SpanData;
import io.opentelemetry.sdk.trace.export.SimpleSpanProcessor;
import io.opentelemetry.sdk.trace.export.SpanExporter;
import java.util.Collection;
import java.util.Collections;
import java.util.Map;
import javax.sql.DataSource;
import net.ttddyy.dsproxy.support.ProxyDataSourceBuilder;
import net.ttddyy.observation.tracing.DataSourceObservationListener;
import org.slf4j.LoggerFactory;
import org.slf4j.bridge.SLF4JBridgeHandler;

/** Micrometer Tracing on OpenTelemetry, wired as by Spring Boot. Spans and log lines become events. */
final class Telemetry {
    final ObservationRegistry registry = ObservationRegistry.create();

    /** Turns tracing on, and returns a view of the pool that has a span for each statement. */
    DataSource trace(DataSource pool) {
        var sdk = SdkTracerProvider.builder()
                .addSpanProcessor(SimpleSpanProcessor.create(new Exporter()))
                .build()
                .get("conformance");
        var tracer = new OtelTracer(sdk, new OtelCurrentTraceContext(), event -> {});
        var propagator = new OtelPropagator(ContextPropagators.create(W3CTraceContextPropagator.getInstance()), sdk);
        registry.observationConfig()
                .observationHandler(new ObservationHandler.FirstMatchingCompositeObservationHandler(
                        new PropagatingReceiverTracingObservationHandler<>(tracer, propagator),
                        new PropagatingSenderTracingObservationHandler<>(tracer, propagator),
                        new DefaultTracingObservationHandler(tracer)));
        if (pool == null) {
            return null;
        }
        return ProxyDataSourceBuilder.create("pool", pool)
                .listener(new DataSourceObservationListener(registry))
                .build();
    }

    /** Returns a thread that works inside a trace, as that of a web server does. */
    Thread request(String traceparent, Runnable work) {
        var context = new ReceiverContext<Map<String, String>>(Map::get);
        context.setCarrier(Collections.singletonMap("traceparent", traceparent));
        return new Thread(() -> Observation.createNotStarted("request", () -> context, registry).observe(work));
    }

    static String traceId() {
        var current = Span.current().getSpanContext();
        return current.isValid() ? current.getTraceId() : "";
    }

    static void reportLogs() {
        SLF4JBridgeHandler.removeHandlersForRootLogger();
        SLF4JBridgeHandler.install();
        var appender = new AppenderBase<ILoggingEvent>() {
            @Override
            protected void append(ILoggingEvent line) {
                String level = line.getLevel().equals(Level.ERROR) ? "error" : "warning";
                emit(Map.of("event", "log", "level", level, "text", line.getFormattedMessage(), "trace_id", traceId()));
            }
        };
        appender.start();
        ((Logger) LoggerFactory.getLogger("tallymq")).addAppender(appender);
    }

    private static final class Exporter implements SpanExporter {
        @Override
        public CompletableResultCode export(Collection<SpanData> spans) {
            spans.forEach(span -> emit(Map.of("event", "span", "name", span.getName(), "trace_id", span.getTraceId())));
            return flush();
        }

        @Override
        public CompletableResultCode flush() {
            return CompletableResultCode.ofSuccess();
        }

        @Override
        public CompletableResultCode shutdown() {
            return flush();
        }
    }
}
