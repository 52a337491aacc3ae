package programs;

import com.google.gson.JsonNull;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import javax.sql.DataSource;
import org.springframework.boot.ApplicationArguments;
import org.springframework.boot.ApplicationContextFactory;
import org.springframework.boot.ApplicationRunner;
import org.springframework.boot.Banner;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.ssl.SslAutoConfiguration;
import org.springframework.boot.test.util.TestPropertyValues;
import org.springframework.context.ApplicationContext;
import org.springframework.context.ApplicationListener;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.event.ContextClosedEvent;
import org.springframework.test.util.ReflectionTestUtils;
import programs.Protocol.Body;
import programs.Protocol.Start;
import programs.Protocol.Values;
import tallymq.Delivery;
import tallymq.Tally;
import tallymq.spring.TallyListener;

/** The Spring application that a {@code start} command describes. */
final class SpringService {
    private SpringService() {}

    /** Gets the fields of the event {@code handling} that come from the payload. */
    interface Handler {
        void handle(Tally tally, Map<String, Object> fields, Delivery delivery) throws Exception;
    }

    record Labels(Tally tally, Handler handler) {
        @TallyListener(topic = "${topic}", tags = "${tags:}")
        void receive(Body body, Delivery delivery) throws Exception {
            handler.handle(tally, Map.of("label", body.label()), delivery);
        }
    }

    record NamedLabels(Tally tally, Handler handler) {
        @TallyListener(topic = "${topic}", group = "${group}")
        void receive(Body body, Delivery delivery) throws Exception {
            handler.handle(tally, Map.of("label", body.label()), delivery);
        }
    }

    record OtherLabels(Labels labels) {
        @TallyListener(topic = "${other-topic}")
        void receive(Body body, Delivery delivery) throws Exception {
            labels.receive(body, delivery);
        }
    }

    record Mailer(Tally tally, Handler handler) {
        @TallyListener(topic = "${topic}", transactional = false)
        void receive(Body body, Delivery delivery) throws Exception {
            handler.handle(tally, Map.of("label", body.label()), delivery);
        }
    }

    record BusyMailer(Tally tally, Handler handler) {
        @TallyListener(topic = "${topic}", transactional = false, keyRuns = true)
        void receive(Body body, Delivery delivery) throws Exception {
            handler.handle(tally, Map.of("label", body.label()), delivery);
        }
    }

    record Texts(Tally tally, Handler handler) {
        @TallyListener(topic = "${topic}")
        void receive(String text, Delivery delivery) throws Exception {
            handler.handle(tally, Map.of("label", delivery.key(), "text", text), delivery);
        }
    }

    record TypedValues(Tally tally, Handler handler) {
        @TallyListener(topic = "${topic}")
        void receive(Values values, Delivery delivery) throws Exception {
            handler.handle(tally, Map.of("label", delivery.key(), "values", values.format()), delivery);
        }
    }

    /** Returns a context that is not refreshed yet. */
    static AnnotationConfigApplicationContext context(Start start, DataSource pool, boolean jpa, Handler handler) {
        var context = Services.context(pool, jpa);
        var properties = new HashMap<String, String>();
        properties(start).forEach((name, value) -> {
            if (value != null) {
                properties.put(name, value.toString());
            }
        });
        TestPropertyValues.of(properties).applyTo(context);
        context.registerBean(Handler.class, () -> handler);
        if (!start.topic().isEmpty()) {
            context.register(listener(start));
        }
        Participants.register(context, start.sagaTopics());
        if (start.otherTopic() != null) {
            context.register(OtherLabels.class);
        }
        if (start.tls() != null) {
            context.register(SslAutoConfiguration.class);
        }
        return context;
    }

    /** Spring Boot needs a source, although the context has all its beans already. */
    static class Application {}

    /** Opens late, and closes in the earliest of Spring's hooks. */
    record Resource(long openingMs) implements ApplicationRunner, ApplicationListener<ContextClosedEvent> {
        @Override
        public void run(ApplicationArguments arguments) throws InterruptedException {
            Thread.sleep(openingMs);
            Protocol.emit(Map.of("event", "resource", "open", true));
        }

        @Override
        public void onApplicationEvent(ContextClosedEvent event) {
            Protocol.emit(Map.of("event", "resource", "open", false));
        }
    }

