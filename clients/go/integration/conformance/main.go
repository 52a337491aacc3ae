// Conformance is the library's program for the conformance suite, whose protocol is in clients/conformance.md.
// It uses database/sql, or pgx with the flag -pgx.
package main

import (
	"encoding/json"
	"flag"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// command has the fields of all commands.
type command struct {
	Command, ID, SQL, Topic, Key, Traceparent, Reason string
	Result                                            json.RawMessage
	DelayMs                                           int `json:"delay_ms"`
	Immediate                                         bool
	Fields                                            *fields
	payload

	Node, Service, Group, Mode, Payload string
	Database                            *struct {
		Kind, Host, User, Name string
		Port                   int
	}
	TLS                  *struct{ CA, Certificate, Key string }
	Topics               []string
	Workers              int
	Tracing              bool
	OtherTopic           string   `json:"other_topic"`
	TokenFile            string   `json:"token_file"`
	PoolSize             int      `json:"pool_size"`
	MaxAttempts          int      `json:"max_attempts"`
	LeaseMs              int      `json:"lease_ms"`
	CheckAfterMs         int      `json:"check_after_ms"`
	TimeoutMs            int      `json:"timeout_ms"`
	HandlerTimeoutMs     int      `json:"handler_timeout_ms"`
	ShutdownTimeoutMs    int      `json:"shutdown_timeout_ms"`
	DatabaseKeepalive    *bool    `json:"database_keepalive"`
	DatabaseTCPTimeoutMs int      `json:"database_tcp_timeout_ms"`
	ResourceMs           int      `json:"resource_ms"`
	EveryOption          bool     `json:"every_option"`
	CircuitBreaker       bool     `json:"circuit_breaker"`
	IndependentHalves    bool     `json:"independent_halves"`
	KeyRuns              bool     `json:"key_runs"`
	FailFast             *bool    `json:"fail_fast"`
	SagaTopics           []string `json:"saga_topics"`
}

type event struct {
	Event   string `json:"event"`
	ID      string `json:"id,omitempty"`
	Attempt int    `json:"attempt,omitempty"`
	Outcome string `json:"outcome,omitempty"`
	Error   string `json:"error,omitempty"`
	Name    string `json:"name,omitempty"`
	Level   string `json:"level,omitempty"`
	TraceID string `json:"trace_id"`
	payload

	Lacks        []string       `json:"lacks,omitempty"`
	LastAttempt  bool           `json:"last_attempt"`
	FencingToken uint64         `json:"fencing_token,omitempty,string"`
	Saga         map[string]any `json:"saga,omitempty"`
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
			if err := runService(settings); err != nil {
				emit(event{Event: "start_failed", Error: err.Error()})
			} else {
				emit(event{Event: "stopped"})
			}
		}
	}()
	emit(event{Event: "hello", Lacks: []string{"tcp_timeout"}})
	for stdin := json.NewDecoder(os.Stdin); stdin.More(); {
		var next command
		check(stdin.Decode(&next))
		switch next.Command {
		case "start", "stop", "begin", "cancel", "send", "read", "flush", "health":
			control <- next
		default:
			if queue, isOpen := queues.Load(next.ID); isOpen {
				queue.(chan command) <- next
			}
		}
	}
}

func milliseconds(count int) time.Duration { return time.Duration(count) * time.Millisecond }

func emit(e any) { stdout.Print(string(must(json.Marshal(e)))) }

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
