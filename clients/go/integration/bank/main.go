// Bank is the teller or the clerk of the bank workload, tests/workloads/two_banks.py. It has the arguments and the
// input of bank_teller.py and bank_clerk.py, and sends no sagas. It uses pgx for PostgreSQL, and database/sql for MySQL.
//
// Usage: bank teller BROKER TOPIC KIND WHERE WORKERS | bank clerk BROKER TOPIC KIND WHERE
package main

import (
	"bufio"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	_ "github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/tallypgx"
	"tallymq.example/tallymq/tallysql"
)

// These are the rules of tests/workloads/bank_books.py.
const (
	accounts    = 100
	amountMax   = 400
	regretEvery = 19
)

const retryPause = 100 * time.Millisecond

var errDeclined = errors.New("the account has insufficient funds, or the customer cancelled the transfer")

type transfer struct {
	Number int `json:"number"`
	To     int `json:"to"`
	Amount int `json:"amount"`
}

// bank hides the differences between the drivers. Its statements contain only integers, so they need no placeholders.
type bank[Tx any] struct {
	store *tallymq.Store[Tx]
	topic string
	// exec runs a statement in a transaction, and returns the number of rows that it changed.
	exec func(ctx context.Context, tx Tx, statement string) (int64, error)
	// scan runs a query outside any transaction, and reads its only value.
	scan func(ctx context.Context, query string, value any) error
}

func main() {
	if err := run(context.Background(), os.Args[1], os.Args[2], os.Args[3], os.Args[4], os.Args[5]); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, role, broker, topic, kind, where string) error {
	client, err := tallymq.NewClient(tallymq.Config{
		Nodes:   strings.Split(strings.TrimPrefix(broker, "tally://"), ","),
		Service: role + "-" + kind,
		Timeout: 10 * time.Second,
	})
	if err != nil {
		return err
	}
	if kind == "postgresql" {
		b, err := onPostgres(ctx, client, where)
		if err != nil {
			return err
		}
		return b.serve(ctx, role, topic)
	}
	b, err := onMySQL(client, where)
	if err != nil {
		return err
	}
	return b.serve(ctx, role, topic)
}

func onPostgres(ctx context.Context, client *tallymq.Client, url string) (*bank[pgx.Tx], error) {
	pool, err := pgxpool.New(ctx, url)
	if err != nil {
		return nil, err
	}
	store, err := tallypgx.New(client, pool)
	return &bank[pgx.Tx]{
		store: store,
		exec: func(ctx context.Context, tx pgx.Tx, statement string) (int64, error) {
			tag, err := tx.Exec(ctx, statement)
			return tag.RowsAffected(), err
		},
		scan: func(ctx context.Context, query string, value any) error {
			return pool.QueryRow(ctx, query, pgx.QueryExecModeSimpleProtocol).Scan(value)
		},
	}, err
}

func onMySQL(client *tallymq.Client, port string) (*bank[tallysql.Tx], error) {
	db, err := sql.Open("mysql", "root@tcp(127.0.0.1:"+port+")/bank?timeout=5s")
	if err != nil {
		return nil, err
	}
	store, err := tallysql.New(client, db, tallysql.MySQL)
	return &bank[tallysql.Tx]{
		store: store,
		exec: func(ctx context.Context, tx tallysql.Tx, statement string) (int64, error) {
			result, err := tx.ExecContext(ctx, statement)
			if err != nil {
				return 0, err
			}
			return result.RowsAffected()
		},
		scan: func(ctx context.Context, query string, value any) error {
			return db.QueryRowContext(ctx, query).Scan(value)
		},
	}, err
}

// serve runs until stdin is closed, or until the store fails. No outage may make it fail.
func (b *bank[Tx]) serve(ctx context.Context, role, topic string) error {
	b.topic = topic
	work, ended := b.tell, make(chan error, 2)
	if role == "clerk" {
		b.store.Handle(topic, tallymq.HandlerOptions{Name: "credit", Workers: 8, Lease: 10 * time.Second}, b.credit)
		work = func(context.Context) error {
			_, err := io.Copy(io.Discard, os.Stdin)
			return err
		}
	}
	go func() { ended <- work(ctx) }()
	go func() { ended <- b.store.Run(ctx) }()
	return <-ended
}

func (b *bank[Tx]) credit(ctx context.Context, tx Tx, m *tallymq.Delivery, _ *tallymq.Out) error {
	var t transfer
	if err := json.Unmarshal(m.Body, &t); err != nil {
		return tallymq.Reject(err)
	}
	_, err := b.exec(ctx, tx, fmt.Sprintf("UPDATE account SET balance = balance + %d WHERE id = %d", t.Amount, t.To))
	if err == nil {
		_, err = b.exec(ctx, tx, fmt.Sprintf("INSERT INTO receipt (number, amount) VALUES (%d, %d)", t.Number, t.Amount))
	}
	return err
}

// tell processes the transfers up to the number on each line of stdin. The database records which of them are done.
func (b *bank[Tx]) tell(ctx context.Context) error {
	workers, err := strconv.Atoi(os.Args[6])
	if err != nil {
		return err
	}
	numbers := make(chan int)
	for range workers {
		go func() {
			for number := range numbers {
				for err := b.process(ctx, number); err != nil; err = b.process(ctx, number) {
					log.Printf("transfer %d: %v", number, err)
					time.Sleep(retryPause)
				}
			}
		}()
	}
	next, lines := 1, bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		last, err := strconv.Atoi(lines.Text())
		if err != nil {
			return err
		}
		for ; next <= last; next++ {
			numbers <- next
		}
	}
	return lines.Err()
}

// process makes a transfer or records that it was declined, unless the database has either already.
func (b *bank[Tx]) process(ctx context.Context, number int) error {
	var rows int
	err := b.scan(ctx, fmt.Sprintf("SELECT count(*) FROM transfer WHERE number = %d", number), &rows)
	if err != nil || rows > 0 {
		return err
	}
	err = b.store.Transact(ctx, func(tx Tx, out *tallymq.Out) error { return b.debit(ctx, tx, out, number) })
	if !errors.Is(err, errDeclined) {
		return err
	}
	return b.store.Transact(ctx, func(tx Tx, _ *tallymq.Out) error {
		_, err := b.exec(ctx, tx, fmt.Sprintf("INSERT INTO transfer VALUES (%d, 0, 0)", number))
		return err
	})
}

// debit publishes a transfer before it knows whether the transfer is declined, so that the message must be withdrawn.
func (b *bank[Tx]) debit(ctx context.Context, tx Tx, out *tallymq.Out, number int) error {
	payer, t := number*31%accounts, transfer{Number: number, To: number * 7 % accounts, Amount: 1 + number*37%amountMax}
	if _, err := b.exec(ctx, tx, fmt.Sprintf("INSERT INTO transfer VALUES (%d, 1, %d)", number, t.Amount)); err != nil {
		return err
	}
	body, err := json.Marshal(t)
	if err != nil {
		return err
	}
	headers := map[string]string{"content-type": "application/json"}
	err = out.Publish(tallymq.Message{Topic: b.topic, Key: strconv.Itoa(t.To), Body: body, Headers: headers})
	if err != nil {
		return err
	}
	const debit = "UPDATE account SET balance = balance - %[1]d WHERE id = %[2]d AND balance >= %[1]d"
	debited, err := b.exec(ctx, tx, fmt.Sprintf(debit, t.Amount, payer))
	if err == nil && (debited == 0 || number%regretEvery == 0) {
		return errDeclined
	}
	return err
}
