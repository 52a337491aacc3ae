package tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import java.util.List;
import org.junit.jupiter.api.AutoClose;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionTemplate;
import tallymq.Delivery;
import tallymq.ListenerInterceptor;
import tallymq.Message;
import tallymq.spring.TallyListener;

/** Spring transactions inside a listener's, or beside those of a second data source. */
class SecondTransactionTest {
    private static final String REFUSED = "cannot begin a second transaction";

    @AutoClose
    private final Logs logs = new Logs();

    @AutoClose
    private final App app = new App("tallymq.transaction-manager=jdbcTransactionManager");

    private final JdbcTransactionManager otherManager = new JdbcTransactionManager(new DriverManagerDataSource(App.URL));

    static class Scripted {
        volatile App.Work script;

        @TallyListener(topic = "${topic}", maxAttempts = 1)
        void receive(Delivery delivery) throws Exception {
            script.run();
        }
    }

    @BeforeEach
    void prepare() {
        app.context.registerBean("other", JdbcTransactionManager.class, () -> otherManager);
        app.context.registerBean(
                "jdbcTransactionManager",
                JdbcTransactionManager.class,
                () -> new JdbcTransactionManager(app.db.getDataSource()),
                definition -> definition.setPrimary(true));
        app.db.execute("CREATE TABLE " + app.name + " (label VARCHAR(10))");
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void aCaughtRefusalIsLoggedAndFailsTheAttempt(boolean isBeforeCommit) throws Exception {
        App.Work swallowing = () -> catchThrowable(() -> in(fresh(), () -> insert("second")));
        deliver(() -> {
            insert("first");
            (isBeforeCommit ? Situations.before(swallowing) : swallowing).run();
        });
        App.await("the outcome", () -> !app.deadLetterReasons().isEmpty() || !rows().isEmpty());
        assertThat(rows()).isEmpty();
        assertThat(app.deadLetterReasons()).contains("allowNewTransactions");
        assertThat(logs.errors()).filteredOn(line -> line.startsWith("The listener") && line.contains(REFUSED)).hasSize(1);
    }

    @Test
    void aReadOnlyTransactionIsAllowedOnEitherManager() throws Exception {
        deliver(() -> {
            for (TransactionTemplate reading : List.of(fresh(), other())) {
                reading.setReadOnly(true);
                in(reading, this::rows);
            }
            insert("first");
        });
        App.await("the row", () -> rows().contains("first"));
        assertThat(logs.errors()).isEmpty();
    }

    @Test
    void nothingIsRefusedOnTheListenersThreadOnceItsTransactionHasEnded() throws Exception {
        app.context.registerBean(ListenerInterceptor.class, () -> (delivery, invocation) -> {
            invocation.proceed();
            in(fresh(), () -> insert("around"));
        });
        deliver(Situations.after(() -> in(fresh(), () -> insert("after"))));
        App.await("both rows", () -> rows().size() == 2);
        assertThat(logs.errors()).isEmpty();
    }

    @Test
    void afterCommitCanSendBesideTheOpenTransactionOfAnotherDataSource() throws Exception {
        app.start(App.Collector.class);
        App.Work send = () -> {
            app.tally().sendWithoutTransaction(app.message("A"));
            in(fresh(), () -> app.tally().publish(app.message("B")));
        };
        in(other(), () -> in(app.transactions(), Situations.after(send)));
        assertThat(app.drain()).isEqualTo("AB");
    }

    @Test
    void aPublishAfterAnotherDataSourcesCommitIsLoggedAndSparesTheOuterTransaction() throws Exception {
        app.start(App.Collector.class);
        Message late = app.message("X");
        in(app.transactions(), () -> {
            in(other(), Situations.after(() -> catchThrowable(() -> app.tally().publish(late))));
            app.tally().publish(app.message("A"));
        });
        assertThat(app.drain()).isEqualTo("A");
        assertThat(logs.errors()).singleElement().asString().contains("has committed already");
    }

    private void deliver(App.Work script) {
        app.start(Scripted.class).context.getBean(Scripted.class).script = script;
        app.send(app.message("go"));
    }

    private TransactionTemplate fresh() {
        TransactionTemplate template = app.transactions();
        template.setPropagationBehavior(TransactionDefinition.PROPAGATION_REQUIRES_NEW);
        return template;
    }

    private TransactionTemplate other() {
        return new TransactionTemplate(otherManager);
    }

    private static void in(TransactionTemplate template, App.Work work) {
        template.executeWithoutResult(status -> App.unchecked(work));
    }

    private void insert(String label) {
        app.db.update("INSERT INTO " + app.name + " VALUES (?)", label);
    }

    private List<String> rows() {
        return app.db.queryForList("SELECT label FROM " + app.name, String.class);
    }
}
