// Load runs one workload of the reference benchmark with etcd's Go client, and verifies every response.
//
// It prints "begin" and "end" around the measured time, so that the caller can read the servers' CPU time, and then
// the result as one line of JSON. Any failed request or wrong response makes it exit with status 1.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const requestTimeout = 60 * time.Second

var (
	endpoints = flag.String("endpoints", "", "client URLs, separated by commas, the leader's first")
	certFile  = flag.String("cert", "", "certificate of the client and of the CA; empty for plaintext")
	keyFile   = flag.String("key", "", "private key of the certificate")
	objects   = flag.Int("objects", 30000, "number of objects in the store")
	clients   = flag.Int("clients", 64, "number of requests in flight")
	duration  = flag.Duration("duration", 10*time.Second, "measured time")
	warmup    = flag.Duration("warmup", time.Second, "load before the measured time")
	leaderPid = flag.Int("leader-pid", 0, "for failover: the process to kill")
)

var workloads = map[string]func() result{
	"fill":        fill,
	"pages":       pages,
	"update":      func() result { return update(0) },
	"update-list": func() result { return update(2) },
	"lease":       lease,
	"latency":     latency,
	"failover":    failover,
}

type result map[string]float64

func main() {
	flag.Parse()
	workload, known := workloads[flag.Arg(0)]
	if !known {
		fail("unknown workload %q", flag.Arg(0))
	}
	check(json.NewEncoder(os.Stdout).Encode(workload()))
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

func during(span time.Duration) func() bool {
	end := time.Now().Add(span)
	return func() bool { return time.Now().Before(end) }
}

// measure times the load, which returns the latencies of its operations.
func measure(load func() []time.Duration) result {
	fmt.Println("begin")
	began := time.Now()
	latencies := load()
	seconds := time.Since(began).Seconds()
	fmt.Println("end")
	if len(latencies) == 0 {
		fail("no operation completed")
	}
	slices.Sort(latencies)
	percentile := func(share float64) float64 {
		return latencies[int(math.Ceil(share*float64(len(latencies))))-1].Seconds() * 1000
	}
	return result{
		"operations": float64(len(latencies)),
		"seconds":    seconds,
		"p50_ms":     percentile(0.5),
		"p99_ms":     percentile(0.99),
	}
}

// warmAndMeasure measures the operation after a warm-up.
func warmAndMeasure(workers int, op operation) result {
	drive(workers, during(*warmup), op)
	return measure(func() []time.Duration { return drive(workers, during(*duration), op) })
}
