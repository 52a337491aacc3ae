package tests;

import static org.assertj.core.api.Assertions.assertThat;

import com.zaxxer.hikari.HikariDataSource;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.aopalliance.intercept.MethodInterceptor;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.TestFactory;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import programs.Services;

/** Runs each situation under both transaction managers. No check comes, so the sender alone must decide. */
class SituationsTest {
    private volatile Thread losesCommitReply;

    @TestFactory
    Stream<DynamicTest> underJdbc() {
        return situations(false);
    }

    @TestFactory
    Stream<DynamicTest> underJpa() {
        return situations(true);
    }

    private Stream<DynamicTest> situations(boolean jpa) {
        HikariDataSource pool = Services.pool(App.URL, 4);
        App app = new App(unreliable(pool), jpa).start(Situations.Scopes.class, App.Collector.class);
        app.db.execute("DROP TABLE IF EXISTS note, counter");
        app.db.execute("CREATE TABLE note (label VARCHAR(10) PRIMARY KEY)");
        app.db.execute("CREATE TABLE counter (id INT PRIMARY KEY, n INT)");
        app.db.execute("INSERT INTO counter VALUES (1, 0), (2, 0)");
        var situations = new Situations(app, jpa, () -> losesCommitReply = Thread.currentThread());
        return situations.all().stream()
                .map(situation -> DynamicTest.dynamicTest(situation.name(), () -> judge(app, pool, situation)))
                .onClose(app::close)
                .onClose(pool::close);
    }

    private static void judge(App app, HikariDataSource pool, Situations.Situation situation) throws Exception {
        app.db.execute("DELETE FROM note");
        situation.body().run();
        String rows = String.join("", app.db.queryForList("SELECT label FROM note ORDER BY label", String.class));
        assertThat(app.drain()).as("the messages").isEqualTo(rows);
        assertThat(rows).as("the rows").isEqualTo(situation.survivors());
        App.await("the connections to return", () -> pool.getHikariPoolMXBean().getActiveConnections() == 0);
    }

    /** On request, COMMIT takes effect and then fails. The conformance suite does the same on the wire. */
    private DataSource unreliable(DataSource pool) {
        MethodInterceptor loseReply = call -> {
            Object result = call.proceed();
            if (call.getMethod().getName().equals("commit") && losesCommitReply == Thread.currentThread()) {
                losesCommitReply = null;
                throw new SQLException("the reply was lost", "08006");
            }
            return result;
        };
        return new DelegatingDataSource(pool) {
            @Override
            public Connection getConnection() throws SQLException {
                var factory = new ProxyFactory(Connection.class, loseReply);
                factory.setTarget(pool.getConnection());
                return (Connection) factory.getProxy();
            }
        };
    }
}
