package tallypgx

import (
	"bytes"
	"regexp"
	"sync"
	"sync/atomic"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"tallymq.example/tallymq/internal/tables"
)

// preparedKey is where a connection's custom data has its prepared savepoint statements, which outlive a transaction.
const preparedKey = "tallymq.prepared"

// These match the lines of pgx's protocol trace.
var (
	queryLine    = regexp.MustCompile(`(?s)^F\tQuery\t\d+\t "(.*)"`)
	parseLine    = regexp.MustCompile(`(?s)^F\tParse\t\d+\t "(.*?)" "(.*)"`)
	bindLine     = regexp.MustCompile(`^F\tBind\t\d+\t ".*?" "(.*?)" `)
	completeLine = regexp.MustCompile(`^B\tCommandComplete\t\d+\t "(SAVEPOINT|RELEASE|ROLLBACK)"`)
)

// trace follows the savepoints in a connection's traffic, once the application can run SQL that the guard cannot read.
//
// It only listens. A statement at each publish would fail while rows are open or another goroutine uses the connection.
type trace struct {
	conn       *pgconn.PgConn
	guard      *tables.Guard
	once       sync.Once
	hasStopped atomic.Bool
	prepared   map[string][]tables.SavepointStatement // nil until the trace has started
}

// knows reports whether an earlier trace has seen a savepoint statement being prepared under this name.
func (t *trace) knows(name string) bool {
	if t.hasStopped.Load() {
		return false
	}
	prepared, _ := t.conn.CustomData()[preparedKey].(map[string][]tables.SavepointStatement)
	return prepared[name] != nil
}

func (t *trace) start() {
	t.once.Do(func() {
		if t.conn.IsClosed() {
			return
		}
		data := t.conn.CustomData()
		if data[preparedKey] == nil {
			data[preparedKey] = map[string][]tables.SavepointStatement{}
		}
		t.prepared = data[preparedKey].(map[string][]tables.SavepointStatement)
		t.guard.Savepoints.FollowServer()
		t.conn.Frontend().Trace(t, pgproto3.TracerOptions{SuppressTimestamps: true})
	})
}

// stop also rules out a later start, when the connection may serve another transaction.
func (t *trace) stop() {
	t.hasStopped.Store(true)
	t.once.Do(func() {})
	if t.prepared != nil && !t.conn.IsClosed() {
		t.conn.Frontend().Untrace()
	}
}

// Write takes the line of one protocol message.
func (t *trace) Write(line []byte) (int, error) {
	savepoints := &t.guard.Savepoints
	if found := queryLine.FindSubmatch(line); found != nil {
		savepoints.NoteSent(tables.PostgreSQL.SavepointStatements(string(found[1])))
	} else if found := parseLine.FindSubmatch(line); found != nil {
		delete(t.prepared, string(found[1]))
		if statements := tables.PostgreSQL.SavepointStatements(string(found[2])); statements != nil {
			t.prepared[string(found[1])] = statements
		}
	} else if found := bindLine.FindSubmatch(line); found != nil {
		savepoints.NoteSent(t.prepared[string(found[1])])
	} else if found := completeLine.FindSubmatch(line); found != nil {
		savepoints.NoteCompleted(string(found[1]))
	} else if bytes.HasPrefix(line, []byte("B\tErrorResponse\t")) {
		savepoints.NoteFailure()
	}
	return len(line), nil
}
