package tallymq.internal.tables;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.common.hash.Hashing;
import java.sql.SQLException;
import java.util.HashMap;
import java.util.Locale;
import java.util.Map;

/**
 * The inbox rows of a group's skip horizons on a topic. A row's id has a hash of the topic, and then the queue in 4
 * digits, the source in 4 and the time in 13.
 */
public record SkipHorizonRows(Sql sql, String group, String topic) {
    private static final int HASH_DIGITS = 11;
    private static final int NUMBER_DIGITS = 21;

    /** Inserts the row of a horizon, unless it exists. */
    public void store(long queue, long source, long horizonMs) throws SQLException {
        String id = prefix() + String.format(Locale.ROOT, "%04d%04d%013d", queue, source, horizonMs);
        // Pruning judges a row with a negative offset by its time alone.
        new InboxRows(sql, group, topic).insert(id, new InboxRows.Place(queue, -1), horizonMs);
    }

    /** Returns the latest horizon by queue and then by source. */
    public Map<Long, Map<Long, Long>> read() throws SQLException {
        String query = "SELECT MAX(message_id) FROM tallymq_inbox WHERE consumer_group = ? AND message_id BETWEEN "
                + sql.id() + " AND " + sql.id() + " GROUP BY SUBSTR(message_id, 1, 19)";
        String first = prefix() + "0".repeat(NUMBER_DIGITS);
        String last = prefix() + "9".repeat(NUMBER_DIGITS);
        var byQueue = new HashMap<Long, Map<Long, Long>>();
        for (Sql.Row row : sql.rows(query, group, first, last)) {
            String digits = row.text(0).substring(HASH_DIGITS);
            long queue = Long.parseLong(digits.substring(0, 4));
            long source = Long.parseLong(digits.substring(4, 8));
            byQueue.computeIfAbsent(queue, _ -> new HashMap<>()).put(source, Long.parseLong(digits.substring(8)));
        }
        return byQueue;
    }

    private String prefix() {
        return Hashing.sha256().hashString(topic + ":skipped", UTF_8).toString().substring(0, HASH_DIGITS);
    }
}
