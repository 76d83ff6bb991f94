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
	pageKeys      = 500
	listers       = 3
	watchers      = 3
	leaseSeconds  = 3600 // no lease expires during a run
	probeInterval = 10 * time.Millisecond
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

// fill creates all objects, however long that takes.
func fill() result {
	client := connect(urls()...)
	var claimed, created atomic.Int64
	more := func() bool { return claimed.Add(1) <= int64(*objects) }
	measured := measure(func() []time.Duration {
		return drive(*clients, more, func(ctx context.Context, _ int) error {
			return swap(ctx, client, int(created.Add(1)-1), 0)
		})
	})
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	response, err := client.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	check(err)
	if response.Count != int64(*objects) {
		fail("the store has %d of %d objects", response.Count, *objects)
	}
	return measured
}

// listing returns an operation that reads the next page of its worker's list. Each worker lists all objects again and
// again, each list at one revision, from a member of its own: no member serves a page twice before all the others.
func listing(workers int) operation {
	keys := sortedKeys()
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

func pages() result { return warmAndMeasure(listers, listing(listers)) }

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
func update(lists int) result {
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
	nextPage, pagesRead := listing(lists), 0
	load := func(span time.Duration) []time.Duration {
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
	}
	load(*warmup)
	measured := measure(func() []time.Duration { return load(*duration) })
	if lists > 0 {
		measured["pages"] = float64(pagesRead)
	}
	return measured
}

// countingWrites verifies that the store's revision grows by one for each operation.
func countingWrites(client *clientv3.Client, workers int, op func(ctx context.Context, number int64) error) result {
	before := revision(client)
	var count atomic.Int64
	measured := warmAndMeasure(workers, func(ctx context.Context, _ int) error { return op(ctx, count.Add(1)) })
	if grown := revision(client) - before; grown != count.Load() {
		fail("%d writes made %d revisions", count.Load(), grown)
	}
	return measured
}

func lease() result {
	client := connect(urls()...)
	return countingWrites(client, *clients, func(ctx context.Context, number int64) error {
		granted, err := client.Grant(ctx, leaseSeconds)
		if err == nil {
			_, err = client.Put(ctx, fmt.Sprintf("/bench/leased/%d", number), smallValue, clientv3.WithLease(granted.ID))
		}
		return err
	})
}

func latency() result {
	client := member(0)
	return countingWrites(client, 1, func(ctx context.Context, number int64) error {
		_, err := client.Put(ctx, fmt.Sprintf("/bench/single/%d", number%1000), smallValue)
		return err
	})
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
