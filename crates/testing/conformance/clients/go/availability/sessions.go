// Clients with state that should outlast a fault: watches, leases, locks and the agent.

package main

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// In seconds. A session outlasts a short fault without renewals, but not a long one.
	sessionTTL = 10
	longTTL    = 3600
	// The clock is a service instance whose port counts the ticks, so the agent follows it too.
	clockKey = "services/clock/1"
)

var clockPort = regexp.MustCompile(`127\.0\.0\.9:(\d+)`)

func setClock(tick int) clientv3.Op {
	return clientv3.OpPut(clockKey, fmt.Sprintf(`{"Addr":"127.0.0.9:%d"}`, tick+1))
}

// followClock returns a function that takes each value of the clock that a client sees. For every
// tick, it records when the client first saw that tick or a later one.
func (r *run) followClock(from source) func([]byte) {
	var mutex sync.Mutex
	next := 0
	advance := func(end int, now time.Time) {
		mutex.Lock()
		defer mutex.Unlock()
		for ; next < end; next++ {
			r.record(from, "watch", r.timeOf(next), now, nil)
		}
	}

	// A watch that is still frozen counts until the requests end.
	r.checks = append(r.checks, func() { advance(ticks(), r.timeOf(ticks())) })
	return func(value []byte) {
		if match := clockPort.FindSubmatch(value); match != nil {
			advance(must(strconv.Atoi(string(match[1]))), time.Now())
		}
	}
}

// addWatch watches the clock as kube-apiserver would: it requires a leader, resumes after an
// error, and starts over after a compaction.
func (r *run) addWatch(from source, client *clientv3.Client) {
	see := r.followClock(from)
	var last *mvccpb.KeyValue
	open := func() clientv3.WatchChan {
		var revision int64
		if last != nil {
			revision = last.ModRevision + 1
		}
		ctx := clientv3.WithRequireLeader(context.Background())
		return client.Watch(ctx, clockKey, clientv3.WithRev(revision))
	}

	watch := open()
	go func() {
		for {
			for response := range watch {
				if response.CompactRevision != 0 {
					last = nil
				}
				for _, event := range response.Events {
					if last != nil && event.Kv.Version != last.Version+1 {
						r.report(from, "safety", fmt.Errorf("event %d follows %d", event.Kv.Version, last.Version))
					}
					last = event.Kv
					see(last.Value)
				}
			}
			time.Sleep(100 * time.Millisecond)
			watch = open()
		}
	}()
}

func grant(client *clientv3.Client, ttl int64) clientv3.LeaseID {
	return must(retry(func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) {
		return client.Grant(ctx, ttl)
	})).ID
}

// addLease keeps a lease alive. It is lost when it expires, or when the client gives up.
func (r *run) addLease(from source, client *clientv3.Client) clientv3.LeaseID {
	lease := grant(client, sessionTTL)
	renewals := must(client.KeepAlive(context.Background(), lease))
	<-renewals

	go func() {
		for range renewals {
		}
		r.report(from, "lease", errors.New("the renewals have ended"))
	}()
	return lease
}

// addLockWaiter holds a lock with a session's lease, while a second client waits for it on the
// member. The waiter must get the lock when it is released after the fault, and not before.
func (r *run) addLockWaiter(member int, client *clientv3.Client, session clientv3.LeaseID) {
	from := source{"locks", member}
	address := r.members[member]
	name := fmt.Sprint("locks/", member)
	held := must(retry(func(ctx context.Context) ([]byte, error) {
		return lock(ctx, address, name, session)
	}))

	lease := grant(client, longTTL)
	acquired := make(chan error, 1)
	go func() {
		_, err := lock(context.Background(), address, name, lease)
		acquired <- err
	}()
	must(r.waitForKey(fmt.Sprintf("%s/%x", name, lease)))

	r.checks = append(r.checks, func() {
		hasEndedEarly := len(acquired) > 0
		released, err := retry(func(ctx context.Context) (*clientv3.DeleteResponse, error) {
			return client.Delete(ctx, string(held))
		})
		if err != nil {
			r.report(from, "holder", err)
			r.report(from, "waiter", err)
			return
		}
		if released.Deleted == 0 {
			r.report(from, "holder", errors.New("the lock has expired"))
		}

		select {
		case err = <-acquired:
		case <-time.After(*deadline):
			err = errors.New("the waiter did not get the free lock")
		}
		r.report(from, "waiter", err)
		if hasEndedEarly && err == nil && released.Deleted > 0 {
			r.report(from, "safety", errors.New("the lock had two holders"))
		}
	})
}

// addAgent follows the clock in the agent's catalog, and checks that its registration never lapses.
func (r *run) addAgent() {
	from := source{"agent", 0}
	see := r.followClock(from)
	r.add(from, "get", *deadline, func(ctx context.Context, _ int) error {
		catalog, err := fetch(ctx, *agent, "/services", nil)
		see(catalog)
		return err
	})

	before := must(r.waitForKey("services/web/"))
	r.checks = append(r.checks, func() {
		after, err := r.waitForKey("services/web/")
		if err == nil && after.CreateRevision != before.CreateRevision {
			err = errors.New("the registration has lapsed")
		}
		r.report(from, "lease", err)
	})
}

// waitForKey returns the first key with a prefix.
func (r *run) waitForKey(prefix string) (*mvccpb.KeyValue, error) {
	return retry(func(ctx context.Context) (*mvccpb.KeyValue, error) {
		found, err := r.direct[len(r.direct)-1].Get(ctx, prefix, clientv3.WithPrefix())
		if err != nil {
			return nil, err
		}
		if len(found.Kvs) == 0 {
			return nil, fmt.Errorf("no key begins with %s", prefix)
		}
		return found.Kvs[0], nil
	})
}
