package tallysql

import (
	"cmp"
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"errors"
	"io"
	"reflect"
	"slices"
)

// Unwrap returns a store's Tx as a *sql.Tx, for code that takes no interface. A *sql.Tx, as from a unit test, is
// returned as it is. Unwrap panics for any other Tx.
//
// The result has the rules of tx: Commit and Rollback fail the transaction with tallymq.ErrTxControl. Its Stmt method
// refuses a statement that was prepared on the pool; pass that statement to the function Stmt.
func Unwrap(tx Tx) *sql.Tx {
	if g, isOurs := tx.(*guarded); isOurs {
		return g.unwrap()
	}
	return tx.(*sql.Tx)
}

// forwarder is a database/sql driver whose connection is a guarded transaction.
//
// The pool's own *sql.Tx would hide a commit or a savepoint's rollback from the guard. Nor could a statement at each
// publish reveal such a rollback, because a program may publish while its connection is busy with open rows.
type forwarder struct {
	to *guarded
}

// open returns a *sql.Tx of this driver, which is closed when lifetime ends.
func (f forwarder) open(lifetime context.Context) *sql.Tx {
	db := sql.OpenDB(f)
	tx, _ := db.Begin() // Neither Connect nor Begin can fail.
	context.AfterFunc(lifetime, func() {
		_ = tx.Rollback()
		_ = db.Close()
	})
	return tx
}

func (f forwarder) Driver() sqldriver.Driver                        { return f }
func (f forwarder) Open(string) (sqldriver.Conn, error)             { return f, nil }
func (f forwarder) Connect(context.Context) (sqldriver.Conn, error) { return f, nil }
func (f forwarder) Begin() (sqldriver.Tx, error)                    { return f.to, nil }
func (f forwarder) Close() error                                    { return nil }

// CheckNamedValue leaves the conversion of arguments to the pool's driver.
func (f forwarder) CheckNamedValue(*sqldriver.NamedValue) error { return nil }

func (f forwarder) ExecContext(ctx context.Context, query string, values []sqldriver.NamedValue) (sqldriver.Result, error) {
	return f.to.ExecContext(ctx, query, arguments(values)...)
}

func (f forwarder) QueryContext(ctx context.Context, query string, values []sqldriver.NamedValue) (sqldriver.Rows, error) {
	return forwardRows(f.to.QueryContext(ctx, query, arguments(values)...))
}

func (f forwarder) Prepare(query string) (sqldriver.Stmt, error) {
	return f.PrepareContext(context.Background(), query)
}

// preparedKey is the context key of a pool's statement, which PrepareContext binds instead of preparing its text again.
type preparedKey struct{}

func (f forwarder) PrepareContext(ctx context.Context, query string) (sqldriver.Stmt, error) {
	if stmt, isPrepared := ctx.Value(preparedKey{}).(*sql.Stmt); isPrepared {
		return forwardedStmt{to: f.to, stmt: f.to.tx.StmtContext(ctx, stmt), query: query}, nil
	}
	stmt, err := f.to.tx.PrepareContext(ctx, query)
	return forwardedStmt{to: f.to, stmt: stmt, query: query}, err
}

func arguments(values []sqldriver.NamedValue) []any {
	args := make([]any, len(values))
	for i, value := range values {
		args[i] = sql.Named(value.Name, value.Value) // Without a name, the argument stays positional.
	}
	return args
}

// forwardedStmt shows each run of a prepared statement to the guard.
type forwardedStmt struct {
	sqldriver.Stmt // Always nil: database/sql calls the methods with a context in place of Exec and Query.

	to    *guarded
	stmt  *sql.Stmt
	query string
}

func (s forwardedStmt) NumInput() int { return -1 }
func (s forwardedStmt) Close() error  { return s.stmt.Close() }

func (s forwardedStmt) ExecContext(ctx context.Context, values []sqldriver.NamedValue) (sqldriver.Result, error) {
	if err := s.to.admit(s.query); err != nil {
		return nil, err
	}
	result, err := s.stmt.ExecContext(s.to.revocable(ctx), arguments(values)...)
	return result, s.to.guard.NoteResult(ctx, err)
}

func (s forwardedStmt) QueryContext(ctx context.Context, values []sqldriver.NamedValue) (sqldriver.Rows, error) {
	if err := s.to.admit(s.query); err != nil {
		return nil, err
	}
	rows, err := s.stmt.QueryContext(s.to.revocable(ctx), arguments(values)...)
	return forwardRows(s.to.track(ctx, rows, err))
}

// forwardedRows passes on the values and the column types of the pool's driver.
type forwardedRows struct {
	sqldriver.Rows // Always nil: database/sql calls NextRow and ScanColumn in place of Next.

	rows    *sql.Rows
	columns []*sql.ColumnType
	values  []any // of the current row
}

func forwardRows(rows *sql.Rows, err error) (sqldriver.Rows, error) {
	if err != nil {
		return nil, err
	}
	columns, err := rows.ColumnTypes() // It fails only if the rows are closed.
	return &forwardedRows{rows: rows, columns: columns}, err
}

func (r *forwardedRows) Close() error { return r.rows.Close() }

func (r *forwardedRows) NextRow() error {
	if !r.rows.Next() {
		return cmp.Or(r.rows.Err(), io.EOF)
	}
	r.values = make([]any, len(r.columns))
	targets := make([]any, len(r.columns))
	for i := range targets {
		targets[i] = &r.values[i]
	}
	return r.rows.Scan(targets...)
}

// ScanColumn leaves to the pool's driver what database/sql cannot convert, such as an array of PostgreSQL. The pool's
// rows scan only whole rows, so doing that for each column would take quadratic time.
func (r *forwardedRows) ScanColumn(scan sqldriver.ScanContext, index int, target any) error {
	if sql.ConvertAssign(scan, target, r.values[index]) == nil {
		return nil
	}
	targets := slices.Repeat([]any{skippedColumn{}}, len(r.columns))
	targets[index] = target
	err := r.rows.Scan(targets...)
	return cmp.Or(errors.Unwrap(err), err) // The caller adds the column's name again.
}

type skippedColumn struct{}

func (skippedColumn) Scan(any) error { return nil }

// HasNextResultSet is called at the end of each result set. After the last one, the rows have closed themselves.
func (r *forwardedRows) HasNextResultSet() bool {
	_, err := r.rows.Columns()
	return err == nil
}

func (r *forwardedRows) NextResultSet() (err error) {
	if !r.rows.NextResultSet() {
		return cmp.Or(r.rows.Err(), io.EOF)
	}
	r.columns, err = r.rows.ColumnTypes()
	return err
}

func (r *forwardedRows) Columns() []string {
	names := make([]string, len(r.columns))
	for i, column := range r.columns {
		names[i] = column.Name()
	}
	return names
}

func (r *forwardedRows) ColumnTypeScanType(i int) reflect.Type { return r.columns[i].ScanType() }
func (r *forwardedRows) ColumnTypeLength(i int) (int64, bool)  { return r.columns[i].Length() }
func (r *forwardedRows) ColumnTypeNullable(i int) (bool, bool) { return r.columns[i].Nullable() }

func (r *forwardedRows) ColumnTypeDatabaseTypeName(i int) string {
	return r.columns[i].DatabaseTypeName()
}

func (r *forwardedRows) ColumnTypePrecisionScale(i int) (int64, int64, bool) {
	return r.columns[i].DecimalSize()
}
