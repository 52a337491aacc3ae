package tallymq.internal.tables;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.net.URLEncoder;
import java.sql.SQLException;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** A database's URL for the command line. It has no password and no quote. */
public final class DatabaseUrl {
    /** The user, host, port and name, and the schema of the tables if that is not the default. */
    private static final String ON_POSTGRES = """
            SELECT session_user, host(inet_server_addr()), current_setting('port'), current_database(),
              (SELECT NULLIF(CAST(CAST(relnamespace AS regnamespace) AS text), 'public')
                FROM pg_class WHERE oid = to_regclass('tallymq_txn'))""";
    /** In the result of USER(), the client's host follows the last at sign. */
    private static final String ON_MYSQL =
            "SELECT LEFT(USER(), CHAR_LENGTH(USER()) - LOCATE('@', REVERSE(USER()))), @@hostname, @@port, DATABASE(), ''";
    /** Only a plain host and port, because drivers allow a password in other forms of the address. */
    private static final Pattern PLAIN_JDBC_URL = Pattern.compile("jdbc:\\w+://([\\w.-]+(:\\d+)?)/[^@]*");

    private DatabaseUrl() {}

    public static String of(Sql sql) throws SQLException {
        Sql.Row row = sql.row(sql.isPostgres() ? ON_POSTGRES : ON_MYSQL);
        String ownHost = row.text(1).contains(":") ? "[" + row.text(1) + "]" : row.text(1);
        // The pool's name for the server outlasts a failover, and the server's own address does not.
        Matcher dialed = PLAIN_JDBC_URL.matcher(
                String.valueOf(sql.connection().getMetaData().getURL()));
        String address = dialed.matches() ? dialed.group(1) : ownHost + ":" + row.text(2);
        String scheme = sql.isPostgres() ? "postgresql" : "mysql";
        String options = row.text(4).isEmpty() ? "" : "?options=" + escape("-csearch_path=" + row.text(4));
        return scheme + "://" + escape(row.text(0)) + "@" + address + "/" + escape(row.text(3)) + options;
    }

    private static String escape(String text) {
        return URLEncoder.encode(text, UTF_8).replace("+", "%20");
    }
}
