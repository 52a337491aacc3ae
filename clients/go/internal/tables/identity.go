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
	// mysqlInstance is the clock sequence and the node of a server's UUIDs. The server draws the sequence at random
	// when it starts, so it differs in a server that was started from a snapshot of the disk.
	mysqlInstance = "RIGHT(UUID(), 17)"
	mysqlKey      = "HEX(CONCAT_WS('/', @@hostname, @@port, @@server_id, DATABASE(), " + mysqlInstance + "))"
)

// Identity says where a connection finds the client's tables.
type Identity struct {
	// Name is the database and the schema of the marker table, or the file. A failover keeps it.
	Name string
	// Server differs in most copies of a database, but a failover changes it too.
	Server string
	// Instance differs in a copy that has the same Server. On MySQL a restart changes it too. PostgreSQL needs none.
	Instance string
	// Key changes with the identity, and is cheap enough to read in every transaction. SQLite has none.
	Key string
}

// Stamp holds the hashes by which a half message names its database.
type Stamp struct {
	Database, Server uint64
	// Instance is 0 if there is none. Stored data: older clients named none.
	Instance uint64
}

// NoDatabase is the stamp of a half message that only a check function can decide.
var NoDatabase = Stamp{Database: 1}

// Stamp returns the identity's hashes. Those of its name and its server are never 0.
func (i Identity) Stamp() Stamp {
	hash := func(part string) uint64 { return cmp.Or(xxhash.Sum64String(part), 1) }
	stamp := Stamp{Database: hash(i.Name), Server: hash(i.Server)}
	if i.Instance != "" {
		stamp.Instance = hash(i.Instance)
	}
	return stamp
}

// OfServer returns the stamp without its instance.
func (s Stamp) OfServer() Stamp {
	return Stamp{Database: s.Database, Server: s.Server}
}

// String returns the digits by which an operator names the database: 32, or 48 with an instance.
func (s Stamp) String() string {
	digits := fmt.Sprintf("%016x%016x", s.Database, s.Server)
	if s.Instance != 0 {
		digits += fmt.Sprintf("%016x", s.Instance)
	}
	return digits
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
	row, err := c.row(ctx, "SELECT DATABASE(), @@hostname, @@port, "+mysqlKey+", "+mysqlInstance)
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
	var cluster string
	if variables["wsrep_on"] == "ON" {
		status, err := c.row(ctx, "SHOW GLOBAL STATUS LIKE 'wsrep_cluster_state_uuid'")
		if err != nil {
			return Identity{}, err
		}
		cluster = status[1]
	} else if variables["group_replication_single_primary_mode"] == "OFF" {
		cluster = variables["group_replication_group_name"]
	}
	if cluster != "" {
		// The members of a multi-primary cluster count as one server, so their instances must not tell them apart.
		return Identity{Name: row[0], Server: cluster, Key: row[3]}, nil
	}
	server := row[1] + ":" + row[2] + " " + cmp.Or(variables["server_uuid"], variables["server_uid"])
	return Identity{Name: row[0], Server: server, Instance: row[4], Key: row[3]}, nil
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
	return Identity{Name: file, Server: fmt.Sprint(inode(file)), Instance: fileInstance(file)}, nil
}
