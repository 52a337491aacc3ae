package integration

import (
	"bytes"
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	_ "github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib"
	_ "github.com/lib/pq"
	_ "github.com/mattn/go-sqlite3"
	_ "github.com/uptrace/bun/driver/pgdriver"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"tallymq.example/tallymq"
	pb "tallymq.example/tallymq/tallymqv1"
	"tallymq.example/tallymq/tallypgx"
	"tallymq.example/tallymq/tallysql"
)

const patience = 90 * time.Second

var errExpected = errors.New("an expected failure")

func env(t *testing.T, name string) string {
	value := os.Getenv(name)
	if value == "" {
		t.Fatalf("%s is not set; run these tests with: make long ARGS=tests/clients/go", name)
	}
	return value
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func errorOf[T any](_ T, err error) error { return err }

func wantError(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("got the error %v, want %v", err, want)
	}
}

func wantText(t *testing.T, got any, want string) {
	t.Helper()
	if !strings.Contains(fmt.Sprint(got), want) {
		t.Fatalf("got %v, want it to contain %q", got, want)
	}
}

func equal[T any](t *testing.T, got, want T) {
	t.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func eventually(t *testing.T, what string, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(patience); !condition(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("gave up waiting for %s", what)
		}
	}
}

// list is a slice that handlers append to.
type list[T any] struct {
	mu    sync.Mutex
	items []T
}

func (l *list[T]) add(item T) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.items = append(l.items, item)
}

func (l *list[T]) all() []T {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.items)
}

func (l *list[T]) waitFor(t *testing.T, count int) []T {
	t.Helper()
	eventually(t, fmt.Sprint(count, " items"), func() bool { return len(l.all()) >= count })
	return l.all()
}

// world is a test's own service, topic and logs on the shared cluster. All three have the same name.
type world struct {
	*testing.T
	ctx   context.Context
	name  string
	nodes []string
	conn  *grpc.ClientConn
	admin pb.AdminClient
	logs  list[string]
}

func newWorld(t *testing.T) *world {
	t.Parallel()
	w := &world{T: t, ctx: t.Context(), name: fmt.Sprintf("go%x", rand.Uint64())}
	w.nodes = strings.Split(env(t, "TEST_NODES"), ",")
	var err error
	w.conn, err = grpc.NewClient(w.nodes[0], grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithUnaryInterceptor(callLeader))
	must(t, err)
	t.Cleanup(func() { w.conn.Close() })
	w.admin = pb.NewAdminClient(w.conn)
	w.createTopic(w.name, pb.TopicOrder_TOPIC_ORDER_KEY)
	_, err = w.admin.PutGroup(w.ctx, &pb.PutGroupRequest{
		Name: w.name, Settings: &pb.GroupSettings{AttemptsMax: 3, BackoffMsMin: 100, BackoffMsMax: 100},
	})
	must(t, err)
	return w
}

// callLeader forwards a test's own call to the leader. It retries, because a busy machine causes elections and timeouts.
func callLeader(ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
	ctx = metadata.NewOutgoingContext(ctx, metadata.Pairs("tallymq-forward", "leader"))
	transient := []codes.Code{codes.Unavailable, codes.DeadlineExceeded, codes.ResourceExhausted}
	for deadline := time.Now().Add(patience); ; time.Sleep(100 * time.Millisecond) {
		err := invoke(ctx, method, request, reply, conn, options...)
		if !slices.Contains(transient, status.Code(err)) || time.Now().After(deadline) {
			return err
		}
	}
}

func (w *world) createTopic(name string, order pb.TopicOrder) {
	_, err := w.admin.CreateTopic(w.ctx, &pb.CreateTopicRequest{
		Name: name, QueueCount: 4, Spread: true, Settings: &pb.TopicSettings{Order: order},
	})
	must(w.T, err)
}

func (w *world) deleteTopic(name string) {
	// On a busy machine the call times out, and a retry may find the topic gone.
	if _, err := w.admin.DeleteTopic(w.ctx, &pb.DeleteTopicRequest{Name: name}); status.Code(err) != codes.NotFound {
		must(w.T, err)
	}
}

func (w *world) Write(line []byte) (int, error) {
	w.logs.add(string(line))
	return len(line), nil
}

