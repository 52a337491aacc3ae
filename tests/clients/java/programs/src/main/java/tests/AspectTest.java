package tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.PersistenceContext;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import org.aopalliance.intercept.MethodInterceptor;
import org.apache.ibatis.annotations.Insert;
import org.apache.ibatis.annotations.Select;
import org.apache.ibatis.mapping.Environment;
import org.apache.ibatis.session.Configuration;
import org.apache.ibatis.session.ExecutorType;
import org.apache.ibatis.session.SqlSessionFactoryBuilder;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.EnumSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.mybatis.spring.SqlSessionTemplate;
import org.mybatis.spring.transaction.SpringManagedTransactionFactory;
import org.springframework.aop.ProxyMethodInvocation;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.aop.scope.ScopedObject;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.context.ApplicationEventPublisher;
import org.springframework.context.annotation.Scope;
import org.springframework.context.annotation.ScopedProxyMode;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalEventListener;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import programs.Note;
import programs.Services;
import programs.Wallet;
import tallymq.Delivery;
import tallymq.Message;
import tallymq.Tally;
import tallymq.spring.TallyListener;

/** Aspects that repeat a listener, as {@code @Retryable} does, or fan out. Each call that throws is rolled back. */
class AspectTest {
    @AutoClose
    private final Logs logs = new Logs();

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
            for (String expected : List.of("plain1", "sql1", "callback1", "marked2")) {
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
        assertThat(logs.has("cannot be undone", "rollback-only")).isTrue();
        assertThat(logs.errors()).as("the errors about tries that were repeated with success").isEmpty();
    }

    /** Calls the listener for each word. It notes each failure in the transaction, and goes on. */
    static class FanOut implements BeanPostProcessor {
        @Autowired
        ObjectProvider<JdbcTemplate> db;

        @Override
        public Object postProcessAfterInitialization(Object bean, String name) {
            if (!(bean instanceof Noting) || bean instanceof ScopedObject) {
                return bean;
            }
            var factory = new ProxyFactory(bean);
            factory.addAdvice((MethodInterceptor) call -> {
                for (String word : call.getArguments()[0].toString().split(" ")) {
                    if (catchThrowable(((ProxyMethodInvocation) call).invocableClone(word)::proceed) != null) {
                        db.getObject().update("INSERT INTO word VALUES ('noted')");
                    }
                }
                return null;
            });
            return factory.getProxy();
        }
    }

    static class Noting extends ListenerTest.Recording {
        @TallyListener(topic = "${topic}")
        public void receive(String word) {
            db.update("INSERT INTO word VALUES (?)", word);
            if (word.equals("fail")) {
                throw new IllegalStateException("the mail server is busy");
            }
        }
    }

    @Test
    void eachFailedCallIsRolledBackAndWhatTheAspectWritesStays() throws Exception {
        try (App app = new App().start(FanOut.class, Noting.class, ListenerTest.Calls.class)) {
            assertThat(wordsAfter(app, "a b b")).containsExactly("a", "b", "b");
            assertThat(wordsAfter(app, "fail")).containsExactly("noted");
            assertThat(wordsAfter(app, "fail a")).containsExactly("a", "noted");
            assertThat(wordsAfter(app, "a fail fail")).containsExactly("a", "noted", "noted");
        }
    }

    /** Repeats a call that has succeeded, as a retry does if an aspect inside it fails, and swallows any failure. */
    static class Twice implements BeanPostProcessor {
        @Override
        public Object postProcessAfterInitialization(Object bean, String name) {
            if (!(bean instanceof Noting)) {
                return bean;
            }
            var factory = new ProxyFactory(bean);
            factory.addAdvice((MethodInterceptor) call -> {
                ((ProxyMethodInvocation) call).invocableClone().proceed();
                catchThrowable(call::proceed);
                return null;
            });
            return factory.getProxy();
        }
    }

    @AnyPlatform
    @Test
    void anAspectMayHandleAMessageTwiceOnlyOnRequest() throws Exception {
        try (App app = new App().start(Twice.class, Keeping.class, ListenerTest.Calls.class)) {
            assertThat(wordsAfter(app, "a")).containsExactly("a", "a");
        }
        String once = "tallymq.listener.max-attempts=1";
        try (App app = new App(once).start(Twice.class, Noting.class, ListenerTest.Calls.class)) {
            app.send(app.message("b"));
            App.await("the dead letter", () -> app.deadLetterReasons().contains("keepFailedTries"));
            assertThat(app.db.queryForList("SELECT 1 FROM word WHERE label = 'b'")).isEmpty();
        }
    }

