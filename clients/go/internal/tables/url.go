package tables

import (
	"context"
	"net"
	"net/url"
	"strings"
)

// The queries for a database's user, host, port and name, and for the schema of its tables if that is not the default.
// The host is empty on a Unix socket. In the result of USER(), the client's host follows the last @.
const (
	postgresAddress = "SELECT CAST(session_user AS text), host(inet_server_addr()), current_setting('port'), " +
		"CAST(current_database() AS text), (SELECT NULLIF(CAST(CAST(relnamespace AS regnamespace) AS text), 'public') " +
		"FROM pg_class WHERE oid = to_regclass('tallymq_txn'))"
	mysqlAddress = "SELECT LEFT(USER(), CHAR_LENGTH(USER()) - LOCATE('@', REVERSE(USER()))), @@hostname, @@port, DATABASE(), ''"
)

// URL returns the database's URL for the command line, as the database reports it. It has no password and no quote.
func (c Conn) URL(ctx context.Context) (string, error) {
	if c.Dialect == SQLite {
		row, err := c.row(ctx, "SELECT file FROM pragma_database_list WHERE name = 'main'")
		if err != nil {
			return "", err
		}
		return "sqlite:///" + strings.ReplaceAll(escape(row[0]), "%2F", "/"), nil
	}
	query := postgresAddress
	if c.Dialect == MySQL {
		query = mysqlAddress
	}
	row, err := c.row(ctx, query)
	if err != nil {
		return "", err
	}
	user, host, port, name, schema := row[0], row[1], row[2], row[3], row[4]
	text := string(c.Dialect) + "://" + escape(user) + "@" + net.JoinHostPort(host, port) + "/" + escape(name)
	if schema != "" {
		text += "?options=" + escape("-csearch_path="+schema)
	}
	return text, nil
}

func escape(text string) string {
	return strings.ReplaceAll(url.QueryEscape(text), "+", "%20")
}
