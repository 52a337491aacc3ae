package tallysql_test

import (
	"context"
	"database/sql"
	"log"
	"os"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/tallysql"
)

// This example needs a node with the topic "orders", and a MySQL driver that the program imports.
func Example() {
	ctx := context.Background()
	db, err := sql.Open("mysql", os.Getenv("DATABASE_DSN"))
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	client, err := tallymq.NewClient(tallymq.Config{Nodes: []string{"127.0.0.1:7070"}, Service: "shop"})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close(ctx)
	store, err := tallysql.New(client, db, tallysql.MySQL)
	if err != nil {
		log.Fatal(err)
	}
	if err := store.Migrate(ctx); err != nil {
		log.Fatal(err)
	}

	// The store owns this transaction.
	err = store.Transact(ctx, func(tx tallysql.Tx, out *tallymq.Out) error {
		if _, err := tx.ExecContext(ctx, "INSERT INTO orders (id) VALUES (?)", 41); err != nil {
			return err
		}
		return out.Publish(tallymq.Message{Topic: "orders", Key: "41"})
	})
	if err != nil {
		log.Fatal(err)
	}

	// The caller owns this one, and `tallymq relay DATABASE_URL --group shop` sends its message.
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		log.Fatal(err)
	}
	defer tx.Rollback()
	if err := store.Enqueue(ctx, tx, tallymq.Message{Topic: "orders", Key: "42"}); err != nil {
		log.Fatal(err)
	}
	if err := tx.Commit(); err != nil {
		log.Fatal(err)
	}
}
