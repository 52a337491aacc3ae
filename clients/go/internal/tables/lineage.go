package tables

import (
	"context"
	"fmt"
	"time"

	"github.com/cespare/xxhash/v2"
)

// The lineage of a database tells a failover from a copy. Each server that has been its primary has a row in
// tallymq_relay, with the first time (token) and the last time (until_ms) that a client saw it. A successor holds the
// old server's heartbeats up to a transaction, and was first seen after it. A copy lacks those heartbeats, or was in
// use already while the old server still ran the transaction.
//
// A PostgreSQL server gets a new row whenever it starts. A MySQL server keeps its row, so when it becomes the primary
// again after a failback, its first time is reset. A copy of its disk keeps that row too. So each start of a MySQL
// server, its instance, has a further row, and the same rule tells a restart from such a copy.

// HeartbeatInterval is how often a client renews its server's row.
const HeartbeatInterval = time.Minute

// gapMsMax is how long before a transaction its server's last heartbeat may be.
const gapMsMax = 300_000

// ServerRow returns the name of the server's row.
func (s Stamp) ServerRow() string {
	return fmt.Sprintf("server %016x %016x", s.Database, s.Server)
}

// InstanceRow returns the name of the instance's row.
func (s Stamp) InstanceRow() string {
	return fmt.Sprintf("instance %016x %016x %016x", s.Database, s.Server, s.Instance)
}

// ForeignRow returns the name of the row that records a group's check of another database's transaction.
func (s Stamp) ForeignRow(group string) string {
	return fmt.Sprintf("foreign %016x %s", xxhash.Sum64String(group), s)
}

// Heartbeat records that the transaction's server is the primary now.
func (c Conn) Heartbeat(ctx context.Context, own Stamp) error {
	if c.Dialect == SQLite {
		return nil
	}
	hasReturned, err := c.hasReturned(ctx, own)
	if err != nil {
		return err
	}
	if hasReturned {
		err = c.run(ctx, "UPDATE tallymq_relay SET token = "+c.clock()+", until_ms = token WHERE producer_group = ?",
			own.ServerRow())
	} else {
		err = c.touch(ctx, "server", own.ServerRow())
	}
	if err != nil || own.Instance == 0 {
		return err
	}
	return c.touch(ctx, "instance", own.InstanceRow())
}

// hasReturned reports whether this MySQL server is the primary again, and no heartbeat has recorded that yet.
//
// The evidence is that another server took over after this one's last heartbeat, and that this one has stopped
// replicating. Without the second condition, two primaries that replicate each other would each count as the other's
// successor in turn. A server that has run beside an older one is a copy, and never returns.
func (c Conn) hasReturned(ctx context.Context, own Stamp) (bool, error) {
	if c.Dialect != MySQL {
		return false, nil
	}
	wasReplaced, err := c.exists(ctx, "SELECT 1 FROM tallymq_relay AS own, tallymq_relay AS later "+
		"WHERE own.producer_group = ? AND later.owner = own.owner AND later.token > own.until_ms AND NOT EXISTS "+
		"(SELECT 1 FROM tallymq_relay AS older WHERE older.owner = own.owner AND older.token < own.token "+
		"AND older.until_ms >= own.token)", own.ServerRow())
	if err != nil || !wasReplaced {
		return false, err
	}
	onMariaDB, err := c.query(ctx, "SHOW GLOBAL STATUS LIKE 'Slaves_running'")
	if err != nil || len(onMariaDB) > 0 {
		return err == nil && onMariaDB[0][1] == "0", err
	}
	appliers, err := c.row(ctx, "SELECT COUNT(*) FROM performance_schema.replication_applier_status "+
		"WHERE service_state = 'ON' AND LEFT(channel_name, 17) <> 'group_replication'")
	if IsForbidden(err) {
		return false, nil // MySQL tells that only to a role with the right.
	}
	return err == nil && appliers[0] == "0", err
}

// Server is the row of a server or an instance that has been the primary.
type Server struct {
	Row                     string
	FirstTimeMs, LastTimeMs int64
}

// LatestServers returns the rows of the last servers and instances. The broker compares them between consumers.
func (c Conn) LatestServers(ctx context.Context) (servers []Server, err error) {
	if c.Dialect == SQLite {
		return nil, nil
	}
	rows, err := c.query(ctx, "SELECT producer_group, token, until_ms FROM tallymq_relay "+
		"WHERE owner IN ('server', 'instance') ORDER BY until_ms DESC LIMIT 8")
	for _, row := range rows {
		servers = append(servers, Server{row[0], number(row[1]), number(row[2])})
	}
	return servers, err
}

