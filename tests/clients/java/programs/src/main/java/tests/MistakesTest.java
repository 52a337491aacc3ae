package tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import jakarta.persistence.EntityManagerFactory;
import java.io.IOException;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.FutureTask;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.LazyInitializationBeanFactoryPostProcessor;
import org.springframework.context.annotation.Lazy;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.scheduling.annotation.Async;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalEventListener;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import programs.Services;
import tallymq.Tally;
import tallymq.spring.TallyListener;

/** An application that ignores the guide. Each mistake is harmless, refused or logged. */
class MistakesTest {
    abstract static class Publishing {
        @Autowired
        Tally tally;

        @Value("${topic}")
        String topic;
    }

    static class AfterCommit extends Publishing {
        @TransactionalEventListener
        public void on(String event) {
            List.of(event).forEach(each -> tally.publish(topic, "k", each));
        }
    }

    @Test
    void aPublishWithoutATransactionIsLoggedThoughNoCallerSeesIt() throws Exception {
        try (var logs = new Logs();
                App app = new App().start(AfterCommit.class, App.Collector.class)) {
            app.transactions().executeWithoutResult(status -> app.context.publishEvent("paid"));
            new FutureTask<>(() -> app.tally().publish(app.message("A")), null).run();
            assertThat(logs.errors()).filteredOn(line -> line.contains("is not sent")).hasSize(2);
            assertThat(app.drain()).isEmpty();
        }
    }

    static class RightCalls extends Publishing {
        @Lazy
        @Autowired
        RightCalls self;

        public void byField() {
            self.pay("A");
        }

        public void byLookup(App app) {
            app.context.getBean(RightCalls.class).pay("B");
        }

        @Async
        public void byTemplate(App app) {
            app.transactions().executeWithoutResult(status -> pay("C"));
        }

        public void inCallersTransaction() {
            pay("D");
        }

        @Transactional
        public void pay(String letter) {
            tally.publish(topic, "k", letter);
        }
    }

    @Test
    void otherWaysToGetATransactionAreAccepted() throws Exception {
        try (App app = new App().start(RightCalls.class, App.Collector.class)) {
            RightCalls calls = app.context.getBean(RightCalls.class);
            calls.byField();
            calls.byLookup(app);
            calls.byTemplate(app);
            app.transactions().executeWithoutResult(status -> calls.inCallersTransaction());
            assertThat(app.drain()).isEqualTo("ABCD");
        }
    }

    static class RightEvents extends Publishing {
        @TransactionalEventListener(phase = TransactionPhase.BEFORE_COMMIT)
        public void before(String event) {
            tally.publish(topic, "k", "A");
        }

        @TransactionalEventListener
        @Transactional(propagation = Propagation.REQUIRES_NEW)
        public void after(String event) {
            tally.publish(topic, "k", "B");
        }

        @TransactionalEventListener
        public void unrelated(String event) {}
    }

    @Test
    void anEventListenerWithATransactionPublishes() throws Exception {
        try (App app = new App().start(RightEvents.class, App.Collector.class)) {
            app.transactions().executeWithoutResult(status -> app.context.publishEvent("paid"));
            assertThat(app.drain()).isEqualTo("AB");
        }
    }

    @Test
    void aCaughtRefusalRollsBackTheTransactionOfAnotherDataSource() {
        var app = new App("tallymq.transaction-manager=jdbcTransactionManager");
        var db = new JdbcTemplate(new DriverManagerDataSource(App.URL));
        var other = new JdbcTransactionManager(db.getDataSource());
        app.context.registerBean("other", JdbcTransactionManager.class, () -> other);
        try (var logs = new Logs();
                App started = app.start()) {
            createTable(app);
            Throwable error = catchThrowable(() -> new TransactionTemplate(other).executeWithoutResult(status -> {
                db.update("INSERT INTO " + app.name + " VALUES ('A')");
                catchThrowable(() -> app.tally().publish(app.message("A")));
            }));
            assertThat(rows(app)).isEmpty();
            assertThat(error).hasMessageContaining("data source");
            assertThat(logs.errors()).singleElement().asString().contains("data source");
        }
    }

    static class Careless extends Publishing {
        @Autowired
        JdbcTemplate db;

        @Autowired
        Situations.Scopes in;