    interface Words {
        @Insert("INSERT INTO word VALUES (#{label})")
        void add(String label);

        @Select("SELECT COUNT(*) FROM word WHERE label = #{label}")
        int count(String label);
    }

    /** Writes each word once, and fails its first try. */
    static class Mapping extends Noting {
        private final Set<String> tried = ConcurrentHashMap.newKeySet();

        @Autowired
        Words words;

        @Override
        public void receive(String word) {
            if (words.count(word) == 0) {
                words.add(word);
            }
            words.add("+");
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                @Override
                public void afterCompletion(int status) {
                    calls.seen.add(word + (status == STATUS_COMMITTED ? " committed" : " rolled back"));
                }
            });
            if (word.equals("read")) {
                words.count(word); // The session now caches that the row exists.
            }
            if (tried.add(word)) {
                throw new IllegalStateException("the mail server is busy");
            }
        }
    }

    @ParameterizedTest
    @EnumSource(names = {"SIMPLE", "BATCH"})
    void aFailedTryLeavesNothingInMyBatisAndItsCallbacksSeeARollback(ExecutorType executor) throws Exception {
        var app = new App("tallymq.listener.max-attempts=1");
        var settings = new Configuration(
                new Environment("test", new SpringManagedTransactionFactory(), app.db.getDataSource()));
        settings.addMapper(Words.class);
        var sessions = new SqlSessionTemplate(new SqlSessionFactoryBuilder().build(settings), executor);
        app.context.registerBean(Words.class, () -> sessions.getMapper(Words.class));
        try (App started = app.start(FanOut.class, Mapping.class, ListenerTest.Calls.class)) {
            assertThat(wordsAfter(app, "a a")).containsExactlyInAnyOrder("a", "+", "noted");
            var calls = app.context.getBean(ListenerTest.Calls.class).seen;
            assertThat(List.of(App.take(calls), App.take(calls))).containsExactly("a rolled back", "a committed");
            // The session of the first call is older than the failed try, which ends with a write or a read.
            assertThat(wordsAfter(app, "a b b")).containsExactlyInAnyOrder("a", "b", "+", "+", "noted");
            assertThat(wordsAfter(app, "a read read")).containsExactlyInAnyOrder("a", "read", "+", "+", "noted");
        }
    }

    static class Keeping extends Noting {
        @Override
        @TallyListener(topic = "${topic}", keepFailedTries = true)
        public void receive(String word) {
            super.receive(word);
        }
    }

    @Test
    void aListenerCanKeepItsFailedTries() throws Exception {
        try (App app = new App().start(FanOut.class, Keeping.class, ListenerTest.Calls.class)) {
            assertThat(wordsAfter(app, "fail fail")).containsExactly("fail", "fail", "noted", "noted");
        }
    }

    @AnyPlatform
    @Test
    void tenMessagesAMinuteAreReportedIfAnAspectSwallowsTheirFailure() throws Exception {
        try (App app = new App().start(FanOut.class, Noting.class, ListenerTest.Calls.class)) {
            wordsAfter(app, "a");
            assertThat(logs.errors()).isEmpty();
            for (int sent = 0; sent < 11; sent++) {
                wordsAfter(app, "fail a");
            }
        }
        assertThat(logs.errors()).hasSize(10).allMatch(line -> line.matches(".*message \\w{32} .*keepFailedTries.*"));
    }

    /** Calls the listener once and passes its failure on, as {@code @Timed} does. */
    static class Timing implements BeanPostProcessor {
        @Override
        public Object postProcessAfterInitialization(Object bean, String name) {
            if (!(bean instanceof Noting)) {
                return bean;
            }
            var factory = new ProxyFactory(bean);
            factory.addAdvice((MethodInterceptor) call -> call.proceed());
            return factory.getProxy();
        }
    }

    /** Locks the row of its word, raises an event, and fails. */
    static class Declining extends Noting {
        @Autowired
        ApplicationEventPublisher events;

        @Override
        public void receive(String word) {
            calls.seen.add("call " + word);
            db.update("UPDATE bill_state SET label = 'charged' WHERE id = ?", word);
            events.publishEvent(word);
            throw new IllegalStateException("the card was declined");
        }
    }

    static class Audit extends ListenerTest.Recording {
        @Transactional(propagation = Propagation.REQUIRES_NEW)
        @TransactionalEventListener(phase = TransactionPhase.AFTER_ROLLBACK)
        public void failed(String word) {
            db.update("UPDATE bill_state SET label = 'failed' WHERE id = ?", word.equals("retried") ? "log" : word);
            calls.seen.add("audit " + word);
        }
    }

    /** Only an audit between two calls runs beside the listener's locks, and so writes another row. */
    @ParameterizedTest
    @CsvSource({
        "tests.AspectTest$Timing, last, call last;audit last",
        "tests.AspectTest$FanOut, last, call last;audit last",
        "tests.AspectTest$FanOut, retried last, call retried;audit retried;call last;audit last"
    })
    void anAuditAfterTheRollbackOfACallCommitsByItself(Class<?> aspect, String body, String order) throws Exception {
        var app = new App("tallymq.listener.max-attempts=1");
        app.db.execute("CREATE TABLE IF NOT EXISTS word (label VARCHAR(10))");
        app.db.execute("DROP TABLE IF EXISTS bill_state");
        app.db.execute("CREATE TABLE bill_state (id VARCHAR(10) PRIMARY KEY, label VARCHAR(10))");
        app.db.update("INSERT INTO bill_state VALUES ('last', 'open'), ('retried', 'open'), ('log', 'open')");
        try (App started = app.start(aspect, Declining.class, Audit.class, ListenerTest.Calls.class)) {
            app.send(app.message(body));
            String audited = "SELECT 1 FROM bill_state WHERE label = 'failed'";
            App.await("the audit", () -> app.db.queryForList(audited).size() == body.split(" ").length);
            assertThat(app.context.getBean(ListenerTest.Calls.class).seen).containsExactly((Object[]) order.split(";"));
        }
    }

    /** Has the proxy of {@code @RefreshScope}, and a new target for each call. */
    @Scope(value = "prototype", proxyMode = ScopedProxyMode.TARGET_CLASS)
    static class Scoped extends Noting {}

    @Test
    void theFailedTriesOfAScopedBeanAreRolledBack() throws Exception {
        try (App app = new App().start(FanOut.class, Scoped.class, ListenerTest.Calls.class)) {
            assertThat(wordsAfter(app, "fail")).containsExactly("noted");
            assertThat(wordsAfter(app, "a fail")).containsExactly("a", "noted");
        }
    }

    /** Loads two entities, and changes them before and after the listener's two tries. */
    static class Charging implements BeanPostProcessor {
        @Override
        public Object postProcessAfterInitialization(Object bean, String name) {
            if (!(bean instanceof Crediting listener)) {
                return bean;
            }
            var factory = new ProxyFactory(bean);
            factory.addAdvice((MethodInterceptor) call -> {
                Wallet child = listener.entities.find(Wallet.class, call.getArguments()[0]);
                Wallet parent = child.parent;
                child.balance += 1;
                catchThrowable(((ProxyMethodInvocation) call).invocableClone()::proceed);
                call.proceed();
                child.balance += 10;
                parent.balance += 1;
                child.parent.balance += 10;
                return null;
            });
            return factory.getProxy();
        }
    }

    static class Crediting {
        private final AtomicBoolean hasFailed = new AtomicBoolean();

        @PersistenceContext
        EntityManager entities;

        @TallyListener(topic = "${topic}", maxAttempts = 1)
        public void receive(Integer id) {
            Wallet wallet = entities.find(Wallet.class, id);
            wallet.balance += 100;
            entities.flush();
            wallet.balance += 1000;
            if (!hasFailed.getAndSet(true)) {
                entities.persist(new Wallet());
                throw new IllegalStateException("the mail server is busy");
            }
        }
    }

    @Test
    void anOuterAspectsEntitiesOutlastTheRollbackOfATry() throws Exception {
        try (App app = new App(Services.pool(App.URL, 4), true).start(Charging.class, Crediting.class)) {
            app.db.execute("CREATE TABLE wallet (id INT PRIMARY KEY, parent_id INT, balance INT, version INT)");
            app.db.update("INSERT INTO wallet VALUES (1, 2, 0, 0), (2, NULL, 0, 0), (3, 2, 0, 0)");
            app.send(app.message(1));
            String changed = "SELECT 1 FROM wallet WHERE version > 0";
            App.await("the outcome", () -> logs.has("dead letter") || !app.db.queryForList(changed).isEmpty());
            assertThat(app.db.queryForList("SELECT balance FROM wallet ORDER BY id", Integer.class))
                    .containsExactly(1111, 11, 0);
        }
    }

    private static List<String> wordsAfter(App app, String body) throws Exception {
        String query = "SELECT label FROM word ORDER BY label";
        app.db.execute("CREATE TABLE IF NOT EXISTS word (label VARCHAR(10))");
        app.db.update("DELETE FROM word");
        app.send(app.message(body));
        App.await("the commit", () -> !app.db.queryForList(query).isEmpty());
        return app.db.queryForList(query, String.class);
    }
}