func (w *world) waitForLog(text string) {
	w.Helper()
	eventually(w.T, "the log line "+text, func() bool { return w.countLogs(text) > 0 })
}

func (w *world) countLogs(text string) int {
	return strings.Count(strings.Join(w.logs.all(), ""), text)
}

// client returns a client that knows one node, unless the configuration names others.
func (w *world) client(config tallymq.Config) *tallymq.Client {
	if config.Nodes == nil {
		config.Nodes = w.nodes[:1]
	}
	config.Service = cmp.Or(config.Service, w.name)
	config.Logger = slog.New(slog.NewTextHandler(w, nil))
	client, err := tallymq.NewClient(config)
	must(w.T, err)
	w.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		defer cancel()
		if err := client.Close(ctx); err != nil || w.Failed() {
			w.Errorf("Close returned %v; the log:\n%s", err, strings.Join(w.logs.all(), ""))
		}
	})
	return client
}

func (w *world) message(key, body string) tallymq.Message {
	return tallymq.Message{Topic: w.name, Key: key, Body: []byte(body)}
}

func (w *world) publish(client *tallymq.Client, key, body string) tallymq.ID {
	w.Helper()
	id, err := client.Publish(w.ctx, w.message(key, body))
	must(w.T, err)
	return id
}

// start runs a consumer until the returned function is called, or the test ends.
func (w *world) start(run func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(w.ctx)
	done := make(chan error, 1)
	go func() { done <- run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			w.Error(err)
		}
	})
	w.Cleanup(stop)
	return stop
}

// watch collects the deliveries of a topic, in a group of its own.
func (w *world) watch(client *tallymq.Client, topic string) *list[*tallymq.Delivery] {
	var seen list[*tallymq.Delivery]
	w.start(func(ctx context.Context) error {
		options := tallymq.HandlerOptions{Group: w.name + "-watcher", Workers: 16}
		return client.Consume(ctx, topic, options, func(_ context.Context, m *tallymq.Delivery) error {
			seen.add(m)
			return nil
		})
	})
	return &seen
}

// delivered returns the bodies of the key "k". A last message of the key shows that no other is still to come.
func (w *world) delivered(client *tallymq.Client) (bodies []string) {
	w.Helper()
	seen := w.watch(client, w.name)
	w.publish(client, "k", "last")
	eventually(w.T, "the last message", func() bool {
		bodies = nil
		for _, m := range seen.all() {
			if m.Key == "k" {
				bodies = append(bodies, string(m.Body))
			}
		}
		return slices.Contains(bodies, "last")
	})
	return bodies[:len(bodies)-1]
}

func (w *world) waitUntilDrained() {
	w.Helper()
	eventually(w.T, "the group to finish its messages", func() bool {
		reply, err := w.admin.GetGroup(w.ctx, &pb.GetGroupRequest{Name: w.name})
		queues := reply.GetGroup().GetQueues()
		for _, queue := range queues {
			if queue.FloorOffset != queue.EndOffset {
				return false
			}
		}
		return err == nil && len(queues) == 4
	})
}

func (w *world) deadLetters(count int) (letters []*pb.DeadLetter) {
	w.Helper()
	eventually(w.T, "dead letters", func() bool {
		letters = nil
		for request := (&pb.BrowseDeadLettersRequest{Group: w.name, Topic: w.name}); ; {
			page, err := w.admin.BrowseDeadLetters(w.ctx, request)
			letters = append(letters, page.GetDeadLetters()...)
			if request.After = page.GetNext(); len(request.After) == 0 {
				return err == nil && len(letters) >= count
			}
		}
	})
	return letters
}

// proxy passes TCP connections on, until a test makes it fail.
type proxy struct {
	address string
	conns   list[net.Conn]
	isDown  atomic.Bool
	// isSilent drops all requests.
	isSilent atomic.Bool
	// trigger, if set, is text after which the proxy drops the server's reply and cuts that connection, once.
	trigger atomic.Pointer[string]
}

func newProxy(t *testing.T, target string) *proxy {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	p := &proxy{address: listener.Addr().String()}
	t.Cleanup(func() { listener.Close(); p.cut() })
	go func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			go p.serve(near, target)
		}
	}()
	return p
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(data []byte) (int, error) { return f(data) }