    /** Refreshes the context through Spring Boot, which calls the runners. */
    static void runWithResource(AnnotationConfigApplicationContext context, long openingMs) {
        context.registerBean(Resource.class, () -> new Resource(openingMs));
        var application = new SpringApplication(Application.class);
        application.setApplicationContextFactory(ApplicationContextFactory.of(() -> context));
        application.setEnvironment(context.getEnvironment());
        // Standard output carries the protocol, and Boot's listeners would reset the logging.
        application.setBannerMode(Banner.Mode.OFF);
        application.setListeners(List.of());
        application.setInitializers(List.of());
        application.run();
    }

    /** Returns the event {@code health}. */
    static Map<String, Object> health(ApplicationContext context) {
        Indication readiness = Indication.of(context.getBean("tallymqHealthIndicator"));
        Indication liveness = Indication.of(context.getBean("tallymqLivenessHealthIndicator"));
        Object oldest = JsonNull.INSTANCE;
        if (liveness.details().get("oldestHandler") instanceof Map<?, ?> handler) {
            oldest = Map.of("topic", handler.get("topic"), "running_ms", handler.get("runningMs"));
        }
        return Map.of(
                "event", "health",
                "live", liveness.isUp(),
                "ready", readiness.isUp(),
                "problems", List.copyOf(readiness.details().values()),
                "oldest_handler", oldest);
    }

    /** Boot 3 and 4 have their health classes in different packages. */
    private record Indication(boolean isUp, Map<String, ?> details) {
        static Indication of(Object indicator) {
            Object health = ReflectionTestUtils.invokeMethod(indicator, "health");
            Map<String, ?> details = ReflectionTestUtils.invokeMethod(health, "getDetails");
            return new Indication(health.toString().startsWith("UP"), details);
        }
    }

    private static Class<?> listener(Start start) {
        if (start.payload() != null) {
            return start.payload().equals("text") ? Texts.class : TypedValues.class;
        }
        if (start.database() != null) {
            return start.group() == null ? Labels.class : NamedLabels.class;
        }
        return start.keyRuns() ? BusyMailer.class : Mailer.class;
    }

    private static Map<String, Object> properties(Start start) {
        var all = new HashMap<String, Object>();
        all.put("topic", start.topic());
        all.put("other-topic", start.otherTopic());
        all.put("tallymq.nodes", start.node());
        all.put("group", start.group());
        all.put("tallymq.service", start.service());
        all.put("tallymq.mode", start.database() == null ? "no-database" : start.mode());
        all.put("tallymq.check-after", start.checkAfterMs());
        all.put("tallymq.token-file", start.tokenFile());
        all.put("tallymq.timeout", start.timeoutMs());
        all.put("tallymq.circuit-breaker", start.circuitBreaker());
        all.put("tallymq.fail-fast", start.failFast());
        all.put("tallymq.database-keepalive", start.databaseKeepalive());
        all.put("tallymq.database-tcp-timeout", start.databaseTcpTimeoutMs());
        all.put("tallymq.shutdown-timeout", start.shutdownTimeoutMs());
        all.put("tallymq.listener.lease", start.leaseMs());
        all.put("tallymq.listener.concurrency", start.workers());
        all.put("tallymq.listener.max-attempts", start.maxAttempts());
        all.put("tallymq.listener.timeout", start.handlerTimeoutMs());
        List<String> topics = Objects.requireNonNullElse(start.topics(), List.of());
        for (int index = 0; index < topics.size(); index++) {
            String topic = "tallymq.topics[" + index + "].";
            all.put(topic + "name", topics.get(index));
            all.put(topic + "order", "key");
            all.put(topic + "queues", 2);
        }
        if (start.everyOption()) {
            all.put("tags", "*");
            all.put("tallymq.keep-inbox", "1d");
        }
        if (start.tls() != null) {
            String bundle = "spring.ssl.bundle.pem.broker.";
            all.put("tallymq.ssl.bundle", "broker");
            all.put(bundle + "truststore.certificate", "file:" + start.tls().ca());
            all.put(bundle + "keystore.certificate", "file:" + start.tls().certificate());
            all.put(bundle + "keystore.private-key", "file:" + start.tls().key());
            all.put(bundle + "reload-on-update", true);
            all.put("spring.ssl.bundle.watch.file.quiet-period", "50ms"); // Spring would wait 10 s.
        }
        return all;
    }
}
