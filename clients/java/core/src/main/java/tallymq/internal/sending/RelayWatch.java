package tallymq.internal.sending;

import java.lang.System.Logger.Level;
import java.time.Duration;
import tallymq.internal.common.Problems;
import tallymq.internal.common.Settings;
import tallymq.internal.tables.Database;
import tallymq.internal.tables.DatabaseUrl;
import tallymq.internal.tables.RelayTable;
import tallymq.internal.tables.RelayTable.Backlog;

/** Notices rows that no relay ships. It compares two looks, and so needs no clock. One thread at a time uses it. */
final class RelayWatch {
    /** The time between two looks. A relay takes over from a dead one in less. */
    static final Duration INTERVAL = Duration.ofSeconds(15);

    private static final String ACTIVITY = "Shipping messages";

    private final Settings settings;
    private final Database database;
    private final Problems problems;
    private String url = "";
    private Backlog last = Backlog.EMPTY;

    RelayWatch(Settings settings, Database database, Problems problems) {
        this.settings = settings;
        this.database = database;
        this.problems = problems;
    }

    void look() {
        if (url.isEmpty()) {
            url = database.read(DatabaseUrl::of);
            Problems.LOG.log(
                    Level.INFO,
                    "Messages are written to tallymq_messages, and need a relay: " + commandFor(settings.service()));
        }
        Backlog found = database.read(sql -> new RelayTable(sql).backlog(settings.service()));
        boolean isOutboxStill = isSameRow(found.oldestMoved(), last.oldestMoved());
        if (isOutboxStill && found.lease().equals(last.lease())) {
            report("tallymq_outbox", found.group());
        } else if (!isOutboxStill && isSameRow(found.oldestMessage(), last.oldestMessage())) {
            report("tallymq_messages", settings.service());
        } else {
            // A relay that cannot ship, as for a paused topic, leaves rows in both tables. But it goes on
            // changing its lease.
            problems.clear(ACTIVITY);
        }
        last = found;
    }

    private static boolean isSameRow(String id, String earlierId) {
        return !id.isEmpty() && id.equals(earlierId);
    }

    private void report(String table, String group) {
        String text = "Messages wait in %s, and no relay is shipping them. Run `%s`. If a relay runs, "
                + "its log and `tallymq relay status` say why they wait.";
        problems.reportRarely(ACTIVITY, text.formatted(table, commandFor(group)));
    }

    private String commandFor(String group) {
        return "tallymq relay '%s' --group %s --server %s"
                .formatted(url, group, String.join(",", settings.cluster().nodes()));
    }
}
