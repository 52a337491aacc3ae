package tallymq.internal.tables;

import com.google.gson.JsonArray;
import com.google.gson.JsonObject;
import java.sql.SQLException;
import java.util.List;
import tallymq.v1.Message;

/** The table tallymq_messages, whose rows {@code tallymq relay} moves to tallymq_outbox and then sends. */
public record RelayTable(Sql sql) {
    /**
     * What waits for a relay. A field is empty if there is no such row.
     *
     * @param oldestMessage the id of the oldest row of tallymq_messages
     * @param oldestMoved the id of the oldest row that waits in tallymq_outbox
     * @param group the producer group of that row
     * @param lease changes whenever a relay works for that group
     */
    public record Backlog(String oldestMessage, String oldestMoved, String group, String lease) {
        public static final Backlog EMPTY = new Backlog("", "", "", "");
    }

    /** Fails unless the table exists. Like {@link #insert}, it needs only the right to insert. */
    public void require() throws SQLException {
        sql.update("INSERT INTO tallymq_messages (topic) SELECT topic FROM (SELECT '' AS topic) AS unused WHERE 1 = 0");
    }

    /** Inserts a batch with one statement. The rows' ids have the order of the messages. */
    public void insert(List<Message> batch) throws SQLException {
        // The server converts the time, because MySQL's drivers assume that the session has the JVM's time zone.
        String time = (sql.isPostgres() ? "to_timestamp" : "FROM_UNIXTIME") + "(NULLIF(?, 0) / 1000.0)";
        String insert =
                "INSERT INTO tallymq_messages (topic, message_key, tag, headers, body_bytes, deliver_at) VALUES "
                        + Sql.repeat("(?, ?, ?, ?, ?, " + time + ")", batch.size());
        sql.update(insert, batch.stream().map(RelayTable::valuesOf).toArray());
    }

    /** Looks at the rows of a service's relay. A relay without {@code --group} has a group named relay-.... */
    public Backlog backlog(String service) throws SQLException {
        String oldestMessage = sql.row("SELECT MIN(id) FROM tallymq_messages").text(0);
        String query = """
                SELECT row_id, producer_group,
                  (SELECT CONCAT(token, ' ', until_ms) FROM tallymq_relay WHERE producer_group = moved.producer_group)
                FROM tallymq_outbox AS moved
                WHERE refusal IS NULL AND (producer_group = ? OR producer_group LIKE 'relay-%')
                ORDER BY row_id LIMIT 1""";
        return sql.rows(query, service).stream()
                .map(row -> new Backlog(oldestMessage, row.text(0), row.text(1), row.text(2)))
                .findFirst()
                .orElseGet(() -> new Backlog(oldestMessage, "", "", ""));
    }

    /** Returns whether a producer group keeps its sent rows. The table is optional, so it asks the catalog first. */
    public boolean isKeeping(String group) throws SQLException {
        String isReadable = sql.isPostgres()
                ? "SELECT 1 WHERE has_table_privilege(to_regclass('tallymq_keeping'), 'SELECT')"
                : "SELECT 1 FROM information_schema.tables "
                        + "WHERE table_schema = DATABASE() AND table_name = 'tallymq_keeping'";
        return sql.exists(isReadable)
                && sql.exists("SELECT 1 FROM tallymq_keeping WHERE producer_group = ? AND keep_ms > 0", group);
    }

    private static List<Object> valuesOf(Message message) {
        return List.of(
                message.getTopic(),
                message.getKey(),
                message.getTag(),
                headersOf(message),
                message.getBody().toByteArray(),
                message.getDeliveryTimeMs());
    }

    /** The fields that have no column travel as headers, which the relay takes out again. */
    private static String headersOf(Message message) {
        var headers = new JsonObject();
        message.getHeadersMap().forEach(headers::addProperty);
        if (!message.getDerivedFrom().isEmpty()) {
            headers.addProperty("tallymq-derived", message.getDerivedFrom());
        }
        if (message.getKeysCount() > 0) {
            var keys = new JsonArray();
            message.getKeysList().forEach(keys::add);
            headers.add("tallymq-keys", keys);
        }
        if (message.getPriority() > 0) {
            headers.addProperty("tallymq-priority", message.getPriority());
        }
        return headers.toString();
    }
}
