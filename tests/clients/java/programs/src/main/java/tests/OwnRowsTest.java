package tests;

import static org.assertj.core.api.Assertions.assertThat;

import java.sql.Connection;
import java.sql.DriverManager;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.Random;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.jdbc.core.JdbcTemplate;
import programs.Services;
import tallymq.Delivery;
import tallymq.ListenerInterceptor;
import tallymq.internal.tables.Database;
import tallymq.internal.tables.KeyLockCleaner;
import tallymq.spring.TallyListener;

/** What the conformance suite does not ask about the rows of the keys: their locks, and their cleanup. */
class OwnRowsTest {
    private static final String LIMIT = App.ON_POSTGRES ? "SHOW lock_timeout" : "SELECT @@innodb_lock_wait_timeout";
    private static final int KEYS_PER_DAY = 500;

    record Call(int attempt, String lockTimeout) {}

    static class Listener {
        final BlockingQueue<Call> calls = new LinkedBlockingQueue<>();

        @Autowired
        JdbcTemplate db;

        @TallyListener(topic = "${topic}")
        void receive(Delivery delivery) {
            calls.add(new Call(delivery.attempt(), db.queryForObject(LIMIT, String.class)));
        }
    }

    /** The pool has one connection, so the listener would meet a limit that the blocked try had left behind. */
    @Test
    void aBlockedMessageKeepsItsAttemptAndItsTimeoutEvenIfAnInterceptorWrapsTheFailure() throws Exception {
        var failures = new LinkedBlockingQueue<Exception>();
        // MySQL's default of 50 s would end the wait within the test's patience, even if the library set no limit.
        String url = App.ON_POSTGRES ? App.URL : App.URL + "&sessionVariables=innodb_lock_wait_timeout=4700";
        try (App app = new App(Services.pool(url, 1), false);
                Connection lost = DriverManager.getConnection(App.URL);
                var statement = lost.createStatement()) {
            app.context.registerBean(ListenerInterceptor.class, () -> (delivery, invocation) -> {
                try {
                    invocation.proceed();
                } catch (Exception failure) {
                    failures.add(failure);
                    throw new IllegalStateException(failure);
                }
            });
            BlockingQueue<Call> calls = app.start(Listener.class).context.getBean(Listener.class).calls;
            var expected = new Call(1, app.db.queryForObject(LIMIT, String.class));
            app.send(app.message("A"));
            assertThat(App.take(calls)).isEqualTo(expected);
            String ownKeys = "SELECT 1 FROM tallymq_turn WHERE consumer_group = '" + app.name + "'";
            App.await("the commit", () -> !app.db.queryForList(ownKeys).isEmpty());

            lost.setAutoCommit(false);
            statement.execute(ownKeys + " FOR UPDATE");
            app.send(app.message("B"));
            assertThat(App.take(failures)).hasMessageContaining("Another database session");
            lost.rollback();
            assertThat(App.take(calls)).isEqualTo(expected);
        }
    }

    @Test
    void afterTwoMonthsTheTableHoldsAboutAWeekOfKeys() {
        try (App app = new App().start()) {
            var database = new Database(app.db.getDataSource(), /* failFast= */ true);
            var cleaner = new KeyLockCleaner(database, app.name, app.name);
            var random = new Random(1);
            for (int day = 0; day < 60; day++) {
                var rows = new ArrayList<String>();
                for (int key = 0; key < KEYS_PER_DAY; key++) {
                    String hash = HexFormat.of().toHexDigits(random.nextLong());
                    rows.add("('%1$s', '%1$s', '%2$s', 0, 1, %3$d)".formatted(app.name, hash, System.currentTimeMillis()));
                    cleaner.noteToken();
                }
                app.db.execute("INSERT INTO tallymq_turn VALUES " + String.join(", ", rows));
                String ageing = "UPDATE tallymq_turn SET changed_ms = changed_ms - ? WHERE consumer_group = ?";
                app.db.update(ageing, Duration.ofDays(1).toMillis(), app.name);
                cleaner.clean();
            }
            String count = "SELECT COUNT(*) FROM tallymq_turn WHERE consumer_group = ?";
            assertThat(app.db.queryForObject(count, Integer.class, app.name))
                    .isBetween(6 * KEYS_PER_DAY, 9 * KEYS_PER_DAY);
        }
    }
}
