package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	pageKeys     = 500
	listers      = 3
	watchers     = 3
	leaseSeconds = 3600 // no lease expires during a run
	smallKeys    = 100_000
	hotKey       = "/bench/hot"
)

var smallValue = strings.Repeat("0123456789abcdef", 16)

// swap writes an object with the transaction that kube-apiserver uses. Revision 0 creates it.
func swap(ctx context.Context, client *clientv3.Client, number int, modRevision int64) error {
	key := objectKey(number)
	response, err := client.Txn(ctx).
		If(clientv3.Compare(clientv3.ModRevision(key), "=", modRevision)).
		Then(clientv3.OpPut(key, object(number, modRevision))).
		Else(clientv3.OpGet(key)).
		Commit()
	if err == nil && !response.Succeeded {
		return fmt.Errorf("the compare of %s failed, although nobody else writes it", key)
	}
	return err
}

// fill creates a share of the objects in each slice, however long that takes.
func fill() func() result {
	client := connect(urls()...)
	putHotKey(client)
	var created atomic.Int64
	done := 0
	slice := measured(func(time.Duration) []time.Duration {
		done++
		share := *objects*done / *fillSlices - int(created.Load())
		return drive(*clients, times(share), func(ctx context.Context, _ int) error {
			return swap(ctx, client, int(created.Add(1)-1), 0)
		})
	})
	return func() result {
		filled := slice()
		checkCount(client, prefix, created.Load())
		return filled
	}
}

func checkCount(client *clientv3.Client, prefix string, want int64) {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	response, err := client.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	check(err)
	if response.Count != want {
		fail("the store has %d of %d keys under %s", response.Count, want, prefix)
	}
}

// listing returns an operation that reads the next page of its worker's list. Each worker lists all objects again and
// again, each list at one revision, from a member of its own: no member serves a page twice before all the others.
func listing(keys []string, workers int) operation {
	members := make([]*clientv3.Client, workers)
	for worker := range members {
		members[worker] = member(worker)
	}
	firsts, limits := make([]int, workers), slices.Repeat([]int{len(keys)}, workers)
	if workers > len(urls()) {
		// Workers that share a member would catch up with each other and hit its cache, so each lists its own part.
		for worker := range workers {
			firsts[worker], limits[worker] = len(keys)*worker/workers, len(keys)*(worker+1)/workers
		}
	}
	positions, revisions := slices.Clone(firsts), make([]int64, workers)
	end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(prefix))
	return func(ctx context.Context, worker int) error {
		rest := keys[positions[worker]:]
		page, err := members[worker].Get(ctx, rest[0], end, clientv3.WithLimit(pageKeys), clientv3.WithRev(revisions[worker]))
		if err != nil {
			return err
		}
		if len(page.Kvs) != min(pageKeys, len(rest)) || page.More != (len(rest) > pageKeys) {
			return fmt.Errorf("the page at %s has %d keys and more=%t; %d remain", rest[0], len(page.Kvs), page.More, len(rest))
		}
		if revisions[worker] == 0 {
			revisions[worker] = page.Header.Revision
		}
		for index, kv := range page.Kvs {
			if string(kv.Key) != rest[index] || kv.ModRevision > revisions[worker] {
				return fmt.Errorf("got %s of revision %d, want %s at %d", kv.Key, kv.ModRevision, rest[index], revisions[worker])
			}
			if err := verify(kv); err != nil {
				return err
			}
		}
		positions[worker] += pageKeys
		if positions[worker] >= limits[worker] {
			positions[worker], revisions[worker] = firsts[worker], 0
		}
		return nil
	}
}

func pages() func() result { return warmedUp(closedLoop(listers, listing(sortedKeys(), listers))) }

// watch verifies that every revision after `from` arrives once and in order, and keeps the latest one in `seen`.
func watch(client *clientv3.Client, from int64, seen *atomic.Int64) {
	options := []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithRev(from + 1)}
	for response := range client.Watch(context.Background(), prefix, options...) {
		check(response.Err())
		for _, event := range response.Events {
			check(verify(event.Kv))
			check(verify(event.PrevKv))
			if want := seen.Load() + 1; event.Kv.ModRevision != want {
				fail("a watcher got revision %d, want %d", event.Kv.ModRevision, want)
			}
			seen.Add(1)
		}
	}
	fail("a watch was closed")
}

