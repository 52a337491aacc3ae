// Peer is the Go process of a service that also has Python processes, for tests/clients/go/test_mixed.py.
//
// Usage: peer NODES SERVICE DIALECT SOURCE (send NAME | enqueue NAME | check | receive). The topic has the service's
// name, and the database has the table "effect".
package main

import (
	"bytes"
	"context"
	"database/sql"
	"errors"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"

	_ "github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib"
	_ "github.com/mattn/go-sqlite3"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/tallysql"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1], os.Args[2], tallysql.Dialect(os.Args[3]), os.Args[4], os.Args[5:]); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, nodes, service string, dialect tallysql.Dialect, source string, args []string) error {
	drivers := map[tallysql.Dialect]string{tallysql.PostgreSQL: "pgx", tallysql.MySQL: "mysql", tallysql.SQLite: "sqlite3"}
	db, err := sql.Open(drivers[dialect], source)
	if err != nil {
		return err
	}
	defer db.Close()
	client, err := tallymq.NewClient(tallymq.Config{Nodes: strings.Split(nodes, ","), Service: service, Compression: tallymq.LZ4})
	if err != nil {
		return err
	}
	defer client.Close(context.Background())
	store, err := tallysql.New(client, db, dialect)
	if err != nil {
		return err
	}
	if err := store.Migrate(ctx); err != nil {
		return err
	}

	// The body is long enough to be compressed.
	name := args[len(args)-1]
	message := tallymq.Message{Topic: service, Key: "k", Body: append([]byte(name), bytes.Repeat([]byte(" "), 2000)...)}
	switch args[0] {
	case "send":
		return store.Transact(ctx, func(_ tallysql.Tx, out *tallymq.Out) error { return out.Publish(message) })
	case "enqueue":
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		return errors.Join(store.Enqueue(ctx, tx, message), tx.Commit())
	case "receive":
		store.Handle(service, tallymq.HandlerOptions{Name: "record"}, record)
	}
	return store.Run(ctx)
}

func record(ctx context.Context, tx tallysql.Tx, m *tallymq.Delivery, _ *tallymq.Out) error {
	_, err := tx.ExecContext(ctx, "INSERT INTO effect VALUES ('"+string(bytes.TrimSpace(m.Body))+" in go')")
	return err
}
