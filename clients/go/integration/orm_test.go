package integration

// These tests run the recipes of docs/guides/go.md.

import (
	"context"
	"database/sql"
	"errors"
	"slices"
	"testing"

	"github.com/jmoiron/sqlx"
	"github.com/uptrace/bun"
	"github.com/uptrace/bun/dialect/pgdialect"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/integration/sqlcdb"
	"tallymq.example/tallymq/tallysql"
)

type effect struct {
	bun.BaseModel `bun:"table:effect" gorm:"-"`
	Name          string
}

func (effect) TableName() string { return "effect" }

// tryRecipe checks that each program commits as on a plain transaction, and that a rollback leaves none of its rows.
func tryRecipe(d *database, db *sql.DB, all programs[tallysql.Tx]) {
	client, s := d.sqlStore(db, tallymq.Config{})
	equal(d.T, compare(d, client, s, plainSQL(db), all), nil)
	for _, program := range all {
		wantError(d.T, s.Transact(d.ctx, func(tx tallysql.Tx, _ *tallymq.Out) error {
			must(d.T, program(tx))
			must(d.T, tx.QueryRowContext(d.ctx, "SELECT name FROM effect").Scan(new(string)))
			return errExpected
		}), errExpected)
		equal(d.T, d.effects(), nil)
	}
}

func TestGORM(t *testing.T) {
	forDrivers(t, []string{"postgresql"}, func(d *database) {
		db := d.open(d.driver, d.source)
		orm, err := gorm.Open(postgres.New(postgres.Config{Conn: db}), &gorm.Config{Logger: logger.Discard, PrepareStmt: true})
		must(d.T, err)
		bind := func(tx tallysql.Tx) *gorm.DB {
			g := orm.WithContext(d.ctx)
			g.Statement.ConnPool = tx
			return g
		}
		create := func(g *gorm.DB) error { return g.Create(&effect{Name: "a"}).Error }
		tryRecipe(d, db, programs[tallysql.Tx]{
			"Create":      func(tx tallysql.Tx) error { return create(bind(tx)) },
			"PrepareStmt": func(tx tallysql.Tx) error { return create(bind(tx).Session(&gorm.Session{PrepareStmt: true})) },
			"generics":    func(tx tallysql.Tx) error { return gorm.G[effect](bind(tx)).Create(d.ctx, &effect{Name: "a"}) },
			"CreateInBatches": func(tx tallysql.Tx) error {
				return bind(tx).CreateInBatches([]effect{{Name: "a"}, {Name: "b"}}, 1).Error
			},
			"Transaction": func(tx tallysql.Tx) error {
				bind(tx).Transaction(func(g *gorm.DB) error { return errors.Join(create(g), errExpected) })
				return bind(tx).Transaction(create)
			},
		})
	})
}

func TestSqlxAndSqlc(t *testing.T) {
	sqlx.BindDriver("", sqlx.DOLLAR)
	forDrivers(t, []string{"pq"}, func(d *database) {
		db := sqlx.NewDb(d.open(d.driver, d.source), "postgres")
		queries, err := sqlcdb.Prepare(d.ctx, db)
		must(d.T, err)
		tryRecipe(d, db.DB, programs[tallysql.Tx]{
			"sqlx": func(tx tallysql.Tx) error {
				x := &sqlx.Tx{Tx: tallysql.Unwrap(tx), Mapper: db.Mapper}
				_, err := x.NamedExec("INSERT INTO effect VALUES (:name, 0)", effect{Name: "a"})
				return errors.Join(err, x.Get(&effect{}, x.Rebind("SELECT name FROM effect WHERE name = ?"), "a"))
			},
			"sqlc":           func(tx tallysql.Tx) error { return sqlcdb.New(tx).AddEffect(d.ctx, "a") },
			"sqlc, prepared": func(tx tallysql.Tx) error { return queries.WithTx(tallysql.Unwrap(tx)).AddEffect(d.ctx, "a") },
		})
	})
}

func TestBun(t *testing.T) {
	forDrivers(t, []string{"pgdriver"}, func(d *database) {
		db := bun.NewDB(d.open(d.driver, d.source), pgdialect.New())
		tryRecipe(d, db.DB, programs[tallysql.Tx]{"bun": func(tx tallysql.Tx) error {
			// bun writes the values into the statement's text.
			_, err := db.NewInsert().Conn(tx).Model(&effect{Name: `it's\'; rollback to a`}).Exec(d.ctx)
			return errors.Join(err, db.NewSelect().Conn(tx).Model(&effect{}).Scan(d.ctx))
		}})
	})
}

func TestEarlyEndThroughTheDriverSendsAndAcknowledgesNothing(t *testing.T) {
	forDrivers(t, []string{"sqlite", "pq", "mysql"}, func(d *database) {
		client, s := d.sqlStore(d.open(d.driver, d.source), tallymq.Config{})
		endings := programs[tallysql.Tx]{
			"Commit":   func(tx tallysql.Tx) error { return tallysql.Unwrap(tx).Commit() },
			"Rollback": func(tx tallysql.Tx) error { return tallysql.Unwrap(tx).Rollback() },
			"COMMIT":   func(tx tallysql.Tx) error { return errorOf(tallysql.Unwrap(tx).Exec("COMMIT")) },
			"ROLLBACK": func(tx tallysql.Tx) error { return errorOf(tallysql.Unwrap(tx).Exec("ROLLBACK")) },
		}
		run := func(name string, tx tallysql.Tx, out *tallymq.Out) error {
			return errors.Join(out.Publish(d.message("k", "lost")), endings[name](tx))
		}
		s.Handle(d.name, tallymq.HandlerOptions{}, func(_ context.Context, tx tallysql.Tx, m *tallymq.Delivery, out *tallymq.Out) error {
			return run(m.Key, tx, out)
		})
		stop := d.start(s.Run)
		for name := range endings {
			err := s.Transact(d.ctx, func(tx tallysql.Tx, out *tallymq.Out) error { return run(name, tx, out) })
			wantError(d.T, err, tallymq.ErrTxEnded)
			d.publish(client, name, "")
		}
		var attempts []uint32
		for _, letter := range d.deadLetters(len(endings)) {
			attempts = append(attempts, letter.Attempts)
		}
		slices.Sort(attempts)
		equal(d.T, attempts, []uint32{1, 1, 3, 3})
		stop()
		wantError(d.T, s.Transact(d.ctx, func(tx tallysql.Tx, _ *tallymq.Out) error {
			wantText(d.T, s.Enqueue(d.ctx, tx, d.message("k", "lost")), "use out.Publish")
			return tx.(gorm.Tx).Commit()
		}), tallymq.ErrTxControl)
		equal(d.T, d.delivered(client), nil)
		equal(d.T, d.countLogs("messages wait"), 0)
	})
}
