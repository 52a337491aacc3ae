package tallypgx_test

import (
	"context"
	"log"
	"os"
	"os/signal"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/tallypgx"
)

// This example needs a node with the topic "transfers", and a database with the table "account".
func Example() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	pool, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	defer pool.Close()
	client, err := tallymq.NewClient(tallymq.Config{Nodes: []string{"127.0.0.1:7070"}, Service: "bank"})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close(context.Background())
	store, err := tallypgx.New(client, pool)
	if err != nil {
		log.Fatal(err)
	}
	if err := store.Migrate(ctx); err != nil {
		log.Fatal(err)
	}

	err = store.Transact(ctx, func(tx pgx.Tx, out *tallymq.Out) error {
		if _, err := tx.Exec(ctx, "UPDATE account SET balance = balance - 100 WHERE id = 'lilei'"); err != nil {
			return err
		}
		return out.Publish(tallymq.Message{Topic: "transfers", Key: "hanmeimei"})
	})
	if err != nil {
		log.Fatal(err)
	}

	store.Handle("transfers", tallymq.HandlerOptions{Name: "credit", Workers: 8},
		func(ctx context.Context, tx pgx.Tx, m *tallymq.Delivery, _ *tallymq.Out) error {
			_, err := tx.Exec(ctx, "UPDATE account SET balance = balance + 100 WHERE id = $1", m.Key)
			return err
		})
	if err := store.Run(ctx); err != nil {
		log.Fatal(err)
	}
}
