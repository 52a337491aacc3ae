package tallymq.internal.tables;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.dynatrace.hash4j.hashing.Hashing;
import java.sql.SQLException;
import java.util.HashMap;
import java.util.HexFormat;

/**
 * Where a connection finds the tables.
 *
 * @param name the database and schema, which a failover keeps
 * @param id the hashes by which a half message names its database: of the name, of the server, and on MySQL of the
 *     instance, which tells the server from a copy of its disk
 * @param key changes with the id, and is cheap enough to read at every publish
 */
public record Identity(String name, String id, String key) {
    private static final String POSTGRES_START =
            "CAST(EXTRACT(EPOCH FROM pg_postmaster_start_time()) * 1000000 AS bigint)";
    static final String POSTGRES_KEY =
            "concat_ws('/', " + POSTGRES_START + ", current_database(), to_regclass('tallymq_txn')::oid)";
    /** The clock sequence and the node of a server's UUIDs. The server draws the sequence at random when it starts. */
    private static final String MYSQL_INSTANCE = "RIGHT(UUID(), 17)";

    private static final String MYSQL_KEY =
            "HEX(CONCAT_WS('/', @@hostname, @@port, @@server_id, DATABASE(), " + MYSQL_INSTANCE + "))";
    private static final int SERVER_ID_DIGITS = 32;

    public static String readKey(Sql sql) throws SQLException {
        return sql.row("SELECT " + (sql.isPostgres() ? POSTGRES_KEY : MYSQL_KEY))
                .text(0);
    }

    public static Identity read(Sql sql) throws SQLException {
        if (!sql.isPostgres()) {
            Sql.Row row = sql.row("SELECT DATABASE(), " + MYSQL_INSTANCE + ", " + MYSQL_KEY);
            return new Identity(row.text(0), hash(row.text(0)) + mysqlHashes(sql, row.text(1)), row.text(2));
        }
        String name = sql.row("SELECT current_database() || '.' || relnamespace::regnamespace::text "
                        + "FROM pg_class WHERE oid = 'tallymq_txn'::text::regclass")
                .text(0);
        String server = sql.row("SELECT " + POSTGRES_START).text(0);
        return new Identity(name, hash(name) + hash(server), readKey(sql));
    }

    /** Returns an id without its instance. */
    public static String ofServer(String id) {
        return id.substring(0, SERVER_ID_DIGITS);
    }

    /** Returns the hash of an id's instance, or the empty string. Stored data: older clients named no instance. */
    public static String instanceOf(String id) {
        return id.substring(SERVER_ID_DIGITS);
    }

    static String hash(String text) {
        return HexFormat.of().toHexDigits(Hashing.xxh64().hashBytesToLong(text.getBytes(UTF_8)));
    }

    /** Returns the hashes of the server and the instance. The members of a multi-primary cluster share one hash. */
    private static String mysqlHashes(Sql sql, String instance) throws SQLException {
        var variables = new HashMap<String, String>();
        String query = """
                SHOW GLOBAL VARIABLES WHERE Variable_name IN ('hostname', 'port', 'server_uuid', 'server_uid',
                  'wsrep_on', 'group_replication_single_primary_mode', 'group_replication_group_name')""";
        sql.rows(query).forEach(row -> variables.put(row.text(0), row.text(1)));
        String cluster = "";
        if ("ON".equals(variables.get("wsrep_on"))) {
            cluster = sql.row("SHOW GLOBAL STATUS LIKE 'wsrep_cluster_state_uuid'")
                    .text(1);
        } else if ("OFF".equals(variables.get("group_replication_single_primary_mode"))) {
            cluster = variables.getOrDefault("group_replication_group_name", "");
        }
        String uuid = variables.getOrDefault("server_uuid", variables.getOrDefault("server_uid", ""));
        String server = variables.get("hostname") + ":" + variables.get("port") + " " + uuid;
        return cluster.isEmpty() ? hash(server) + hash(instance) : hash(cluster);
    }
}