        @Transactional
        @TallyListener(topic = "${topic}", maxAttempts = 2)
        public void receive(String how) throws Exception {
            App.Work insert = () -> db.update("INSERT INTO " + topic + " VALUES (?)", how);
            App.Work fail = () -> db.execute("no SQL");
            insert.run();
            switch (how) {
                case "checked" -> throw new IOException();
                case "swallowed" -> catchThrowable(() -> in.required(fail));
                case "new" -> {
                    in.fresh(insert);
                    fail.run();
                }
                case "late" -> Situations.before(() -> receive("new")).run();
                default -> in.nested(() -> {});
            }
        }
    }

    static class Auditing extends Careless {
        @Override
        @TallyListener(topic = "${topic}", maxAttempts = 2, allowNewTransactions = true)
        public void receive(String how) throws Exception {
            super.receive(how);
        }
    }

    @ParameterizedTest
    @CsvSource({"tests.MistakesTest$Careless, last", "tests.MistakesTest$Auditing, last new new new new"})
    void aFailedListenerLeavesRowsOnlyOnRequest(Class<?> bean, String expected) throws Exception {
        var app = new App(Services.pool(App.URL, 2), false, "tallymq.listener.min-backoff=10ms");
        try (var logs = new Logs();
                App started = app.start(Situations.Scopes.class, bean)) {
            createTable(app);
            List.of("checked", "swallowed", "new", "late", "last")
                    .forEach(how -> app.send(app.message(how)));
            App.await("the last row", () -> rows(app).contains("last"));
            assertThat(rows(app)).containsExactly(expected.split(" "));
            assertThat(logs.events())
                    .filteredOn(line -> line.getThrowableProxy() != null)
                    .anyMatch(line -> String.valueOf(line.getThrowableProxy().getMessage()).contains("add noRollbackFor"));
        }
    }

    static class AbstractPayload {
        interface Event {}

        @TallyListener(topic = "${topic}")
        public void receive(Event event) {}
    }

    @Transactional
    static class FinalOnProxy {
        @TallyListener(topic = "${topic}")
        public final void receive(String body) {}
    }

    @ParameterizedTest
    @ValueSource(classes = {AbstractPayload.class, FinalOnProxy.class})
    void aListenerThatWouldFailOnEveryMessageStopsTheStart(Class<?> bean) {
        assertThatThrownBy(() -> new App().start(bean)).hasStackTraceContaining("the listener " + bean.getName());
    }

    record Item(String name) {}

    record Batch<T>(List<T> items) {
        Batch {
            items = List.copyOf(items);
        }
    }

    abstract static class Generic<T> {
        final BlockingQueue<Batch<T>> batches = new LinkedBlockingQueue<>();

        @TallyListener(topic = "${topic}")
        void receive(Batch<T> batch) {
            batches.add(batch);
        }
    }

    static class Items extends Generic<Item> {}

    @Test
    void lazyBeansAndOpenInViewWorkOnOneConnectionWithoutAutoCommit() throws Exception {
        var pool = Services.pool(App.URL, 1);
        pool.setAutoCommit(false);
        try (App app = lazy(new App(pool, true)).start(Items.class)) {
            var batch = new Batch<>(List.of(new Item("tea")));
            var factory = app.context.getBean(EntityManagerFactory.class);
            try (var view = factory.createEntityManager()) {
                TransactionSynchronizationManager.bindResource(factory, new EntityManagerHolder(view));
                // A body that does not fit is retried, and holds its key meanwhile.
                List.of("", "null", "{", "[]")
                        .forEach(body -> app.send(app.message(body).withKey("unfit " + body)));
                app.send(app.message(batch));
            } finally {
                TransactionSynchronizationManager.unbindResource(factory);
            }
            assertThat(App.take(app.context.getBean(Items.class).batches)).isEqualTo(batch);
        }
    }

    @ParameterizedTest
    @CsvSource({"tallymq.topics[0].ordr=key, ordr", "tallymq.topics[0].retention=7, retention must"})
    void aTypoInATopicStopsTheStart(String setting, String cause) {
        assertThatThrownBy(() -> new App(setting).start()).hasStackTraceContaining(cause);
    }

    private static App lazy(App app) {
        app.context.addBeanFactoryPostProcessor(new LazyInitializationBeanFactoryPostProcessor());
        return app;
    }

    private static void createTable(App app) {
        app.db.execute("CREATE TABLE " + app.name + " (label VARCHAR(10))");
    }

    private static List<String> rows(App app) {
        return app.db.queryForList("SELECT label FROM " + app.name + " ORDER BY label", String.class);
    }
}
