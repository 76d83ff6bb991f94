package main

import (
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	rotationCalls = 24
	rotationTTL   = 15
	rotationKey   = "rotation/primary"
)

// rotation: the member at the first endpoint stops serving, and clients that know all members do not notice.
func rotation(r *run) {
	status, err := r.client.Status(r.ctx, r.endpoints[0])
	r.must("status", err)
	client, events, renewals := r.streamsOn(status.Header.MemberId)
	defer client.Close()

	r.step("take the first member out")
	r.put(rotationKey, "successor")
	response, _ := within(events)
	r.check("its watch continues", len(response.Events) == 1 && string(response.Events[0].Kv.Value) == "successor", response)
	for len(renewals) > 0 {
		<-renewals
	}
	_, isRenewed := within(renewals)
	r.check("its lease is renewed", isRenewed)

	for call := range rotationCalls {
		ctx, cancel := r.bounded()
		value := strconv.Itoa(call)
		_, err := client.Put(ctx, rotationKey, value)
		r.must("put", err)
		got, err := client.Get(ctx, rotationKey)
		r.must("get", err)
		if string(got.Kvs[0].Value) != value || got.Kvs[0].Version != int64(call)+2 {
			r.fail("put %d is not applied exactly once: %v", call, got.Kvs)
		}
		cancel()
		time.Sleep(100 * time.Millisecond) // so that the client connects to that member again meanwhile
	}
	r.check("no call fails", true)
}

// streamsOn returns a client whose watch and whose lease renewals are both served by that member.
func (r *run) streamsOn(member uint64) (*clientv3.Client, clientv3.WatchChan, <-chan *clientv3.LeaseKeepAliveResponse) {
	// With all endpoints from the start, the choice would be left to chance.
	client, err := clientv3.New(clientv3.Config{Endpoints: r.endpoints[:1], Context: r.ctx, Logger: r.client.GetLogger()})
	r.must("connect", err)
	events := client.Watch(r.ctx, rotationKey, clientv3.WithCreatedNotify())
	created, _ := within(events)
	lease, err := client.Grant(r.ctx, rotationTTL)
	r.must("grant", err)
	renewals, err := client.KeepAlive(r.ctx, lease.ID)
	r.must("keep alive", err)
	renewal, isRenewed := within(renewals)
	r.check("both streams are on that member", isRenewed && renewal.MemberId == member && created.Header.MemberId == member)
	client.SetEndpoints(r.endpoints...)
	return client, events, renewals
}
