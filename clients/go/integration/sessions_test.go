package integration

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"tallymq.example/tallymq"
	pb "tallymq.example/tallymq/tallymqv1"
)

// replaceConnections makes a store on a pool of two replace connections in each of its ways, and closes its client.
func (d *database) replaceConnections(s *store) {
	sleep := "SELECT pg_sleep(600)"
	refusedWrite := "INSERT INTO effect VALUES ('read-only', 0)"
	if d.driver == "mysql" {
		sleep = "SELECT SLEEP(600)"
	}
	stuck := d.name + "-stuck"
	d.createTopic(stuck, pb.TopicOrder_TOPIC_ORDER_NONE)
	options := tallymq.HandlerOptions{Group: stuck, Timeout: time.Second, Retry: tallymq.RetryPolicy{Attempts: 1}}
	s.handleTopic(stuck, options, func(_ context.Context, exec execer, _ *tallymq.Delivery, _ *tallymq.Out) error {
		return exec(sleep) // The statement ignores the handler's context.
	})

	d.start(s.run)
	must(d.T, errorOf(s.client.Publish(d.ctx, tallymq.Message{Topic: stuck})))
	d.waitForLog("was abandoned")

	// The connection is discarded, in case it leads to an old primary.
	err := s.transactWith(d.ctx, sql.TxOptions{ReadOnly: true}, func(exec execer, _ *tallymq.Out) error { return exec(refusedWrite) })
	wantText(d.T, strings.ToLower(fmt.Sprint(err)), "only transaction")

	must(d.T, s.client.Close(d.ctx))
}

func (d *database) waitForNoSession(query string) {
	d.Helper()
	eventually(d.T, "the end of all sessions", func() bool {
		// MySQL cannot list its sessions while the statement of one, as of another test, has binary values.
		var session string
		return errors.Is(d.direct.QueryRow(fmt.Sprintf(query, d.name)).Scan(&session), sql.ErrNoRows)
	})
}

const postgresSessions = "SELECT pid FROM pg_stat_activity WHERE application_name = '%s'"

func TestPoolOfPgxStaysOpenAndHasAllSessionsAfterClose(t *testing.T) {
	forDrivers(t, []string{"pgx"}, func(d *database) {
		d.source += "&application_name=" + d.name
		config := d.pool(2).Config()
		var sockets list[net.Conn] // The garbage collector would close a socket that has leaked.
		config.ConnConfig.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
			socket, err := new(net.Dialer).DialContext(ctx, network, address)
			sockets.add(socket)
			return socket, err
		}
		pool, err := pgxpool.NewWithConfig(d.ctx, config)
		must(d.T, err)
		d.Cleanup(pool.Close)
		client, s := d.pgxStore(pool, tallymq.Config{Timeout: 2 * patience})
		d.replaceConnections(adapt(d.world, client, s, pool.Ping, func(tx pgx.Tx, text string) error {
			return errorOf(tx.Exec(context.Background(), text))
		}))

		equal(d.T, pool.Stat().AcquiredConns(), 0)
		must(d.T, pool.Ping(d.ctx))
		pool.Close()
		d.waitForNoSession(postgresSessions)
		equal(d.T, len(sockets.all()) > 1, true)
	})
}

func TestPoolOfSQLStaysOpenAndHasAllSessionsAfterClose(t *testing.T) {
	forDrivers(t, []string{"postgresql", "pq", "mysql"}, func(d *database) {
		sessions := postgresSessions
		if d.driver == "mysql" {
			sessions = "SELECT id FROM information_schema.processlist WHERE user = '%s'"
			d.exec("CREATE USER %s@'127.0.0.1'", d.name)
			d.exec("GRANT ALL ON %s.* TO %s@'127.0.0.1'", d.column("SELECT DATABASE()")[0], d.name)
			d.source = strings.Replace(d.source, "root@", d.name+"@", 1)
		} else {
			d.source += "&application_name=" + d.name
		}
		db := d.open(d.driver, d.source)
		db.SetMaxOpenConns(2)
		d.replaceConnections(d.storeOn(db, tallymq.Config{Timeout: 2 * patience}))

		equal(d.T, db.Stats().InUse, 0)
		must(d.T, db.PingContext(d.ctx))
		must(d.T, db.Close())
		d.waitForNoSession(sessions)
	})
}
