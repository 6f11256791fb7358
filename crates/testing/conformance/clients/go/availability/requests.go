// Requests on a fixed schedule. They do not wait for each other, so both clusters get the same load.

package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Each key below this prefix is written once.
const writePrefix = "writes/"

// A probe is a request that is sent at every tick.
type probe struct {
	from      source
	operation string
	deadline  time.Duration
	send      func(ctx context.Context, tick int) error
}

type object = map[string]any

func ticks() int {
	return int(*duration / *interval)
}

func (r *run) timeOf(tick int) time.Time {
	return r.start.Add(time.Duration(tick) * *interval)
}

func (r *run) add(from source, operation string, limit time.Duration, send func(context.Context, int) error) {
	r.probes = append(r.probes, probe{from, operation, limit, send})
}

func (r *run) sendRequests() {
	r.mutex.Lock()
	r.start = time.Now()
	r.mutex.Unlock()
	if *isBusy {
		go r.writeInBulk()
	}

	concurrently(len(r.probes), func(i int) {
		p := r.probes[i]
		offset := *interval * time.Duration(i) / time.Duration(len(r.probes))
		concurrently(ticks(), func(tick int) {
			time.Sleep(time.Until(r.timeOf(tick).Add(offset)))
			ctx, cancel := context.WithTimeout(context.Background(), p.deadline)
			defer cancel()

			start := time.Now()
			err := p.send(ctx, tick)
			r.record(p.from, p.operation, start, time.Now(), err)
		})
	})
}

// writeInBulk overwrites one key with an incompressible value, and compacts about once a second.
func (r *run) writeInBulk() {
	client := connect(r.members[len(r.members)-1])
	value := make([]byte, 256<<10)
	must(rand.Read(value))

	var previous int64
	pace := time.Tick(100 * time.Millisecond)
	for count := 0; time.Since(r.start) < *duration; count++ {
		<-pace
		ctx, cancel := context.WithTimeout(context.Background(), shortDeadline)
		// The probes measure failures. This is only load.
		if put, err := client.Put(ctx, "bulk", string(value)); err == nil && count%10 == 0 {
			_, _ = client.Compact(ctx, previous)
			previous = put.Header.Revision
		}
		cancel()
	}
}

// addWrites adds a probe that writes new keys, and remembers the acknowledged ones.
func (r *run) addWrites(from source, limit time.Duration, put func(context.Context, string, int) error) {
	r.add(from, "put", limit, func(ctx context.Context, tick int) error {
		key := fmt.Sprintf("%s%s/%d/%d", writePrefix, from.client, from.member, tick)
		if err := put(ctx, key, tick); err != nil {
			return err
		}

		r.mutex.Lock()
		defer r.mutex.Unlock()
		r.acknowledged = append(r.acknowledged, key)
		return nil
	})
}

// addCalls adds writes and linearizable reads. The writes also set the clock for the watches.
func (r *run) addCalls(from source, client *clientv3.Client, limit time.Duration) {
	r.addWrites(from, limit, func(ctx context.Context, key string, tick int) error {
		_, err := client.Txn(ctx).Then(clientv3.OpPut(key, ""), setClock(tick)).Commit()
		return err
	})
	r.add(from, "get", limit, func(ctx context.Context, _ int) error {
		_, err := client.Get(ctx, clockKey)
		return err
	})
}

// addLateWrites begins well into the fault. A call that is in flight when its member loses the
// leader gets an error, which warns a proxy. An idle proxy has to notice the fault without that.
func (r *run) addLateWrites(from source, client *clientv3.Client) {
	r.add(from, "late-put", shortDeadline, func(ctx context.Context, _ int) error {
		if time.Since(r.start) < 5*time.Second {
			return nil
		}
		_, err := client.Put(ctx, "late", "")
		return err
	})
}

func (r *run) addSerializableReads(from source, client *clientv3.Client) {
	r.add(from, "serializable-get", *deadline, func(ctx context.Context, _ int) error {
		_, err := client.Get(ctx, clockKey, clientv3.WithSerializable())
		return err
	})
}

func (r *run) addHealth(member int) {
	r.add(source{"cluster", member}, "health", *deadline, func(ctx context.Context, _ int) error {
		_, err := fetch(ctx, r.members[member], "/health", nil)
		return err
	})
}

// addJSON adds a client that, like Patroni, moves to its next address after a failure.
func (r *run) addJSON(name string, addresses ...string) {
	var failures atomic.Int64
	post := func(ctx context.Context, path string, body object) ([]byte, error) {
		seen := failures.Load()
		response, err := fetch(ctx, addresses[int(seen)%len(addresses)], path, body)
		if err != nil {
			failures.CompareAndSwap(seen, seen+1)
		}
		return response, err
	}

	from := source{name, 0}
	r.addWrites(from, *deadline, func(ctx context.Context, key string, _ int) error {
		_, err := post(ctx, "/v3/kv/put", object{"key": []byte(key)})
		return err
	})

	lease := grant(r.direct[0], longTTL)
	r.add(from, "renew", *deadline, func(ctx context.Context, _ int) error {
		response, err := post(ctx, "/v3/lease/keepalive", object{"ID": fmt.Sprint(lease)})
		// The response is a stream, so an error can have status 200.
		if err == nil && !bytes.Contains(response, []byte(`"TTL"`)) {
			return fmt.Errorf("%s", response)
		}
		return err
	})
}

// addLockCycles acquires and releases uncontended locks through the target's lock service.
func (r *run) addLockCycles() {
	lease := grant(r.direct[0], longTTL)
	r.add(source{"locks", 0}, "cycle", 2**deadline, func(ctx context.Context, tick int) error {
		key, err := lock(ctx, r.members[0], fmt.Sprint("cycles/", tick), lease)
		if err == nil {
			_, err = fetch(ctx, r.members[0], "/v3/lock/unlock", object{"key": key})
		}
		return err
	})
}

// lock waits for a lock, and returns its key.
func lock(ctx context.Context, address, name string, lease clientv3.LeaseID) ([]byte, error) {
	request := object{"name": []byte(name), "lease": fmt.Sprint(lease)}
	body, err := fetch(ctx, address, "/v3/lock/lock", request)
	if err != nil {
		return nil, err
	}

	var response struct{ Key []byte }
	err = json.Unmarshal(body, &response)
	return response.Key, err
}

var httpClient = http.Client{Transport: &http.Transport{DisableKeepAlives: true}}

// fetch sends a POST, or a GET if there is no body, on a new connection. It requires status 200.
func fetch(ctx context.Context, address, path string, body object) ([]byte, error) {
	method := http.MethodGet
	var content io.Reader
	if body != nil {
		method = http.MethodPost
		content = bytes.NewReader(must(json.Marshal(body)))
	}

	response, err := httpClient.Do(must(http.NewRequestWithContext(ctx, method, "http://"+address+path, content)))
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()

	text, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("status %d: %s", response.StatusCode, text)
	}
	return text, err
}
