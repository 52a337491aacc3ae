package integration

// These tests run the recipes of docs/guides/go.md.

import (
	"database/sql"
	"errors"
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
			"unwrapped": func(tx tallysql.Tx) error { return bind(tallysql.Unwrap(tx)).Transaction(create) },
		})

		_, s := d.sqlStore(db, tallymq.Config{})
		for _, bind := range []func(tallysql.Tx) *gorm.DB{
			bind,
			func(tx tallysql.Tx) *gorm.DB { return bind(tx).Session(&gorm.Session{PrepareStmt: true}) },
			func(tx tallysql.Tx) *gorm.DB { return bind(tallysql.Unwrap(tx)) },
		} {
			wantError(d.T, s.Transact(d.ctx, func(tx tallysql.Tx, out *tallymq.Out) error {
				bind(tx).Transaction(func(*gorm.DB) error { return errors.Join(out.Publish(d.message("k", "")), errExpected) })
				return create(bind(tx))
			}), tallymq.ErrTxUndone)
			wantError(d.T, s.Transact(d.ctx, func(tx tallysql.Tx, _ *tallymq.Out) error {
				g := bind(tx).Begin()
				defer g.Rollback()
				create(g)
				g.Commit()
				return nil
			}), tallymq.ErrTxControl)
		}
		equal(d.T, d.effects(), nil)

		// GORM caches these statements in a store's transaction, and then uses them in one of its own.
		undo := func(g *gorm.DB, step func() error) error {
			return errors.Join(g.Exec("SAVEPOINT a").Error, step(), g.Exec("ROLLBACK TO a").Error)
		}
		wantError(d.T, s.Transact(d.ctx, func(tx tallysql.Tx, out *tallymq.Out) error {
			return undo(bind(tx).Session(&gorm.Session{PrepareStmt: true}), func() error { return out.Publish(d.message("k", "")) })
		}), tallymq.ErrTxUndone)
		must(d.T, orm.Transaction(func(g *gorm.DB) error { return undo(g, func() error { return create(g) }) }))
		equal(d.T, d.effects(), nil)
	})
}

func TestSqlxAndSqlc(t *testing.T) {
	sqlx.BindDriver("", sqlx.DOLLAR)
	forDrivers(t, []string{"pq"}, func(d *database) {
		db := sqlx.NewDb(d.open(d.driver, d.source), "postgres")
		queries := sqlcdb.New(db)
		tryRecipe(d, db.DB, programs[tallysql.Tx]{
			"sqlx": func(tx tallysql.Tx) error {
				x := &sqlx.Tx{Tx: tallysql.Unwrap(tx), Mapper: db.Mapper}
				_, err := x.NamedExec("INSERT INTO effect VALUES (:name, 0)", effect{Name: "a"})
				return errors.Join(err, x.Get(&effect{}, x.Rebind("SELECT name FROM effect WHERE name = ?"), "a"))
			},
			"sqlc":         func(tx tallysql.Tx) error { return sqlcdb.New(tx).AddEffect(d.ctx, "a") },
			"sqlc, WithTx": func(tx tallysql.Tx) error { return queries.WithTx(tallysql.Unwrap(tx)).AddEffect(d.ctx, "a") },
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

		// Programs rely on bun storing an id as its bytes. A driver.Valuer would change that.
		id := tallymq.ID{1}
		var length int
		must(d.T, db.NewRaw("SELECT length(?::bytea), NULL", id).Scan(d.ctx, &length, &id))
		equal(d.T, length, len(id))
		equal(d.T, id, tallymq.ID{})
	})
}
