package tests;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.time.Duration;
import java.util.ArrayList;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import programs.Services;
import tallymq.Tally;
import tallymq.TallyClient;
import tallymq.TallyException;

/** A flush is true only if no message of an ended transaction waits for a check. */
@Tag("soak")
class FlushTest {
    private static final Duration LONG = Duration.ofMinutes(1);
    private static final String SHORT_CALLS = "tallymq.timeout=3s";

    @Test
    void aCallbackAfterTheCommitWaitsForItsOwnTransaction() throws Exception {
        try (App app = new App().start(App.Collector.class)) {
            var bodies = new ArrayList<String>();
            app.transactions().executeWithoutResult(status -> {
                app.tally().publish(app.message("A"));
                afterCommit(() -> {
                    assertThat(app.tally().flush(LONG)).isTrue();
                    bodies.add(new String(app.next().body(), UTF_8));
                });
            });
            assertThat(bodies).containsExactly("A");
        }
    }

    @Test
    void aFlushThatHoldsTheOnlyConnectionEndsAtItsTimeout() {
        try (App app = new App(Services.pool(App.URL, 1), false).start()) {
            var results = new ArrayList<Boolean>();
            app.transactions().executeWithoutResult(status -> {
                app.tally().publish(app.message("A"));
                results.add(app.tally().flush(LONG));
                afterCommit(() -> results.add(app.tally().flush(Duration.ofMillis(100))));
            });
            results.add(app.tally().flush(LONG));
            assertThat(results).containsExactly(true, false, true);
        }
    }

    @Test
    void aDecisionThatWasGivenUpIsSentAgain() throws Exception {
        try (var link = new NodeLink();
                App app = new App("tallymq.nodes=" + link.address(), SHORT_CALLS).start();
                App receiver = new App("topic=" + app.name).start(App.Collector.class)) {
            commitDuringAnOutage(app, link);
            assertThat(app.tally().flush(LONG)).isFalse();
            link.heal();
            assertThat(app.tally().flush(LONG)).isTrue();
            assertThat(receiver.next().body()).asString(UTF_8).isEqualTo("A");
        }
    }

    @Test
    void aDecisionThatAnotherProcessHasSentFailsNoLaterFlush() throws Exception {
        try (var link = new NodeLink();
                App app = new App("tallymq.nodes=" + link.address(), SHORT_CALLS, "tallymq.check-after=5s").start()) {
            commitDuringAnOutage(app, link);
            assertThat(app.tally().flush(LONG)).isFalse();
            // Its close deletes the marker.
            try (App other = new App("topic=" + app.name, "tallymq.service=" + app.name).start(App.Collector.class)) {
                other.next();
            }
            link.heal();
            assertThat(app.tally().flush(LONG)).isTrue();
        }
    }

    @Test
    void aPublishWithAnUnknownOutcomeCountsUntilItIsRolledBack() throws Exception {
        try (var link = new NodeLink();
                App app = new App("tallymq.nodes=" + link.address(), SHORT_CALLS).start()) {
            link.refuse();
            assertThatThrownBy(() -> app.send(app.message("A"))).isInstanceOf(TallyException.class);
            assertThat(app.tally().flush(LONG)).isFalse();
            link.heal();
            assertThat(app.tally().flush(LONG)).isTrue();
        }
    }

    @Test
    void afterACloseAFlushSaysWhetherAnythingWasLeft() throws Exception {
        try (var link = new NodeLink()) {
            Tally tally;
            try (App app = new App("tallymq.nodes=" + link.address(), "tallymq.shutdown-timeout=0").start()) {
                tally = app.tally();
                commitDuringAnOutage(app, link);
            }
            assertThat(tally.flush(Duration.ofDays(1))).isFalse();
        }
        try (App app = new App().start()) {
            var client = TallyClient.builder(app.name, app.db.getDataSource()).nodes(App.NODES).build();
            client.transact(connection -> client.publish(app.message("A")));
            client.close();
            assertThat(client.flush(Duration.ZERO)).isTrue();
        }
    }

    @Test
    void aFlushBeforeTheStartOpensNoConnection() {
        var pool = Services.pool(App.URL, 1);
        try (App app = new App(pool, false)) {
            app.context.registerBean("early", Boolean.class, () -> app.tally().flush(LONG) && !pool.isRunning());
            assertThat(app.start().context.getBean("early")).isEqualTo(true);
        }
    }

    @Test
    void theOtherModesHaveNothingToWaitFor() {
        for (String mode : new String[] {"relay", "test"}) {
            try (App app = new App("tallymq.mode=" + mode).start()) {
                app.transactions().executeWithoutResult(status -> {
                    app.tally().publish(app.message("A"));
                    status.setRollbackOnly();
                });
                assertThat(app.tally().flush(Duration.ZERO)).as(mode).isTrue();
            }
        }
        try (App app = new App(null, false, "tallymq.mode=no-database").start()) {
            assertThat(app.tally().flush(Duration.ZERO)).isTrue();
        }
    }

    private static void commitDuringAnOutage(App app, NodeLink link) {
        app.transactions().executeWithoutResult(status -> {
            app.tally().publish(app.message("A"));
            App.unchecked(link::refuse);
        });
    }

    private static void afterCommit(App.Work work) {
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void afterCommit() {
                App.unchecked(work);
            }
        });
    }
}
