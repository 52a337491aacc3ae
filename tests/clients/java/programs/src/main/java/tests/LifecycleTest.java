package tests;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.config.BeanDefinition;
import org.springframework.beans.factory.support.BeanDefinitionRegistry;
import org.springframework.boot.CommandLineRunner;
import org.springframework.boot.availability.AvailabilityChangeEvent;
import org.springframework.boot.availability.ReadinessState;
import org.springframework.context.SmartLifecycle;
import org.springframework.context.event.ContextClosedEvent;
import org.springframework.context.event.EventListener;
import org.springframework.context.support.GenericApplicationContext;
import tallymq.Tally;

/** Listeners run only while the application is whole. */
@Tag("soak")
class LifecycleTest {
    @AnyPlatform
    @Test
    void listenersWaitForTheApplicationAndHealthNamesItsRunners() throws Exception {
        var booting = new App().asInBoot();
        booting.context.registerBean("warmUp", CommandLineRunner.class, () -> arguments -> {});
        try (App app = booting.start(App.Collector.class)) {
            app.send(app.message("A"));
            assertThat(hasListener(app)).isFalse();
            assertThat(app.health()).startsWith("DOWN").contains("warmUp", "start-handlers=early");
            assertThat(app.health("tallymqLiveness")).startsWith("UP");

            AvailabilityChangeEvent.publish(app.context, ReadinessState.ACCEPTING_TRAFFIC);
            AvailabilityChangeEvent.publish(app.context, ReadinessState.ACCEPTING_TRAFFIC);
            assertThat(hasListener(app)).isTrue();
            assertThat(app.drain()).isEqualTo("A");

            app.context.stop();
            app.context.start();
            assertThat(app.drain()).isEmpty();
        }
    }

    /** Spring Cloud Stream runs such an application for a binder, while its parent still starts. */
    @AnyPlatform
    @Test
    void aChildContextNeitherStartsNorStopsTheListeners() {
        try (App app = new App().asInBoot().start(App.Collector.class)) {
            try (var child = new GenericApplicationContext(app.context)) {
                child.refresh();
                AvailabilityChangeEvent.publish(child, ReadinessState.ACCEPTING_TRAFFIC);
                assertThat(hasListener(app)).isFalse();
                AvailabilityChangeEvent.publish(app.context, ReadinessState.ACCEPTING_TRAFFIC);
            }
            assertThat(hasListener(app)).isTrue();
        }
    }

    @AnyPlatform
    @Test
    void aContextThatReportsNoReadinessStartsItsListenersItself() {
        try (App app = new App().start(App.Collector.class)) {
            assertThat(hasListener(app)).isTrue();
        }
    }

    @AnyPlatform
    @Test
    void withEarlyARunnerAndAListenerOfTheClosingEventCanWaitForAMessage() {
        var wasListening = new AtomicBoolean();
        try (App app = new App("tallymq.start-handlers=early").asInBoot().start(App.Collector.class)) {
            assertThat(hasListener(app)).isTrue();
            app.context.addApplicationListener(event -> {
                if (event instanceof ContextClosedEvent) {
                    wasListening.set(hasListener(app));
                }
            });
        }
        assertThat(wasListening).isTrue();
    }

    @AnyPlatform
    @Test
    void neverStartsNoListener() {
        try (App app = new App("tallymq.start-handlers=never").start(App.Collector.class)) {
            AvailabilityChangeEvent.publish(app.context, ReadinessState.ACCEPTING_TRAFFIC);
            assertThat(hasListener(app)).isFalse();
            assertThat(app.health()).startsWith("UP");
        }
    }

    /** Notes each of Spring's ways to close a resource that comes while the listeners still run. */
    static class Resource implements SmartLifecycle, DisposableBean {
        final List<String> tooEarly = new CopyOnWriteArrayList<>();
        App app;

        @Autowired
        Tally tally;

        @EventListener(ContextClosedEvent.class)
        void onClose() {
            note("the event");
        }

        @Override
        public void start() {}

        @Override
        public void stop() {
            note("the lifecycle");
        }

        @Override
        public boolean isRunning() {
            return true;
        }

        @Override
        public void destroy() {
            tally.sendWithoutTransaction(app.message("last"));
        }

        private void note(String hook) {
            if (hasListener(app)) {
                tooEarly.add(hook);
            }
        }
    }

    @AnyPlatform
    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void aCloseStopsTheListenersFirstAndPublishingLast(boolean resourceIsFirst) throws Exception {
        var app = new App().asInBoot();
        Resource resource;
        try (app) {
            app.context.register(Resource.class, App.Collector.class);
            // Spring orders beans by their registration.
            app.context.addBeanFactoryPostProcessor(beans -> {
                var registry = (BeanDefinitionRegistry) beans;
                String last = resourceIsFirst ? "tallyRuntime" : beans.getBeanNamesForType(Resource.class)[0];
                BeanDefinition definition = registry.getBeanDefinition(last);
                registry.removeBeanDefinition(last);
                registry.registerBeanDefinition(last, definition);
            });
            resource = app.start().context.getBean(Resource.class);
            resource.app = app;
            AvailabilityChangeEvent.publish(app.context, ReadinessState.ACCEPTING_TRAFFIC);
            assertThat(hasListener(app)).isTrue();
        }
        assertThat(resource.tooEarly).isEmpty();
        try (App next = new App("topic=" + app.name).start(App.Collector.class)) {
            next.tally().sendWithoutTransaction(app.message("later"));
            assertThat(next.next().body()).asString(UTF_8).isEqualTo("last");
        }
    }

    private static boolean hasListener(App app) {
        return Thread.getAllStackTraces().keySet().stream()
                .anyMatch(thread -> thread.getName().startsWith("tallymq-fetch-" + app.name));
    }
}
