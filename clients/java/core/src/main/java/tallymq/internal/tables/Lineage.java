package tallymq.internal.tables;

import java.sql.SQLException;
import java.util.List;

/**
 * Tells a failover from a copy. Each server that has been the primary has a row in tallymq_relay, with the first time
 * ({@code token}) and the last time ({@code until_ms}) that a client saw it. A successor holds the old server's
 * heartbeats up to a transaction, and was first seen after that transaction. A copy of a MySQL server's disk keeps the
 * server's row. So each start of such a server, its instance, has a further row, and the same rule tells a restart from
 * such a copy.
 *
 * @param own the id of the transaction's database
 */
public record Lineage(Sql sql, String own) {
    private static final long HEARTBEAT_GAP_MS_MAX = 300_000;
    private static final long RENEW_AFTER_MS = 30_000;
    private static final int NAME_DIGITS = 16;

    /** The row of a server or an instance that has been the primary. */
    public record Server(String row, long firstTimeMs, long lastTimeMs) {}

    /** Returns the rows of the last servers and instances. The broker compares them between a group's listeners. */
    public List<Server> latestServers() throws SQLException {
        String query = "SELECT producer_group, token, until_ms FROM tallymq_relay "
                + "WHERE owner IN ('server', 'instance') ORDER BY until_ms DESC LIMIT 8";
        return sql.rows(query).stream()
                .map(row -> new Server(row.text(0), row.number(1), row.number(2)))
                .toList();
    }

    /** Records that this server is the primary now. */
    public void heartbeat() throws SQLException {
        if (hasReturned()) {
            sql.update(
                    "UPDATE tallymq_relay SET token = " + sql.clock() + ", until_ms = token WHERE producer_group = ?",
                    serverRow(own));
        } else {
            touch("server", serverRow(own));
        }
        if (!Identity.instanceOf(own).isEmpty()) {
            touch("instance", instanceRow(own));
        }
    }

    /** Records for {@code tallymq doctor} that a check was about another database. */
    public void noteForeign(String group, String named) throws SQLException {
        touch("foreign", "foreign " + Identity.hash(group) + " " + named);
    }

    /** Returns whether this database is the one that a half message names, or its successor. */
    public boolean holds(String named, long preparedMs) throws SQLException {
        String adopted = "SELECT 1 FROM tallymq_relay WHERE producer_group = ? AND until_ms >= ?";
        // An id without an instance stands for every instance of its server.
        if (own.startsWith(named) || named.startsWith(own) || sql.exists(adopted, "adopted " + named, preparedMs)) {
            return true;
        }
        if (own.startsWith(Identity.ofServer(named))) {
            return wasPrimary("instance", instanceRow(named), preparedMs);
        }
        String ranBeside = """
                SELECT 1 FROM tallymq_relay AS own, tallymq_relay AS named
                WHERE own.producer_group = ? AND named.producer_group = ? AND own.token <= named.until_ms""";
        return own.regionMatches(0, named, 0, NAME_DIGITS)
                && wasPrimary("server", serverRow(named), preparedMs)
                && (!sql.exists(ranBeside, serverRow(own), serverRow(named)) || hasReturned());
    }

    /** Returns whether the heartbeats show a server or an instance, and no later one, as the primary at that time. */
    private boolean wasPrimary(String kind, String row, long preparedMs) throws SQLException {
        String query = """
                SELECT 1 FROM tallymq_relay AS named WHERE producer_group = ? AND until_ms >= ? AND NOT EXISTS
                  (SELECT 1 FROM tallymq_relay AS later
                    WHERE later.owner = ? AND later.token > named.until_ms AND later.token <= ?)""";
        return sql.exists(query, row, preparedMs - HEARTBEAT_GAP_MS_MAX, kind, preparedMs);
    }

    /** Detects a failback: another server took over from this MySQL server, which has since stopped replicating. */
    private boolean hasReturned() throws SQLException {
        String wasReplaced = """
                SELECT 1 FROM tallymq_relay AS own, tallymq_relay AS later
                WHERE own.producer_group = ? AND later.owner = own.owner AND later.token > own.until_ms AND NOT EXISTS
                  (SELECT 1 FROM tallymq_relay AS older
                    WHERE older.owner = own.owner AND older.token < own.token AND older.until_ms >= own.token)""";
        if (sql.isPostgres() || !sql.exists(wasReplaced, serverRow(own))) {
            return false;
        }
        try {
            return !sql.isReplicating();
        } catch (SQLException error) {
            if (SqlErrors.isForbidden(error)) {
                return false;
            }
            throw error;
        }
    }

    /** Inserts or renews a row. Of many clients, only the first in each interval writes. */
    private void touch(String kind, String name) throws SQLException {
        String now = sql.clock();
        List<Sql.Row> ages =
                sql.rows("SELECT " + now + " - until_ms FROM tallymq_relay WHERE producer_group = ?", name);
        if (ages.isEmpty()) {
            sql.insertOrIgnore(
                    TableKey.LINEAGE,
                    "(producer_group, owner, token, until_ms) VALUES (?, ?, " + now + ", " + now + ")",
                    name,
                    kind);
        } else if (Math.abs(ages.getFirst().number(0)) >= RENEW_AFTER_MS) {
            sql.update("UPDATE tallymq_relay SET until_ms = " + now + " WHERE producer_group = ?", name);
        }
    }

    private static String serverRow(String id) {
        return "server " + serverHashes(id);
    }

    private static String instanceRow(String id) {
        return "instance " + serverHashes(id) + " " + Identity.instanceOf(id);
    }

    private static String serverHashes(String id) {
        return id.substring(0, NAME_DIGITS) + " " + Identity.ofServer(id).substring(NAME_DIGITS);
    }
}
