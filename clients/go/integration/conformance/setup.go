package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"database/sql"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/XSAM/otelsql"
	_ "github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/tallyotel"
	"tallymq.example/tallymq/tallypgx"
	"tallymq.example/tallymq/tallysql"
)

func configOf(settings command) tallymq.Config {
	config := tallymq.Config{
		Nodes:             strings.Split(settings.Node, ","),
		Service:           settings.Service,
		Topics:            map[string]tallymq.TopicOptions{},
		TokenFile:         settings.TokenFile,
		Timeout:           milliseconds(settings.TimeoutMs),
		CircuitBreaker:    settings.CircuitBreaker,
		IndependentHalves: settings.IndependentHalves,
		Relay:             settings.Mode == "relay",
		CheckAfter:        milliseconds(settings.CheckAfterMs),
		Logger:            slog.New(logEmitter{}),
	}
	config.DisableDatabaseKeepalive = settings.DatabaseKeepalive != nil && !*settings.DatabaseKeepalive
	config.DatabaseTCPTimeout = milliseconds(settings.DatabaseTCPTimeoutMs)
	for _, name := range settings.Topics {
		config.Topics[name] = tallymq.TopicOptions{OrderedByKey: true, Queues: 2}
	}
	if files := settings.TLS; files != nil {
		config.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
		config.TLS.RootCAs.AppendCertsFromPEM(must(os.ReadFile(files.CA)))
		config.CertFile = files.Certificate
		config.KeyFile = files.Key
	}
	if settings.Tracing {
		config.Tracer = tallyotel.New(provider)
	}
	return config
}

func handlerOptions(settings command) tallymq.HandlerOptions {
	options := tallymq.HandlerOptions{
		Group:   settings.Group,
		Name:    "obey",
		Workers: settings.Workers,
		KeyRuns: settings.KeyRuns,
		Lease:   milliseconds(settings.LeaseMs),
		Timeout: milliseconds(settings.HandlerTimeoutMs),
		Retry:   tallymq.RetryPolicy{Attempts: settings.MaxAttempts},
	}
	if settings.EveryOption {
		options.KeepInbox = time.Hour
	}
	return options
}

// runService returns the error of a start that has failed, or nil after a stop.
func runService(settings command) error {
	client := must(tallymq.NewClient(configOf(settings)))
	at := settings.Database
	if at == nil {
		return service[any]{settings: settings, client: client}.run()
	}
	url := fmt.Sprintf("postgresql://%s@%s:%d/%s?sslmode=disable", at.User, at.Host, at.Port, at.Name)
	switch {
	case *usesPgx:
		return runWithPgx(settings, client, url)
	case at.Kind == "mysql":
		source := fmt.Sprintf("%s@tcp(%s:%d)/%s", at.User, at.Host, at.Port, at.Name)
		return runWithSQL(settings, client, open(settings, "mysql", source), tallysql.MySQL)
	default:
		return runWithSQL(settings, client, open(settings, "pgx", url), tallysql.PostgreSQL)
	}
}

func runWithPgx(settings command, client *tallymq.Client, url string) error {
	config := must(pgxpool.ParseConfig(url))
	config.MaxConns = int32(settings.PoolSize)
	if settings.Tracing {
		config.ConnConfig.Tracer = queryTracer{}
	}
	pool := must(pgxpool.NewWithConfig(context.Background(), config))
	defer closePool(settings, pool.Close)
	return service[pgx.Tx]{
		settings:   settings,
		client:     client,
		store:      must(tallypgx.New(client, pool)),
		exec:       func(ctx context.Context, tx pgx.Tx, text string) error { return errorOf(tx.Exec(ctx, text)) },
		execInPool: func(ctx context.Context, text string) error { return errorOf(pool.Exec(ctx, text)) },
	}.run()
}

func open(settings command, driver, source string) *sql.DB {
	if settings.Tracing {
		return must(otelsql.Open(driver, source, otelsql.WithTracerProvider(provider)))
	}
	return must(sql.Open(driver, source))
}

func runWithSQL(settings command, client *tallymq.Client, db *sql.DB, dialect tallysql.Dialect) error {
	defer closePool(settings, func() { db.Close() })
	db.SetMaxOpenConns(settings.PoolSize)
	return service[tallysql.Tx]{
		settings: settings,
		client:   client,
		store:    must(tallysql.New(client, db, dialect)),
		exec: func(ctx context.Context, tx tallysql.Tx, text string) error {
			return errorOf(tx.ExecContext(ctx, text))
		},
		execInPool: func(ctx context.Context, text string) error { return errorOf(db.ExecContext(ctx, text)) },
	}.run()
}