// update reads and swaps random objects while watchers follow and `lists` clients list. The measured time ends when
// the watchers have all events, so a store gains nothing by letting them fall behind.
func update(lists int) func() result {
	client := connect(urls()...)
	written := revision(client)
	seen := make([]atomic.Int64, watchers)
	for number := range seen {
		seen[number].Store(written)
		go watch(member(number), written, &seen[number])
	}
	workers := min(*clients, *objects)
	op := func(ctx context.Context, worker int) error {
		number := rand.IntN(*objects/workers)*workers + worker // no two workers share an object
		response, err := client.Get(ctx, objectKey(number))
		if err != nil {
			return err
		}
		if len(response.Kvs) != 1 {
			return fmt.Errorf("%s is missing", objectKey(number))
		}
		if err := verify(response.Kvs[0]); err != nil {
			return err
		}
		return swap(ctx, client, number, response.Kvs[0].ModRevision)
	}
	nextPage, pagesRead := listing(sortedKeys(), lists), 0
	slice := warmedUp(func(span time.Duration) []time.Duration {
		var listed atomic.Bool
		go func() {
			pagesRead = len(drive(lists, during(span), nextPage))
			listed.Store(true)
		}()
		// Updates continue until the last page has arrived, so that a slow page does not count as time without updates.
		more := during(span)
		latencies := drive(workers, func() bool { return more() || !listed.Load() }, op)
		written += int64(len(latencies))
		patient := during(requestTimeout)
		for number := range seen {
			for seen[number].Load() != written {
				if !patient() {
					fail("a watcher is at revision %d, want %d", seen[number].Load(), written)
				}
				time.Sleep(time.Millisecond)
			}
		}
		return latencies
	})
	return func() result {
		updated := slice()
		if lists > 0 {
			updated["pages"] = float64(pagesRead)
		}
		return updated
	}
}

// countingWrites verifies that the store's revision grows by one for each operation.
func countingWrites(client *clientv3.Client, op operation) func() result {
	before := revision(client)
	var count atomic.Int64
	slice := warmedUp(asFlagsSay(func(ctx context.Context, worker int) error {
		count.Add(1)
		return op(ctx, worker)
	}))
	return func() result {
		written := slice()
		if grown := revision(client) - before; grown != count.Load() {
			fail("%d writes made %d revisions", count.Load(), grown)
		}
		return written
	}
}

func lease() func() result {
	client := connect(urls()...)
	return countingWrites(client, func(ctx context.Context, _ int) error {
		granted, err := client.Grant(ctx, leaseSeconds)
		if err == nil {
			_, err = client.Put(ctx, fmt.Sprintf("/bench/leased/%x", granted.ID), smallValue, clientv3.WithLease(granted.ID))
		}
		return err
	})
}

// pool returns the clients that -conns and -leader ask for.
func pool() []*clientv3.Client {
	members := urls()
	if *toLeader {
		members = members[:1]
	}
	all := make([]*clientv3.Client, *conns)
	for number := range all {
		all[number] = connect(members...)
	}
	return all
}

func put() func() result {
	all := pool()
	return countingWrites(all[0], func(ctx context.Context, worker int) error {
		_, err := all[worker%len(all)].Put(ctx, fmt.Sprintf("/s/%05d", rand.IntN(smallKeys)), smallValue)
		return err
	})
}

func putHotKey(client *clientv3.Client) {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	_, err := client.Put(ctx, hotKey, smallValue)
	check(err)
}

func getHotKey(all ...*clientv3.Client) operation {
	return func(ctx context.Context, worker int) error {
		response, err := all[worker%len(all)].Get(ctx, hotKey)
		if err == nil && (len(response.Kvs) != 1 || string(response.Kvs[0].Value) != smallValue) {
			return fmt.Errorf("missing or corrupt value of %q", hotKey)
		}
		return err
	}
}

func get() func() result {
	all := pool()
	putHotKey(all[0])
	return warmedUp(asFlagsSay(getHotKey(all...)))
}

// firstList measures a member that starts with the slice: the time until it serves a get, and then the slowest of the
// small gets that another connection sends while all objects are listed once.
func firstList() func() result {
	keys := sortedKeys()
	return func() result {
		started := time.Now()
		small := getHotKey(member(0))
		drive(1, times(1), small)
		serving := time.Now()
		var listed atomic.Bool
		go func() {
			drive(1, times((len(keys)+pageKeys-1)/pageKeys), listing(keys, 1))
			listed.Store(true)
		}()
		gets := pace(probeInterval, func() bool { return !listed.Load() }, small)
		return result{
			"start_s":  serving.Sub(started).Seconds(),
			"list_s":   time.Since(serving).Seconds(),
			"worst_ms": percentileMs(gets, 1),
		}
	}
}

// failover kills the leader, and measures the time until a put that was sent afterwards succeeds. Puts are sent at a
// fixed rate whether or not earlier ones have returned, so the result does not depend on a client's timeout.
func failover() result {
	if *leaderPid <= 0 || len(urls()) < 3 {
		fail("failover needs -leader-pid and at least three members")
	}
	var followers []*clientv3.Client
	for _, url := range urls()[1:] {
		followers = append(followers, connect(url))
	}
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	var term uint64
	for more := during(*warmup); term == 0 || more(); time.Sleep(probeInterval) {
		response, err := followers[0].Put(ctx, "/bench/failover", smallValue)
		check(err)
		term = response.Header.RaftTerm
	}
	check(syscall.Kill(*leaderPid, syscall.SIGKILL))
	killed := time.Now()
	resumed := make(chan time.Duration)
	probes := time.Tick(probeInterval)
	for probe := 0; ; probe++ {
		select {
		case outage := <-resumed:
			return result{"outage_s": outage.Seconds()}
		case <-ctx.Done():
			fail("writes did not resume within %v", requestTimeout)
		case <-probes:
			go func() {
				response, err := followers[probe%len(followers)].Put(ctx, "/bench/failover", smallValue)
				if err == nil && response.Header.RaftTerm > term {
					resumed <- time.Since(killed)
				}
			}()
		}
	}
}
