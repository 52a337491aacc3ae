// Load is the load generator of the Go library's benchmarks. Except in pipelined.go, it uses only the library's
// public API.
//
// The kinds "transactions", "pipelined", "pipelined-consumed", "publish" and "jetstream" print "begin" and "end" around
// the measurement window, and then one line of JSON, like benchmarks/load.py. The kinds "debit" or "enqueue", and
// "credit" are the two applications of benchmarks/transfers. "fleet" has the clients of benchmarks/fleet, and
// "scale-out" those of benchmarks/scale_out.py.
package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"tallymq.example/tallymq"
)

// latencyStep is the resolution of the reported latencies, which keeps the histogram small.
const latencyStep = 10 * time.Microsecond

const connectingMax = 16

var (
	address   = flag.String("address", "127.0.0.1:7070", "the servers, as host:port, separated by commas")
	topic     = flag.String("topic", "bench", "the name of the topic or stream")
	database  = flag.String("database", "", "the URL of the database to debit or credit")
	inFlight  = flag.Int("in-flight", 256, "the number of operations at a time")
	clients   = flag.Int("clients", 1, "the number of clients, each with its own connections")
	bodyBytes = flag.Int("body-bytes", 1024, "the size of a body")
	measured  = flag.Duration("measure", 8*time.Second, "the measured time")
	timeout   = flag.Duration("timeout", 0, "the timeout of a call; 0 is the library's default")
	warmUp    = flag.Duration("warm-up", 2*time.Second, "the time before that")
)

// sentToConnect counts the messages that were sent before a measurement.
var sentToConnect int

// operation is one unit of work. It returns once the servers have stored its result.
type operation func(context.Context) error

var kinds = map[string]func(context.Context) error{
	"transactions": transactions, "publish": publish, "jetstream": publishToJetStream,
	"debit": debit, "enqueue": enqueue, "credit": credit, "fleet": fleet, "scale-out": scaleOut,
}

func main() {
	flag.Parse()
	run := kinds[flag.Arg(0)]
	if run == nil {
		log.Fatal("usage: load [FLAGS] ", strings.Join(slices.Sorted(maps.Keys(kinds)), " | "))
	}
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func connect(servers, service string) (*tallymq.Client, error) {
	return newClient(tallymq.Config{
		Nodes: strings.Split(servers, ","), Service: service, Timeout: *timeout,
		Check: func(context.Context, *tallymq.HalfMessage) (tallymq.Decision, error) { return tallymq.Undecided, nil },
	})
}

func randomBody() []byte {
	body := make([]byte, *bodyBytes)
	rand.Read(body)
	return body
}

// transact prepares and commits a message by calls of its own, and waits for both.
func transact(ctx context.Context, client *tallymq.Client, message tallymq.Message) error {
	half, err := client.Prepare(ctx, message)
	if err != nil {
		return err
	}
	return half.Commit(ctx)
}

func transactions(ctx context.Context) error { return measureClients(ctx, "bench", transact) }

func publish(ctx context.Context) error {
	return measureClients(ctx, "", func(ctx context.Context, client *tallymq.Client, message tallymq.Message) error {
		_, err := client.Publish(ctx, message)
		return err
	})
}

func measureClients(ctx context.Context, service string, send func(context.Context, *tallymq.Client, tallymq.Message) error) error {
	message := tallymq.Message{Topic: *topic, Body: randomBody()}
	slog.SetLogLoggerLevel(slog.LevelError)
	var works []operation
	// Only a few clients connect at a time, because a storm of handshakes could outlast a short timeout.
	var starting errgroup.Group
	starting.SetLimit(connectingMax)
	for range *clients {
		client, err := connect(*address, service)
		if err != nil {
			return err
		}
		defer client.Close(ctx)
		starting.Go(func() error { return send(ctx, client, message) })
		works = append(works, func(ctx context.Context) error { return send(ctx, client, message) })
	}
	if err := starting.Wait(); err != nil {
		return err
	}
	sentToConnect = len(works)
	return measure(ctx, works)
}

// measure is measureBy with a goroutine for each operation in flight.
func measure(ctx context.Context, works []operation) error {
	return measureBy(ctx, *inFlight, 1, works...)
}

// measureBy connects, warms up, measures, and prints the summary. Each call of a work counts as so many operations.
func measureBy(ctx context.Context, goroutines, operations int, works ...operation) error {
	started := time.Now()
	first, err := offer(ctx, goroutines, 0, works...)
	if err != nil {
		return err
	}
	connecting := time.Since(started)
	early, err := offer(ctx, goroutines, *warmUp, works...)
	if err != nil {
		return err
	}
	fmt.Println("begin")
	cpuBefore, began := cpuTime(), time.Now()
	latencies, err := offer(ctx, goroutines, *measured, works...)
	if err != nil {
		return err
	}
	took, cpu := time.Since(began), cpuTime()-cpuBefore
	fmt.Println("end")
	counts := map[int64]int64{}
	for _, latency := range latencies {
		counts[(latency + latencyStep - 1).Truncate(latencyStep).Microseconds()] += int64(operations)
	}
	var histogram [][2]int64
	for latency, count := range counts {
		histogram = append(histogram, [2]int64{latency, count})
	}
	peak, err := peakMemoryMB()
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(map[string]any{
		"operations":   operations * len(latencies),
		"body_bytes":   operations * len(latencies) * *bodyBytes,
		"seconds":      took.Seconds(),
		"client_cpu_s": cpu.Seconds(),
		"latencies_us": histogram,
		"details": map[string]any{
			"sent": sentToConnect + operations*(len(first)+len(early)+len(latencies)), "client's peak MB": peak,
			"seconds to connect": connecting.Seconds(),
		},
	})
}

// offer repeats one of the works on each goroutine, at least once, until the time is up. It returns each latency.
func offer(ctx context.Context, goroutines int, lasting time.Duration, works ...operation) ([]time.Duration, error) {
	end := time.Now().Add(lasting)
	latencies := make([][]time.Duration, goroutines)
	var callers errgroup.Group
	for caller := range latencies {
		callers.Go(func() error {
			for began := time.Now(); ; {
				if err := works[caller%len(works)](ctx); err != nil {
					return err
				}
				ended := time.Now()
				latencies[caller] = append(latencies[caller], ended.Sub(began))
				if began = ended; ended.After(end) {
					return nil
				}
			}
		})
	}
	err := callers.Wait()
	return slices.Concat(latencies...), err
}

// cpuTime returns the user and system time of this process so far.
func cpuTime() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // It cannot fail with these arguments.
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// peakMemoryMB returns the highest resident size of this process. Getrusage would include the parent's, from before exec.
func peakMemoryMB() (float64, error) {
	status, err := os.ReadFile("/proc/self/status")
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(status), "VmHWM:")
	var kibibytes float64
	_, err = fmt.Sscan(rest, &kibibytes)
	return kibibytes * 1024 / 1e6, err
}
