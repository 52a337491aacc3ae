package tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import jakarta.persistence.EntityManagerFactory;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.aopalliance.intercept.MethodInterceptor;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.aop.ProxyMethodInvocation;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import programs.Note;
import programs.Services;
import tallymq.Delivery;
import tallymq.Message;
import tallymq.Tally;
import tallymq.spring.TallyListener;

/** An aspect repeats a listener, as {@code @Retryable} does. The rows and messages of a failed try do not stay. */
class AspectTest {
    /** Tries twice, and then swallows the failure, as {@code @Recover} does. */
    static class Retries implements BeanPostProcessor {
        @Override
        public Object postProcessAfterInitialization(Object bean, String name) {
            if (!(bean instanceof Flaky)) {
                return bean;
            }
            var factory = new ProxyFactory(bean);
            factory.addAdvice((MethodInterceptor) call -> {
                var repeatable = (ProxyMethodInvocation) call;
                if (catchThrowable(repeatable.invocableClone()::proceed) != null) {
                    catchThrowable(repeatable.invocableClone()::proceed);
                }
                return null;
            });
            return factory.getProxy();
        }
    }

    static class Flaky extends ListenerTest.Recording {
        private final Set<String> tried = ConcurrentHashMap.newKeySet();

        @Autowired
        Tally tally;

        @Autowired
        Situations.Scopes in;

        @Autowired
        ObjectProvider<EntityManagerFactory> factory;

        @TallyListener(topic = "${topic}", tags = "work")
        public void receive(String how, Delivery delivery) throws Exception {
            db.update("INSERT INTO note VALUES (?)", how);
            factory.ifAvailable(found -> persist(found, how.toUpperCase()));
            Message answer = Message.of(delivery.topic(), how.substring(0, 1)).withKey("answers");
            if (how.equals("callback")) {
                Situations.before(() -> tally.publish(answer)).run();
            } else {
                tally.publish(answer);
            }
            if (tried.add(how)) {
                fail(how);
            }
            calls.seen.add(how + delivery.attempt());
        }

        private void fail(String how) throws Exception {
            switch (how) {
                case "sql" -> db.execute("SELECT * FROM missing");
                case "marked" -> in.required(() -> fail("plain"));
                default -> throw new IllegalStateException("the mail server is busy");
            }
        }

        private static void persist(EntityManagerFactory factory, String label) {
            var note = new Note();
            note.label = "+" + label;
            SharedEntityManagerCreator.createSharedEntityManager(factory).persist(note);
        }
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void aRepeatRollsBackOrElseFailsTheAttempt(boolean jpa) throws Exception {
        var app = new App(Services.pool(App.URL, 4), jpa, "tallymq.listener.min-backoff=10ms");
        app.db.execute("DROP TABLE IF EXISTS note");
        app.db.execute("CREATE TABLE note (label VARCHAR(10))");
        try (App started = app.start(
                Retries.class, Flaky.class, ListenerTest.Calls.class, Situations.Scopes.class, App.Collector.class)) {
            var calls = app.context.getBean(ListenerTest.Calls.class).seen;
            for (String expected : List.of("plain1", "sql1", "callback2", "marked2")) {
                String how = expected.substring(0, expected.length() - 1);
                app.send(app.message(how).withTag("work"));
                assertThat(App.take(calls)).isEqualTo(expected);
            }
            var answers = new StringBuilder();
            while (answers.indexOf("m") < 0) {
                Delivery delivery = app.next();
                if (delivery.key().equals("answers")) {
                    answers.append((char) delivery.body()[0]);
                }
            }
            assertThat(answers).hasToString("pscm");
            assertThat(app.db.queryForList("SELECT label FROM note", String.class))
                    .hasSize(jpa ? 8 : 4)
                    .doesNotHaveDuplicates();
        }
    }
}
