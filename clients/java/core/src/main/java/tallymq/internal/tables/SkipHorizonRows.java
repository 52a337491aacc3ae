package tallymq.internal.tables;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.common.hash.Hashing;
import java.sql.SQLException;
import java.util.HashMap;
import java.util.Locale;
import java.util.Map;

/** The inbox rows of a group's skip horizons on a topic. A row's id has a hash of the topic, the queue and the time. */
public record SkipHorizonRows(Sql sql, String group, String topic) {
    private static final int HASH_DIGITS = 15;
    private static final int QUEUE_DIGITS = 4;
    private static final int TIME_DIGITS = 13;

    /** Inserts the row of a horizon, unless it exists. */
    public void store(long queue, long horizonMs) throws SQLException {
        String id = prefix() + String.format(Locale.ROOT, "%04d%013d", queue, horizonMs);
        // Pruning judges a row with a negative offset by its time alone.
        new InboxRows(sql, group, topic).insert(id, new InboxRows.Place(queue, -1), horizonMs);
    }

    /** Returns the latest horizon of each queue that has one. */
    public Map<Long, Long> read() throws SQLException {
        String query = "SELECT queue, MAX(message_id) FROM tallymq_inbox WHERE consumer_group = ? "
                + "AND message_id BETWEEN " + sql.id() + " AND " + sql.id() + " GROUP BY queue";
        int digits = QUEUE_DIGITS + TIME_DIGITS;
        var byQueue = new HashMap<Long, Long>();
        for (Sql.Row row : sql.rows(query, group, prefix() + "0".repeat(digits), prefix() + "9".repeat(digits))) {
            byQueue.put(row.number(0), Long.parseLong(row.text(1).substring(HASH_DIGITS + QUEUE_DIGITS)));
        }
        return byQueue;
    }

    private String prefix() {
        return Hashing.sha256().hashString(topic + ":skipped", UTF_8).toString().substring(0, HASH_DIGITS);
    }
}
