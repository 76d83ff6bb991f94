// The workloads of users other than Kubernetes: locks and small keys.

package main

import (
	"context"
	"fmt"
	"sync/atomic"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	lockName   = "/bench/lock"
	namePrefix = "/bench/names/"
)

// forEach calls the function for the numbers below `count`, in -clients workers.
func forEach(count int, do func(ctx context.Context, number int) error) {
	var next atomic.Int64
	drive(*clients, times(count), func(ctx context.Context, _ int) error { return do(ctx, int(next.Add(1)-1)) })
}

// usedLock locks and unlocks a mutex of which each earlier use has left a deleted key. All measured uses have the same
// session, and so the same key: a faster store does not get more deleted keys.
func usedLock() func() result {
	client := member(0)
	forEach(*smallCount, func(ctx context.Context, number int) error {
		key := fmt.Sprintf("%s/%x", lockName, 1<<62+number) // a mutex names its key after the lease of its session
		_, err := client.Put(ctx, key, "")
		if err == nil {
			_, err = client.Delete(ctx, key)
		}
		return err
	})
	session, err := concurrency.NewSession(client, concurrency.WithTTL(leaseSeconds))
	check(err)
	mutex, want := concurrency.NewMutex(session, lockName), revision(client)+1
	return warmedUp(closedLoop(1, func(ctx context.Context, _ int) error {
		if err := mutex.Lock(ctx); err != nil {
			return err
		}
		if got := mutex.Header().Revision; got != want {
			return fmt.Errorf("the lock was taken at revision %d, want %d", got, want)
		}
		want += 2
		return mutex.Unlock(ctx)
	}))
}

// keysOnly lists half of its keys without their values. Each list starts one key later, so no two responses are equal.
func keysOnly() func() result {
	names := make([]string, 2**smallCount)
	for number := range names {
		names[number] = fmt.Sprintf("%s%08d", namePrefix, number)
	}
	members := make([]*clientv3.Client, listers)
	for worker := range members {
		members[worker] = member(worker)
	}
	forEach(len(names), func(ctx context.Context, number int) error {
		_, err := members[0].Put(ctx, names[number], smallValue)
		return err
	})
	var lists atomic.Int64
	return warmedUp(closedLoop(listers, func(ctx context.Context, worker int) error {
		first := int(lists.Add(1)) % *smallCount
		end := first + *smallCount
		list, err := members[worker].Get(ctx, names[first], clientv3.WithRange(names[end]), clientv3.WithKeysOnly())
		if err != nil {
			return err
		}
		if len(list.Kvs) != *smallCount {
			return fmt.Errorf("the list at %s has %d keys, want %d", names[first], len(list.Kvs), *smallCount)
		}
		for index, kv := range list.Kvs {
			if want := names[first+index]; string(kv.Key) != want || len(kv.Value) != 0 {
				return fmt.Errorf("got %s with a value of %d bytes, want %s without one", kv.Key, len(kv.Value), want)
			}
		}
		return nil
	}))
}
