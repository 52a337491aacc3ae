package tallymq.internal.tables;

import java.sql.SQLException;
import java.util.List;
import java.util.Map;
import java.util.SortedMap;
import java.util.TreeMap;

/** One group's rows of tallymq_inbox for one topic. */
public record InboxRows(Sql sql, String group, String topic) {
    private static final int SCANNED_MAX = 5000;

    /** The row of a derived id has a negative hash of the key and body in place of the offset. */
    public record Place(long queue, long offset) {}

    /** Old rows by id, and the last id that was scanned, which is empty at the end. */
    public record Page(Map<String, Place> rows, String last) {}

    /** Inserts a message's rows, and returns whether all are new. A concurrent delivery waits here. */
    public boolean claim(SortedMap<String, Place> rows, long timeMs) throws SQLException {
        int inserted = 0;
        for (var row : rows.entrySet()) {
            inserted += insert(row.getKey(), row.getValue(), timeMs);
        }
        if (inserted == rows.size()) {
            return true;
        }
        // The rows of an earlier copy must not be pruned before this copy's time.
        for (String id : rows.keySet()) {
            sql.update(
                    "UPDATE tallymq_inbox SET created_ms = ? WHERE created_ms < ? AND " + byKey(),
                    timeMs,
                    timeMs,
                    group,
                    id);
        }
        String unused = Sql.randomId();
        var place = new Place(0, 0);
        sql.replicateReads(() -> insert(unused, place, timeMs), () -> delete(List.of(unused), Long.MAX_VALUE));
        return false;
    }

    public boolean has(String id) throws SQLException {
        return sql.exists("SELECT 1 FROM tallymq_inbox WHERE " + byKey(), group, id);
    }

    public boolean hasOtherHash(String id, long hash) throws SQLException {
        String query = "SELECT 1 FROM tallymq_inbox WHERE queue_offset < 0 AND queue_offset <> ? AND " + byKey();
        return sql.exists(query, hash, group, id);
    }

    /** Scans the group's next rows in the order of the primary key, for those that were created before a time. */
    public Page oldRows(String after, long beforeMs) throws SQLException {
        String following = " FROM tallymq_inbox WHERE consumer_group = ? AND message_id > " + sql.id();
        List<String> end = sql.column(
                "SELECT message_id" + following + " ORDER BY message_id LIMIT 1 OFFSET " + SCANNED_MAX, group, after);
        String last = end.isEmpty() ? "" : end.get(0);
        String query = "SELECT message_id, queue, queue_offset" + following + " AND message_id <= " + sql.id()
                + " AND topic = ? AND created_ms < ?";
        var rows = new TreeMap<String, Place>();
        for (Sql.Row row : sql.rows(query, group, after, last.isEmpty() ? "z" : last, topic, beforeMs)) {
            rows.put(row.text(0), new Place(row.number(1), row.number(2)));
        }
        return new Page(rows, last);
    }

    /** Deletes those of the rows that have not been renewed since a time. */
    public void delete(List<String> ids, long beforeMs) throws SQLException {
        sql.deleteByKey(
                "tallymq_inbox",
                "consumer_group = ? AND created_ms < ? AND message_id IN " + sql.ids(ids),
                group,
                beforeMs,
                ids);
    }

    int insert(String id, Place place, long timeMs) throws SQLException {
        String into = "tallymq_inbox (consumer_group, message_id, topic, queue, queue_offset, created_ms) "
                + "VALUES (?, ?, ?, ?, ?, GREATEST(?, " + sql.clock() + "))";
        return sql.insertOrIgnore(into, group, id, topic, place.queue(), place.offset(), timeMs);
    }

    private String byKey() {
        return "consumer_group = ? AND message_id = " + sql.id();
    }
}