// NoteForeign records, for `tallymq doctor` and `tallymq transaction adopt`, that a check was about another database.
func (c Conn) NoteForeign(ctx context.Context, group string, named Stamp) error {
	return c.touch(ctx, "foreign", named.ForeignRow(group))
}

// touch inserts a row or renews it. Of many clients, only the first in each interval writes.
func (c Conn) touch(ctx context.Context, kind, name string) error {
	now := c.clock()
	ages, err := c.column(ctx, "SELECT "+now+" - until_ms FROM tallymq_relay WHERE producer_group = ?", name)
	if err != nil {
		return err
	}
	if len(ages) == 0 {
		values := "(producer_group, owner, token, until_ms) VALUES (?, ?, " + now + ", " + now + ")"
		return c.run(ctx, c.insertOrIgnore("tallymq_relay", values), name, kind)
	}
	if age := time.Duration(number(ages[0])) * time.Millisecond; age.Abs() < HeartbeatInterval/2 {
		return nil
	}
	return c.run(ctx, "UPDATE tallymq_relay SET until_ms = "+now+" WHERE producer_group = ?", name)
}

// Holds reports whether the database with the stamp own is the one that a half message names, or its successor.
func (c Conn) Holds(ctx context.Context, own, named Stamp, preparedMs int64) (bool, error) {
	isSameServer := own.OfServer() == named.OfServer()
	if isSameServer && (own.Instance == named.Instance || own.Instance == 0 || named.Instance == 0) {
		return true, nil
	}
	if isSameServer && c.Dialect == MySQL {
		if hasRestarted, err := c.hasRestarted(ctx, named, preparedMs); err != nil || hasRestarted {
			return hasRestarted, err
		}
	}
	adopted, err := c.exists(ctx, "SELECT 1 FROM tallymq_relay WHERE producer_group = ? AND until_ms >= ?",
		"adopted "+named.String(), preparedMs)
	if err != nil || adopted || isSameServer || own.Database != named.Database || c.Dialect == SQLite {
		return adopted, err
	}
	succeeds, err := c.wasPrimary(ctx, "server", named.ServerRow(), preparedMs)
	if err != nil || !succeeds {
		return false, err
	}
	// With logical replication, the named server's heartbeats go on after this server's have begun.
	ranBeside, err := c.exists(ctx, "SELECT 1 FROM tallymq_relay AS own, tallymq_relay AS named "+
		"WHERE own.producer_group = ? AND named.producer_group = ? AND own.token <= named.until_ms",
		own.ServerRow(), named.ServerRow())
	if err != nil || !ranBeside {
		return err == nil, err
	}
	return c.hasReturned(ctx, own)
}

// wasPrimary reports whether the heartbeats show a server or an instance, and no later one, as the primary then.
func (c Conn) wasPrimary(ctx context.Context, kind, row string, preparedMs int64) (bool, error) {
	return c.exists(ctx, "SELECT 1 FROM tallymq_relay AS named WHERE producer_group = ? AND until_ms >= ? "+
		"AND NOT EXISTS (SELECT 1 FROM tallymq_relay AS later WHERE later.owner = ? "+
		"AND later.token > named.until_ms AND later.token <= ?)", row, preparedMs-gapMsMax, kind, preparedMs)
}

// hasRestarted reports whether this MySQL server is a later start of the named instance, and not a copy of its disk.
func (c Conn) hasRestarted(ctx context.Context, named Stamp, preparedMs int64) (bool, error) {
	wasPrimary, err := c.wasPrimary(ctx, "instance", named.InstanceRow(), preparedMs)
	if !IsMissingTable(err) && !IsForbidden(err) {
		return wasPrimary, err
	}
	// Without heartbeats, only a copy that was already running at that time can be told. Uptime is in whole seconds.
	uptime, err := c.row(ctx, "SHOW GLOBAL STATUS LIKE 'Uptime'")
	if err != nil {
		return false, err
	}
	now, err := c.row(ctx, "SELECT UNIX_TIMESTAMP()")
	return err == nil && number(now[0])-number(uptime[1]) >= preparedMs/1000, err
}
