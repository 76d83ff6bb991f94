// The workloads for a store that is old, or has many keys.

package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	keysPrefix      = "/keys/"
	keysPerTxn      = 100
	keyValueBytes   = 100
	maxAgingUpdates = 30_000
)

// scatteredKey gives successive numbers distinct keys in random order.
func scatteredKey(number int) string {
	return fmt.Sprintf("%s%016x", keysPrefix, uint64(number)*0x9e3779b97f4a7c15)
}

// loadKeys creates all small keys in one slice. It counts keys, but its latencies are those of transactions.
func loadKeys() func() result {
	client := connect(urls()...)
	var next atomic.Int64
	slice := measured(func(time.Duration) []time.Duration {
		return drive(*clients, times((*keyCount+keysPerTxn-1)/keysPerTxn), func(ctx context.Context, _ int) error {
			var puts []clientv3.Op
			end := int(next.Add(keysPerTxn))
			for number := end - keysPerTxn; number < min(end, *keyCount); number++ {
				puts = append(puts, clientv3.OpPut(scatteredKey(number), smallValue[:keyValueBytes]))
			}
			_, err := client.Txn(ctx).Then(puts...).Commit()
			return err
		})
	})
	return func() result {
		loaded := slice()
		checkCount(client, keysPrefix, int64(*keyCount))
		loaded["operations"] = float64(*keyCount)
		return loaded
	}
}

func updateKeys() func() result {
	all := pool()
	return countingWrites(all[0], func(ctx context.Context, worker int) error {
		_, err := all[worker%len(all)].Put(ctx, scatteredKey(rand.IntN(*keyCount)), smallValue[:keyValueBytes])
		return err
	})
}

func putRandomObject(client *clientv3.Client) operation {
	return func(ctx context.Context, _ int) error {
		number := rand.IntN(*objects)
		_, err := client.Put(ctx, objectKey(number), object(number, rand.Int64()))
		return err
	}
}

func putObjects() func() result {
	client := connect(urls()...)
	return countingWrites(client, putRandomObject(client))
}

// age overwrites random objects. A compaction then leaves free pages all over the file.
func age() func() result {
	op := putRandomObject(connect(urls()...))
	return measured(func(time.Duration) []time.Duration {
		return drive(*clients, times(min(*objects, maxAgingUpdates)), op)
	})
}
