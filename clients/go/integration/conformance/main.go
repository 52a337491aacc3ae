// Conformance is the library's program for the conformance suite, whose protocol is in docs/conformance.md.
// It uses database/sql, or pgx with the flag -pgx.
package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"

	_ "github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/tallypgx"
	"tallymq.example/tallymq/tallysql"
)

// command has the fields of all commands.
type command struct {
	Command, ID, SQL, Topic, Key, Label, Node, Service string

	Database struct {
		Kind, Host, User, Name string
		Port                   int
	}
	Workers      int
	PoolSize     int `json:"pool_size"`
	LeaseMs      int `json:"lease_ms"`
	CheckAfterMs int `json:"check_after_ms"`
}

type event struct {
	Event   string `json:"event"`
	ID      string `json:"id,omitempty"`
	Label   string `json:"label,omitempty"`
	Attempt int    `json:"attempt,omitempty"`
	Outcome string `json:"outcome,omitempty"`
	Error   string `json:"error,omitempty"`
}

type body struct {
	Label string `json:"label"`
}

var (
	usesPgx      = flag.Bool("pgx", false, "use pgx instead of database/sql")
	stdout       = log.New(os.Stdout, "", 0)
	control      = make(chan command, 64)
	queues       sync.Map // a chan command for each open transaction, by id
	handlerCalls atomic.Int64
)

func main() {
	flag.Parse()
	go func() {
		for settings := range control {
			runService(settings)
			emit(event{Event: "stopped"})
		}
	}()
	emit(event{Event: "hello"})
	for stdin := json.NewDecoder(os.Stdin); stdin.More(); {
		var next command
		check(stdin.Decode(&next))
		switch next.Command {
		case "start", "stop", "begin", "cancel":
			control <- next
		default:
			if queue, isOpen := queues.Load(next.ID); isOpen {
				queue.(chan command) <- next
			}
		}
	}
}

func runService(settings command) {
	client := must(tallymq.NewClient(tallymq.Config{
		Nodes:             []string{settings.Node},
		Service:           settings.Service,
		ReserveConnection: true,
		CheckAfter:        time.Duration(settings.CheckAfterMs) * time.Millisecond,
	}))
	at := settings.Database
	url := fmt.Sprintf("postgresql://%s@%s:%d/%s?sslmode=disable", at.User, at.Host, at.Port, at.Name)
	switch {
	case *usesPgx:
		runWithPgx(settings, client, url)
	case at.Kind == "mysql":
		source := fmt.Sprintf("%s@tcp(%s:%d)/%s", at.User, at.Host, at.Port, at.Name)
		runWithSQL(settings, client, must(sql.Open("mysql", source)), tallysql.MySQL)
	default:
		runWithSQL(settings, client, must(sql.Open("pgx", url)), tallysql.PostgreSQL)
	}
}

func runWithPgx(settings command, client *tallymq.Client, url string) {
	pool := must(pgxpool.New(context.Background(), fmt.Sprintf("%s&pool_max_conns=%d", url, settings.PoolSize)))
	defer pool.Close()
	service[pgx.Tx]{
		store:      must(tallypgx.New(client, pool)),
		exec:       func(ctx context.Context, tx pgx.Tx, text string) error { return errorOf(tx.Exec(ctx, text)) },
		execInPool: func(ctx context.Context, text string) error { return errorOf(pool.Exec(ctx, text)) },
	}.run(settings, client)
}

func runWithSQL(settings command, client *tallymq.Client, db *sql.DB, dialect tallysql.Dialect) {
	defer db.Close()
	db.SetMaxOpenConns(settings.PoolSize)
	service[tallysql.Tx]{
		store: must(tallysql.New(client, db, dialect)),
		exec: func(ctx context.Context, tx tallysql.Tx, text string) error {
			return errorOf(tx.ExecContext(ctx, text))
		},
		execInPool: func(ctx context.Context, text string) error { return errorOf(db.ExecContext(ctx, text)) },
	}.run(settings, client)
}

// service hides the differences between the drivers.
type service[Tx any] struct {
	store      *tallymq.Store[Tx]
	exec       func(ctx context.Context, tx Tx, statement string) error
	execInPool func(ctx context.Context, statement string) error
}

// run serves until the command "stop".
func (s service[Tx]) run(settings command, client *tallymq.Client) {
	if settings.Topic != "" {
		lease := time.Duration(settings.LeaseMs) * time.Millisecond
		s.store.Handle(settings.Topic, tallymq.HandlerOptions{Name: "obey", Workers: settings.Workers, Lease: lease}, s.handle)
	}
	var running sync.WaitGroup
	running.Go(func() { log.Print("Run returned ", s.store.Run(context.Background())) })
	emit(event{Event: "started"})
	cancels := map[string]context.CancelFunc{}
	for next := <-control; next.Command != "stop"; next = <-control {
		if next.Command == "cancel" {
			cancels[next.ID]()
			continue
		}
		ctx, cancel := context.WithCancel(context.Background())
		cancels[next.ID] = cancel
		go s.transact(ctx, next.ID)
	}
	check(client.Close(context.Background()))
	running.Wait()
}

func (s service[Tx]) transact(ctx context.Context, id string) {
	err := s.store.Transact(ctx, func(tx Tx, out *tallymq.Out) error {
		return s.obey(ctx, event{Event: "ready", ID: id}, tx, out)
	})
	switch {
	case err == nil:
		emit(event{Event: "ended", ID: id, Outcome: "committed"})
	case errors.Is(err, tallymq.ErrOutcomeUnknown), errors.Is(err, tallymq.ErrTxEnded):
		emit(event{Event: "ended", ID: id, Outcome: "unknown", Error: err.Error()})
	default:
		emit(event{Event: "ended", ID: id, Outcome: "failed", Error: err.Error()})
	}
}

func (s service[Tx]) handle(ctx context.Context, tx Tx, m *tallymq.Delivery, out *tallymq.Out) error {
	var received body
	check(json.Unmarshal(m.Body, &received))
	id := fmt.Sprint("h", handlerCalls.Add(1))
	return s.obey(ctx, event{Event: "handling", ID: id, Label: received.Label, Attempt: m.Attempt}, tx, out)
}

// obey runs a transaction's commands, until one of them ends it.
func (s service[Tx]) obey(ctx context.Context, first event, tx Tx, out *tallymq.Out) error {
	queue := make(chan command, 64)
	queues.Store(first.ID, queue)
	defer queues.Delete(first.ID)
	emit(first)
	var cancelled <-chan struct{}
	if first.Event == "ready" { // A handler has no event with which to report its end.
		cancelled = ctx.Done()
	}
	lastError := errors.New("the application failed")
	for {
		var next command
		select {
		case next = <-queue:
		case <-cancelled:
			return ctx.Err()
		}
		var err error
		switch next.Command {
		case "sql":
			err = s.exec(ctx, tx, next.SQL)
		case "pool_sql":
			err = s.execInPool(ctx, next.SQL)
		case "publish":
			err = out.Publish(tallymq.Message{Topic: next.Topic, Key: next.Key, Body: must(json.Marshal(body{next.Label}))})
		case "return":
			return nil
		case "throw":
			return lastError
		case "reject":
			return tallymq.Reject(lastError)
		case "fatal":
			panic(lastError)
		}
		ready := event{Event: "ready", ID: first.ID}
		if err != nil {
			lastError = err
			ready.Error = err.Error()
		}
		emit(ready)
	}
}

func emit(e event) { stdout.Print(string(must(json.Marshal(e)))) }

func errorOf[T any](_ T, err error) error { return err }

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