func (p *proxy) serve(near net.Conn, target string) {
	defer near.Close()
	p.conns.add(near)
	far, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	defer far.Close()
	if p.isDown.Load() {
		return
	}
	var isDoomed atomic.Bool
	go func() {
		defer far.Close()
		io.Copy(writerFunc(func(data []byte) (int, error) {
			if p.isSilent.Load() {
				return len(data), nil
			}
			if text := p.trigger.Load(); text != nil && bytes.Contains(bytes.ToLower(data), []byte(*text)) {
				isDoomed.Store(p.trigger.CompareAndSwap(text, nil))
			}
			return far.Write(data)
		}), near)
	}()
	io.Copy(writerFunc(func(data []byte) (int, error) {
		if isDoomed.Load() {
			return 0, io.ErrClosedPipe
		}
		return near.Write(data)
	}), far)
}

func (p *proxy) cut() {
	for _, conn := range p.conns.all() {
		conn.Close()
	}
}

// execer runs a statement in a store's transaction.
type execer func(statement string) error

// store hides the transaction type of a store, so that one test serves all drivers.
type store struct {
	topic        string
	client       *tallymq.Client
	migrate      func(context.Context) error
	run          func(context.Context) error
	transactWith func(context.Context, sql.TxOptions, func(execer, *tallymq.Out) error) error
	handleTopic  func(string, tallymq.HandlerOptions, tallymq.Handler[execer])
	// ping needs a connection of the pool.
	ping func(context.Context) error
}

func (s *store) handle(options tallymq.HandlerOptions, handler tallymq.Handler[execer]) {
	s.handleTopic(s.topic, options, handler)
}

func (s *store) transact(ctx context.Context, work func(execer, *tallymq.Out) error) error {
	return s.transactWith(ctx, sql.TxOptions{}, work)
}

func adapt[Tx any](w *world, client *tallymq.Client, s *tallymq.Store[Tx], ping func(context.Context) error, exec func(Tx, string) error) *store {
	bind := func(tx Tx) execer { return func(statement string) error { return exec(tx, statement) } }
	return &store{
		topic: w.name, client: client, migrate: s.Migrate, run: s.Run, ping: ping,
		transactWith: func(ctx context.Context, options sql.TxOptions, work func(execer, *tallymq.Out) error) error {
			return s.TransactWith(ctx, options, func(tx Tx, out *tallymq.Out) error { return work(bind(tx), out) })
		},
		handleTopic: func(topic string, options tallymq.HandlerOptions, handler tallymq.Handler[execer]) {
			s.Handle(topic, options, func(ctx context.Context, tx Tx, m *tallymq.Delivery, out *tallymq.Out) error {
				return handler(ctx, bind(tx), m, out)
			})
		},
	}
}

// database is a test's own database. Its stores reach it through a proxy, and the test directly.
type database struct {
	*world
	driver string
	direct *sql.DB
	proxy  *proxy
	source string
}

var (
	servers    = []string{"pgx", "postgresql", "mysql"}
	allDrivers = append([]string{"sqlite"}, servers...)
)

var sqlDrivers = map[string]struct {
	name    string
	dialect tallysql.Dialect
}{
	"sqlite":     {"sqlite3", tallysql.SQLite},
	"mysql":      {"mysql", tallysql.MySQL},
	"pgx":        {"pgx", tallysql.PostgreSQL},
	"postgresql": {"pgx", tallysql.PostgreSQL},
	"pq":         {"postgres", tallysql.PostgreSQL},
	"pgdriver":   {"pg", tallysql.PostgreSQL},
}

func forDrivers(t *testing.T, drivers []string, test func(*database)) {
	t.Parallel()
	for _, driver := range drivers {
		t.Run(driver, func(t *testing.T) { test(newDatabase(newWorld(t), driver)) })
	}
}

func (w *world) open(driver, source string) *sql.DB {
	db, err := sql.Open(sqlDrivers[driver].name, source)
	must(w.T, err)
	w.Cleanup(func() { db.Close() })
	return db
}

