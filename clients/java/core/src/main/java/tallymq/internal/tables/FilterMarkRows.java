package tallymq.internal.tables;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.common.hash.Hashing;
import java.sql.SQLException;
import java.util.List;

/**
 * The inbox rows of a group's filter marks on a topic. They belong to no group, so no pruner and no check for a rename
 * reads them. A row's id has a hash of the group and the topic, and then the mark.
 */
public record FilterMarkRows(Sql sql, String group, String topic) {
    private static final int HASH_DIGITS = 8;
    private static final int MARK_DIGITS = 24;

    /** Inserts the row of a mark, unless it exists. */
    public void store(String mark) throws SQLException {
        new InboxRows(sql, "", "").insert(prefix() + mark, new InboxRows.Place(0, -1), 0);
    }

    /** Returns the highest mark, or an empty string. */
    public String read() throws SQLException {
        String query = "SELECT message_id FROM tallymq_inbox WHERE consumer_group = '' AND message_id BETWEEN "
                + sql.id() + " AND " + sql.id() + " ORDER BY message_id DESC LIMIT 1";
        List<Sql.Row> rows = sql.rows(query, prefix() + "0".repeat(MARK_DIGITS), prefix() + "f".repeat(MARK_DIGITS));
        return rows.isEmpty() ? "" : rows.getFirst().text(0).substring(HASH_DIGITS);
    }

    private String prefix() {
        String name = group + " " + topic + ":filter";
        return Hashing.sha256().hashString(name, UTF_8).toString().substring(0, HASH_DIGITS);
    }
}
