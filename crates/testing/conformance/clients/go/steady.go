package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// steady sends puts and gets while other clients hold a lease and a watch each. It prints "ready".
// No request may fail after the first line of input. At the second, it checks the keys, watches and leases.
func steady(endpoints []string) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	connect := func(first int) *clientv3.Client {
		rotated := append(append([]string{}, endpoints[first:]...), endpoints[:first]...)
		client, err := clientv3.New(clientv3.Config{Endpoints: rotated})
		check(err, "connect")
		return client
	}
	const holders = 12
	var events [holders]int64
	for i := range events {
		hold(ctx, connect(i%len(endpoints)), &events[i])
	}
	client := connect(0)
	var phase int32
	go func() {
		for input := bufio.NewScanner(os.Stdin); input.Scan(); {
			atomic.AddInt32(&phase, 1)
		}
		atomic.StoreInt32(&phase, 2)
	}()
	fmt.Println("ready")

	var requests sync.WaitGroup
	for n := 0; atomic.LoadInt32(&phase) < 2; n++ {
		key := fmt.Sprint("steady/", n)
		for _, op := range []clientv3.Op{clientv3.OpPut(key, ""), clientv3.OpGet(key)} {
			requests.Add(1)
			go func(op clientv3.Op) {
				defer requests.Done()
				ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
				defer cancel()
				if _, err := client.Do(ctx, op); err != nil && atomic.LoadInt32(&phase) > 0 {
					check(err, key)
				}
			}(op)
		}
		time.Sleep(20 * time.Millisecond)
	}
	requests.Wait()

	stored, err := client.Get(ctx, "steady/", clientv3.WithPrefix())
	check(err, "list the keys")
	for _, kv := range stored.Kvs {
		if kv.Version != 1 {
			fail(string(kv.Key) + " was written twice")
		}
	}
	deadline := time.Now().Add(2 * time.Second)
	for i := range events {
		for atomic.LoadInt64(&events[i]) != stored.Count {
			if time.Now().After(deadline) {
				fail(fmt.Sprintf("a watch has %d of %d events", atomic.LoadInt64(&events[i]), stored.Count))
			}
			time.Sleep(10 * time.Millisecond)
		}
	}
	// A list of leases is not linearizable, and the stalled member may not have applied the last grant.
	leased, err := client.Get(ctx, "leased/", clientv3.WithPrefix(), clientv3.WithCountOnly())
	check(err, "count the leased keys")
	if leased.Count != holders {
		fail(fmt.Sprintf("%d of %d leases are left", leased.Count, holders))
	}
}

// hold keeps a lease with one key alive, and counts the events of a watch that requires a leader.
func hold(ctx context.Context, client *clientv3.Client, events *int64) {
	lease, err := client.Grant(ctx, 5)
	check(err, "grant a lease")
	_, err = client.Put(ctx, fmt.Sprint("leased/", lease.ID), "", clientv3.WithLease(lease.ID))
	check(err, "attach a key to a lease")
	renewals, err := client.KeepAlive(context.Background(), lease.ID)
	check(err, "renew a lease")
	go func() {
		for range renewals {
		}
		fail("the client gave up a lease")
	}()
	watch := client.Watch(clientv3.WithRequireLeader(ctx), "steady/", clientv3.WithPrefix())
	go func() {
		for response := range watch {
			if err := response.Err(); err != nil {
				fail("a watch has ended: " + err.Error())
			}
			atomic.AddInt64(events, int64(len(response.Events)))
		}
	}()
}