func newDatabase(w *world, driver string) *database {
	d, name := &database{world: w, driver: driver}, fmt.Sprintf("go%x", rand.Uint64())
	if driver == "sqlite" {
		// The stores' connections have no busy timeout.
		path := w.TempDir() + "/test.db"
		d.direct, d.source = w.open(driver, path+"?_journal_mode=WAL"), path+"?_busy_timeout=0&_journal_mode=WAL"
	} else {
		variable, format, create := "TEST_POSTGRES", "postgresql://bank@%s/postgres?sslmode=disable&search_path=%s", "SCHEMA"
		if driver == "mysql" {
			variable, format, create = "TEST_MARIADB", "root@tcp(%s)/%s", "DATABASE"
		}
		address := env(w.T, variable)
		first := w.open(driver, fmt.Sprintf(format, address, "bank"))
		_, err := first.Exec("CREATE " + create + " " + name)
		must(w.T, errors.Join(err, first.Close()))
		d.proxy = newProxy(w.T, address)
		d.direct, d.source = w.open(driver, fmt.Sprintf(format, address, name)), fmt.Sprintf(format, d.proxy.address, name)
	}
	d.exec("CREATE TABLE effect (name VARCHAR(40) PRIMARY KEY, n INTEGER)")
	return d
}

func (d *database) exec(statement string, args ...any) {
	d.Helper()
	_, err := d.direct.Exec(fmt.Sprintf(statement, args...))
	must(d.T, err)
}

func (d *database) column(query string) (values []string) {
	d.Helper()
	rows, err := d.direct.Query(query)
	must(d.T, err)
	defer rows.Close()
	for rows.Next() {
		var value string
		must(d.T, rows.Scan(&value))
		values = append(values, value)
	}
	must(d.T, rows.Err())
	return values
}

func (d *database) effects() []string { return d.column("SELECT name FROM effect ORDER BY name") }

func insert(name string) string { return "INSERT INTO effect VALUES ('" + name + "', 0)" }

// store returns a migrated store with a client of its own, on a pool of so many connections.
func (d *database) store(connections int, config tallymq.Config) *store {
	if d.driver == "pgx" {
		pool := d.pool(connections)
		client, s := d.pgxStore(pool, config)
		return adapt(d.world, client, s, pool.Ping, func(tx pgx.Tx, statement string) error {
			return errorOf(tx.Exec(context.Background(), statement))
		})
	}
	db := d.open(d.driver, d.source)
	db.SetMaxOpenConns(connections)
	return d.storeOn(db, config)
}

func (d *database) storeOn(db *sql.DB, config tallymq.Config) *store {
	client, s := d.sqlStore(db, config)
	return adapt(d.world, client, s, db.PingContext, func(tx tallysql.Tx, statement string) error {
		return errorOf(tx.ExecContext(context.Background(), statement))
	})
}

func (d *database) pool(connections int) *pgxpool.Pool {
	pool, err := pgxpool.New(context.Background(), fmt.Sprint(d.source, "&pool_max_conns=", connections))
	must(d.T, err)
	d.Cleanup(pool.Close)
	return pool
}

func (d *database) pgxStore(pool *pgxpool.Pool, config tallymq.Config) (*tallymq.Client, *tallypgx.Store) {
	client := d.client(config)
	s, err := tallypgx.New(client, pool)
	must(d.T, err)
	d.migrate(s.Migrate)
	return client, s
}

func (d *database) sqlStore(db *sql.DB, config tallymq.Config) (*tallymq.Client, *tallysql.Store) {
	client := d.client(config)
	s, err := tallysql.New(client, db, sqlDrivers[d.driver].dialect)
	must(d.T, err)
	d.migrate(s.Migrate)
	return client, s
}

// migrate tries again, because a test's short Config.Timeout may end while other tests hold the migration's lock.
func (d *database) migrate(migrate func(context.Context) error) {
	err := migrate(d.ctx)
	for retries := 0; retries < 10 && errors.Is(err, context.DeadlineExceeded); retries++ {
		err = migrate(d.ctx)
	}
	must(d.T, err)
}

// send commits an effect together with a message of the same name, for the key "k".
func (d *database) send(s *store, name string) error {
	return s.transact(d.ctx, func(exec execer, out *tallymq.Out) error {
		out.Publish(d.message("k", name))
		return exec(insert(name))
	})
}
