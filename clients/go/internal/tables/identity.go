package tables

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/cespare/xxhash/v2"
)

const (
	postgresStarted = "CAST(EXTRACT(EPOCH FROM pg_postmaster_start_time()) * 1000000 AS bigint)"
	postgresKey     = "concat_ws('/', " + postgresStarted + ", current_database(), to_regclass('tallymq_txn')::oid)"
	mysqlKey        = "HEX(CONCAT_WS('/', @@hostname, @@port, @@server_id, DATABASE()))"
)

// Identity says where a connection finds the client's tables.
type Identity struct {
	// Name is the database and the schema of the marker table, or the file. A failover keeps it.
	Name string
	// Server differs between a database and its copy, but a failover changes it too.
	Server string
	// Key changes with the identity, and is cheap enough to read in every transaction. SQLite has none.
	Key string
}

// Stamp holds the hashes by which a half message names its database.
type Stamp struct {
	Database, Server uint64
}

// NoDatabase is the stamp of a half message that only a check function can decide.
var NoDatabase = Stamp{Database: 1}

// Stamp returns the identity's hashes, which are never 0.
func (i Identity) Stamp() Stamp {
	return Stamp{cmp.Or(xxhash.Sum64String(i.Name), 1), cmp.Or(xxhash.Sum64String(i.Server), 1)}
}

// String returns the 32 digits by which an operator names the database.
func (s Stamp) String() string {
	return fmt.Sprintf("%016x%016x", s.Database, s.Server)
}

// Identify returns the identity of the transaction's database.
func (c Conn) Identify(ctx context.Context) (Identity, error) {
	switch c.Dialect {
	case MySQL:
		return c.identifyMySQL(ctx)
	case SQLite:
		return c.identifySQLite(ctx)
	}
	row, err := c.row(ctx, "SELECT current_database()::text, (SELECT relnamespace::regnamespace::text FROM pg_class "+
		"WHERE oid = to_regclass('tallymq_txn')), "+postgresStarted+", "+postgresKey)
	if err != nil {
		return Identity{}, err
	}
	return Identity{Name: row[0] + "." + cmp.Or(row[1], "?"), Server: row[2], Key: row[3]}, nil
}

func (c Conn) identifyMySQL(ctx context.Context) (Identity, error) {
	row, err := c.row(ctx, "SELECT DATABASE(), @@hostname, @@port, "+mysqlKey)
	if err != nil {
		return Identity{}, err
	}
	rows, err := c.query(ctx, "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('server_uuid', 'server_uid', "+
		"'wsrep_on', 'group_replication_single_primary_mode', 'group_replication_group_name')")
	if err != nil {
		return Identity{}, err
	}
	variables := map[string]string{}
	for _, variable := range rows {
		variables[variable[0]] = variable[1]
	}
	server := row[1] + ":" + row[2] + " " + cmp.Or(variables["server_uuid"], variables["server_uid"])
	// The members of a multi-primary cluster count as one server.
	if variables["wsrep_on"] == "ON" {
		status, err := c.row(ctx, "SHOW GLOBAL STATUS LIKE 'wsrep_cluster_state_uuid'")
		if err != nil {
			return Identity{}, err
		}
		server = cmp.Or(status[1], server)
	} else if variables["group_replication_single_primary_mode"] == "OFF" {
		server = cmp.Or(variables["group_replication_group_name"], server)
	}
	return Identity{Name: row[0], Server: server, Key: row[3]}, nil
}

func (c Conn) identifySQLite(ctx context.Context) (Identity, error) {
	files, err := c.query(ctx, "PRAGMA database_list")
	if err != nil {
		return Identity{}, err
	}
	file := files[0][2]
	for i := 0; len(files) > 1 && i < len(files); i++ {
		name := strings.ReplaceAll(files[i][1], `"`, `""`)
		hasMarkers, err := c.exists(ctx, `PRAGMA "`+name+`".table_info(tallymq_txn)`)
		if err != nil {
			return Identity{}, err
		}
		if hasMarkers {
			file = files[i][2]
			break
		}
	}
	return Identity{Name: file, Server: fmt.Sprint(inode(file))}, nil
}
