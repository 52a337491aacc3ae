package tallymq.internal.tables;

import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.SortedMap;
import java.util.TreeMap;
import java.util.TreeSet;

/**
 * One group's rows of tallymq_inbox for one topic. A row commits with a handler's effect, so a message that finds its
 * row has been applied. The primary key is the group and the id; the topic only serves pruning and reconciliation.
 */
public record InboxRows(Sql sql, String group, String topic) {
    /** Bounds the work of one page, because no index covers a row's topic or time. */
    private static final int SCANNED_MAX = 5000;
    /** Ids are hexadecimal, so this sorts after all of them. */
    private static final String AFTER_ALL_IDS = "z";

    /**
     * Where a message is in its topic. The row of a derived id has a hash of the key and body in place of the offset.
     * That hash is negative, so that it cannot be taken for an offset.
     */
    public record Place(long queue, long offset) {}

    /** Old rows by id, and the last id that was scanned, which is empty at the end. */
    public record Page(Map<String, Place> rows, String last) {}

    /**
     * Marks the transaction, inserts a message's rows, and returns whether all are new. A concurrent delivery waits
     * here for the first one's outcome. A message that its sender may store twice has a second row, with the id that
     * its copies share.
     *
     * @param following runs right after the inserts
     */
    public boolean claim(
            OwnRows own, Keepalives keepalives, SortedMap<String, Place> rows, long timeMs, List<Command> following)
            throws SQLException {
        var commands = new ArrayList<Command>();
        rows.forEach((id, place) -> commands.add(insertion(id, place, timeMs)));
        commands.addAll(following);
        List<Sql.Result> inserts = own.begin(commands, keepalives).subList(0, rows.size());
        int inserted = inserts.stream().mapToInt(Sql.Result::changed).sum();
        if (inserted == rows.size()) {
            return true;
        }
        // Pruning goes by a row's time. If an earlier copy's row went first, a replay of this copy would be applied.
        String renewal = "UPDATE tallymq_inbox SET created_ms = ? WHERE created_ms < ? AND " + byKey();
        own.runAlone(rows.keySet().stream()
                .map(id -> Command.update(renewal, timeMs, timeMs, group, id))
                .toList());
        // A throwaway write makes COMMIT wait until the replica has the row that we saw. Otherwise a failover could
        // lose that row and its effect after we have acknowledged the message.
        String unused = Sql.randomId();
        var nowhere = new Place(0, 0);
        sql.replicateReads(insertion(unused, nowhere, timeMs), () -> delete(List.of(unused), Long.MAX_VALUE));
        return false;
    }

    public boolean has(String id) throws SQLException {
        return sql.exists("SELECT 1 FROM tallymq_inbox WHERE " + byKey(), group, id);
    }

    /** Returns whether a derived id was applied with another key or body. A row with an offset cannot tell. */
    public boolean hasOtherHash(String id, long hash) throws SQLException {
        String query = "SELECT 1 FROM tallymq_inbox WHERE queue_offset < 0 AND queue_offset <> ? AND " + byKey();
        return sql.exists(query, hash, group, id);
    }

    /**
     * Returns another group that has rows of the topic, unless this group has some too. It may read the whole table.
     *
     * @param ignored the groups that do not count
     * @param limit the time for each of two queries
     */
    public Optional<String> findPredecessor(Set<String> ignored, Duration limit) throws SQLException {
        String select = "SELECT consumer_group FROM tallymq_inbox WHERE topic = ? AND consumer_group ";
        if (!sql.rowsWithin(limit, select + "= ? LIMIT 1", topic, group).isEmpty()) {
            return Optional.empty();
        }
        var excluded = new TreeSet<>(ignored);
        excluded.add(group);
        excluded.add(""); // The pruner's notices on MySQL belong to no group.
        String others = select + "NOT IN (" + Sql.repeat("?", excluded.size()) + ") LIMIT 1";
        return sql.rowsWithin(limit, others, topic, excluded).stream()
                .map(row -> row.text(0))
                .findFirst();
    }

    /** Scans the group's next rows in the order of the primary key, for those that were created before a time. */
    public Page oldRows(String after, long beforeMs) throws SQLException {
        String following = " FROM tallymq_inbox WHERE consumer_group = ? AND message_id > " + sql.id();
        // The page's end is found first. A LIMIT on the old rows would scan the whole group if few of them are old.
        List<String> end = sql.column(
                "SELECT message_id" + following + " ORDER BY message_id LIMIT 1 OFFSET " + SCANNED_MAX, group, after);
        String last = end.isEmpty() ? "" : end.get(0);
        String query = "SELECT message_id, queue, queue_offset" + following + " AND message_id <= " + sql.id()
                + " AND topic = ? AND created_ms < ?";
        var rows = new TreeMap<String, Place>();
        for (Sql.Row row : sql.rows(query, group, after, last.isEmpty() ? AFTER_ALL_IDS : last, topic, beforeMs)) {
            rows.put(row.text(0), new Place(row.number(1), row.number(2)));
        }
        return new Page(rows, last);
    }

    /** Deletes the rows that are still older than a time. A duplicate may have renewed one since the scan. */
    public void delete(List<String> ids, long beforeMs) throws SQLException {
        sql.deleteByKey(
                "tallymq_inbox",
                "consumer_group = ? AND created_ms < ? AND message_id IN " + sql.ids(ids),
                group,
                beforeMs,
                ids);
    }

    void insert(String id, Place place, long timeMs) throws SQLException {
        sql.run(insertion(id, place, timeMs));
    }

    /** The row is never older than its message, even if the database's clock is behind the broker's. */
    private Command insertion(String id, Place place, long timeMs) {
        String into = "tallymq_inbox (consumer_group, message_id, topic, queue, queue_offset, created_ms) "
                + "VALUES (?, ?, ?, ?, ?, GREATEST(?, " + sql.clock() + "))";
        return sql.insertion(into, group, id, topic, place.queue(), place.offset(), timeMs);
    }

    private String byKey() {
        return "consumer_group = ? AND message_id = " + sql.id();
    }
}
