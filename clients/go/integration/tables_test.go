package integration

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/tallysql"
)

// replaceKey gives an empty table another primary key.
func (d *database) replaceKey(table, key string) {
	switch d.driver {
	case "mysql":
		d.exec("ALTER TABLE %s DROP PRIMARY KEY, ADD PRIMARY KEY (%s)", table, key)
	case "sqlite":
		d.exec("CREATE TABLE copy AS SELECT * FROM %s; DROP TABLE %[1]s; ALTER TABLE copy RENAME TO %[1]s", table)
		d.exec("CREATE UNIQUE INDEX replaced ON %s (%s)", table, key)
	default:
		d.exec("ALTER TABLE %s DROP CONSTRAINT %[1]s_pkey, ADD PRIMARY KEY (%s)", table, key)
	}
}

func TestInboxWithTimeInItsKeyAppliesNothing(t *testing.T) {
	forDrivers(t, []string{"sqlite", "pq"}, func(d *database) {
		s := d.store(1, tallymq.Config{})
		d.replaceKey("tallymq_inbox", "consumer_group, message_id, created_ms")
		bodies := collect(s, tallymq.HandlerOptions{})
		d.publish(s.client, "k", "")
		d.start(s.run)
		d.waitForLog("lacks its primary key")
		equal(d.T, bodies.all(), nil)
	})
}

func TestMarkersNeedTheirKeyOnMySQL(t *testing.T) {
	forDrivers(t, []string{"mysql"}, func(d *database) {
		s := d.store(1, tallymq.Config{})
		d.replaceKey("tallymq_txn", "txn_id, created_ms")
		wantText(d.T, d.send(s, "refused"), "give tallymq_txn the primary key (txn_id)")
		wantText(d.T, s.run(d.ctx), "give tallymq_txn the primary key (txn_id)")

		d.exec("CREATE UNIQUE INDEX as_good ON tallymq_txn (txn_id)")
		must(d.T, d.send(s, "sent"))
	})
}

func TestRowThatTriggerDivertsIsNoDuplicate(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		s := d.store(1, tallymq.Config{})
		// Partitioning by inheritance works like this.
		d.exec("CREATE TABLE this_month () INHERITS (tallymq_inbox)")
		d.exec("CREATE FUNCTION divert() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO this_month SELECT NEW.*; RETURN NULL; END'")
		d.exec("CREATE TRIGGER divert BEFORE INSERT ON tallymq_inbox FOR EACH ROW EXECUTE FUNCTION divert()")
		bodies := collect(s, tallymq.HandlerOptions{})
		d.publish(s.client, "k", "")
		d.start(s.run)
		d.waitForLog("has dropped a new row")

		d.exec("DROP TRIGGER divert ON tallymq_inbox")
		equal(d.T, len(bodies.waitFor(d.T, 1)), 1)
	})
}

func TestDuplicateWaitsUntilPrunedInboxMayRenewItsRow(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		id := d.publish(d.store(1, tallymq.Config{}).client, "k", "")
		d.exec("INSERT INTO tallymq_inbox VALUES ('%s', '%s', '%[1]s', 0, 0, 1)", d.name, id)
		schema := d.column("SELECT current_schema()")[0]
		d.exec("CREATE ROLE %s LOGIN; GRANT USAGE ON SCHEMA %s TO %[1]s; GRANT ALL ON ALL TABLES IN SCHEMA %[2]s TO %[1]s", d.name, schema)
		d.exec("REVOKE UPDATE, DELETE ON tallymq_inbox FROM %s", d.name)
		d.source = strings.Replace(d.source, "bank@", d.name+"@", 1)
		s := d.store(2, tallymq.Config{})
		collect(s, tallymq.HandlerOptions{KeepInbox: time.Hour})
		d.start(s.run)
		d.waitForProblem(s, "waits for the database")
		d.waitForLog("messages wait")

		d.exec("GRANT UPDATE ON tallymq_inbox TO %s", d.name)
		d.waitUntilDrained()
		equal(d.T, d.column("SELECT COUNT(*) FROM tallymq_inbox WHERE created_ms = 1"), []string{"0"})
	})
}

func TestSQLiteSyncsItsCommitsUnlessThatIsOff(t *testing.T) {
	const off, extra = 0, 3
	for settings, want := range map[string]int{"_journal_mode=WAL": extra, "_sync=FULL": extra, "_sync=OFF": off} {
		t.Run(settings, func(t *testing.T) {
			d := newDatabase(newWorld(t), "sqlite")
			db := d.open(d.driver, t.TempDir()+"/own.db?"+settings)
			db.SetMaxIdleConns(0) // Each transaction gets a new connection.
			_, s := d.sqlStore(db, tallymq.Config{})
			var level int
			must(t, s.Transact(d.ctx, func(tx tallysql.Tx, _ *tallymq.Out) error {
				return tx.QueryRowContext(d.ctx, "PRAGMA synchronous").Scan(&level)
			}))
			equal(t, level, want)
		})
	}
}

func TestTCPTimeoutIsSetOnlyOnRequest(t *testing.T) {
	for timeout, want := range map[time.Duration]string{0: "0", -1: "0", time.Minute: "60000"} {
		t.Run(fmt.Sprint(timeout), func(t *testing.T) {
			d := newDatabase(newWorld(t), "pgx")
			s := d.store(1, tallymq.Config{DatabaseTCPTimeout: timeout})
			s.handle(tallymq.HandlerOptions{}, func(_ context.Context, exec execer, _ *tallymq.Delivery, _ *tallymq.Out) error {
				return exec("INSERT INTO effect VALUES (current_setting('tcp_user_timeout'), 0)")
			})
			d.publish(s.client, "k", "")
			d.start(s.run)
			d.waitUntilDrained()
			equal(t, d.effects(), []string{want})
		})
	}
}
