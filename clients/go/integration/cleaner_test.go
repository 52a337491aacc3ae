package integration

import (
	"context"
	"testing"
	"time"

	"tallymq.example/tallymq"
	"tallymq.example/tallymq/internal/tables"
)

// plainQuerier runs the library's statements on a pool of SQLite.
type plainQuerier struct{ *database }

func (q plainQuerier) Exec(ctx context.Context, statement string, args ...any) (int64, error) {
	return 0, errorOf(q.direct.ExecContext(ctx, statement, args...))
}

// Query serves only the scan, which has four columns.
func (q plainQuerier) Query(ctx context.Context, query string, args ...any) (page [][]string, err error) {
	rows, err := q.direct.QueryContext(ctx, query, args...)
	for err == nil && rows.Next() {
		row := make([]string, 4)
		err = rows.Scan(&row[0], &row[1], &row[2], &row[3])
		page = append(page, row)
	}
	return page, err
}

func TestKeyLocksLevelOffOverMonths(t *testing.T) {
	const days, keysPerDay, keysPerStep = 90, 500, 125
	const dayMs = int64(24 * time.Hour / time.Millisecond)
	forDrivers(t, []string{"sqlite"}, func(d *database) {
		d.store(1, tallymq.Config{})
		d.direct.SetMaxOpenConns(1)
		d.exec("PRAGMA synchronous = OFF")
		conn := tables.Conn{Dialect: tables.SQLite, Querier: plainQuerier{d}}
		cleaner := tables.NewCleaner(tables.Inbox{Group: "g", Topic: "t"})
		for nowMs := 7 * dayMs; nowMs < (7+days)*dayMs; nowMs += dayMs * keysPerStep / keysPerDay {
			d.exec(`WITH RECURSIVE keys(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM keys WHERE n < %d)
				INSERT INTO tallymq_turn SELECT 'g', 't', lower(hex(randomblob(8))), 0, %d, %[2]d FROM keys`, keysPerStep, nowMs)
			for range keysPerStep {
				cleaner.Earn()
			}
			for cleaner.Spend() {
				must(d.T, cleaner.Scan(d.ctx, conn, nowMs-7*dayMs))
			}
		}
		var kept int
		must(d.T, d.direct.QueryRow("SELECT count(*) FROM tallymq_turn").Scan(&kept))
		if kept < 7*keysPerDay || kept > 10*keysPerDay {
			d.Errorf("the table holds %d days of keys", kept/keysPerDay)
		}
	})
}
