// Load runs one workload of the reference benchmark with etcd's Go client, and verifies every response.
//
// It connects, warms up and prints "ready". For each line on its input it then measures one slice, and prints the result
// as a line of JSON. Its connections stay open in between. Any failed request or wrong response makes it exit with status 1.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"math"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"raftkv.test/etcd/precise"
)

const (
	requestTimeout = 60 * time.Second
	probeInterval  = 10 * time.Millisecond
)

var (
	endpoints  = flag.String("endpoints", "", "client URLs, separated by commas, the leader's first")
	certFile   = flag.String("cert", "", "certificate of the client and of the CA; empty for plaintext")
	keyFile    = flag.String("key", "", "private key of the certificate")
	objects    = flag.Int("objects", 30000, "number of objects in the store")
	keyCount   = flag.Int("keys", 1_000_000, "for load-keys and update-keys: the number of small keys")
	smallCount = flag.Int("count", 10_000, "for lock: the number of earlier uses; for keys-only: of keys in a list")
	fillSlices = flag.Int("slices", 1, "for fill: the number of slices that create all objects")
	clients    = flag.Int("clients", 64, "number of requests in flight")
	conns      = flag.Int("conns", 1, "for get and put: the number of connections to each member")
	rate       = flag.Int("rate", 0, "for get and put: requests per second, instead of a number of clients")
	toLeader   = flag.Bool("leader", false, "for get and put: send all requests to the leader")
	duration   = flag.Duration("duration", time.Second, "of a slice")
	warmup     = flag.Duration("warmup", time.Second, "load before the first slice")
	leaderPid  = flag.Int("leader-pid", 0, "for failover: the process to kill")
)

type result map[string]float64

// A workload prepares itself, and returns the function that measures a slice.
var workloads = map[string]func() func() result{
	"fill":        fill,
	"age":         age,
	"load-keys":   loadKeys,
	"update-keys": updateKeys,
	"put-objects": putObjects,
	"pages":       pages,
	"update":      func() func() result { return update(0) },
	"update-list": func() func() result { return update(2) },
	"get":         get,
	"put":         put,
	"lease":       lease,
	"lock":        usedLock,
	"keys-only":   keysOnly,
	"failover":    func() func() result { return failover },
	"first-list":  firstList,
}

func main() {
	flag.Parse()
	prepare, known := workloads[flag.Arg(0)]
	if !known {
		fail("unknown workload %q", flag.Arg(0))
	}
	slice := prepare()
	fmt.Println("ready")
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		check(json.NewEncoder(os.Stdout).Encode(slice()))
	}
}

func fail(format string, arguments ...any) {
	fmt.Fprintf(os.Stderr, format+"\n", arguments...)
	os.Exit(1)
}

func check(err error) {
	if err != nil {
		fail("%v", err)
	}
}

func urls() []string { return strings.Split(*endpoints, ",") }

// connect returns a client that spreads its requests over the members at these URLs.
func connect(urls ...string) *clientv3.Client {
	config := clientv3.Config{Endpoints: urls, Logger: zap.NewNop()}
	// By default, gRPC would notice only a second later that a member has started.
	config.DialOptions = []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{
		Backoff:           backoff.Config{BaseDelay: probeInterval, Multiplier: 1, MaxDelay: probeInterval},
		MinConnectTimeout: requestTimeout,
	})}
	if *certFile != "" {
		var err error
		config.TLS, err = transport.TLSInfo{CertFile: *certFile, KeyFile: *keyFile, TrustedCAFile: *certFile}.ClientConfig()
		check(err)
	}
	client, err := clientv3.New(config)
	check(err)
	revision(client)
	return client
}

// member returns a client of one member. Member 0 is the leader.
func member(number int) *clientv3.Client { return connect(urls()[number%len(urls())]) }

func revision(client *clientv3.Client) int64 {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	response, err := client.Get(ctx, "/bench/none")
	check(err)
	return response.Header.Revision
}

// An operation is what a row counts. No two calls with the same worker number run at the same time.
type operation func(ctx context.Context, worker int) error

// drive repeats the operation in each worker while more() is true, and returns the latencies.
func drive(workers int, more func() bool, op operation) []time.Duration {
	latencies := make([][]time.Duration, workers)
	var group sync.WaitGroup
	for worker := range workers {
		group.Go(func() {
			for more() {
				ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
				began := time.Now()
				check(op(ctx, worker))
				latencies[worker] = append(latencies[worker], time.Since(began))
				cancel()
			}
		})
	}
	group.Wait()
	return slices.Concat(latencies...)
}

// pace starts the operation at a fixed interval while more() is true, whether or not earlier ones have returned. The
// latencies count from the scheduled time, so a stall shows in every request that it delays.
func pace(interval time.Duration, more func() bool, op operation) []time.Duration {
	var latencies []time.Duration
	var lock sync.Mutex
	var group sync.WaitGroup
	began := time.Now()
	for number := 0; number == 0 || more(); number++ {
		due := began.Add(time.Duration(number) * interval)
		precise.SleepUntil(due)
		group.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
			defer cancel()
			check(op(ctx, number))
			latency := time.Since(due)
			lock.Lock()
			defer lock.Unlock()
			latencies = append(latencies, latency)
		})
		runtime.Gosched() // the request would otherwise wait behind this thread's next sleep
	}
	group.Wait()
	return latencies
}

// times is true `count` times. Any goroutine may call it.
func times(count int) func() bool {
	var calls atomic.Int64
	return func() bool { return calls.Add(1) <= int64(count) }
}

func during(span time.Duration) func() bool {
	end := time.Now().Add(span)
	return func() bool { return time.Now().Before(end) }
}

// A load runs for a time, and returns the latencies of its operations.
type load func(span time.Duration) []time.Duration

func closedLoop(workers int, op operation) load {
	return func(span time.Duration) []time.Duration { return drive(workers, during(span), op) }
}

// asFlagsSay repeats the operation at -rate, or else in -clients workers.
func asFlagsSay(op operation) load {
	if *rate == 0 {
		return closedLoop(*clients, op)
	}
	interval := time.Second / time.Duration(*rate)
	return func(span time.Duration) []time.Duration { return pace(interval, times(int(span/interval)-1), op) }
}

// percentileMs sorts the latencies.
func percentileMs(latencies []time.Duration, share float64) float64 {
	if len(latencies) == 0 {
		fail("no operation completed")
	}
	slices.Sort(latencies)
	return latencies[int(math.Ceil(share*float64(len(latencies))))-1].Seconds() * 1000
}

// measured returns a function that measures one slice of the load.
func measured(run load) func() result {
	var all []time.Duration
	return func() result {
		began := time.Now()
		latencies := run(*duration)
		slice := result{"operations": float64(len(latencies)), "seconds": time.Since(began).Seconds()}
		slice["p50_ms"], slice["p99_ms"] = percentileMs(latencies, 0.5), percentileMs(latencies, 0.99)
		if *rate > 0 {
			// The median of the slices' p99 would hide a stall that hits fewer than half of them.
			all = append(all, latencies...)
			slice["p99_so_far_ms"] = percentileMs(all, 0.99)
		}
		return slice
	}
}

func warmedUp(run load) func() result {
	run(*warmup)
	return measured(run)
}
