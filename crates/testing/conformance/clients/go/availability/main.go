// The clients of the availability test. They record what happens; the test judges it.
//
// The program connects, prints "ready" and waits for a line of input. It then sends requests for
// -duration, checks the members, prints its records and "done". It exits when its input ends.
package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"runtime"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var (
	memberList = flag.String("members", "", "client addresses; the first is the fault's target")
	callProxy  = flag.String("call-proxy", "", "a gRPC proxy that is idle at first, and gets no streams")
	watchProxy = flag.String("watch-proxy", "", "a gRPC proxy for calls, a watch and a lease")
	gateway    = flag.String("gateway", "", "a TCP gateway")
	v2Proxy    = flag.String("v2-proxy", "", "a v2 proxy")
	agent      = flag.String("agent", "", "the catalog of an agent that registers the service web")
	duration   = flag.Duration("duration", 0, "how long to send requests")
	interval   = flag.Duration("interval", 0, "time between two requests of one kind")
	deadline   = flag.Duration("deadline", 0, "time limit of a request")
	isBusy     = flag.Bool("busy", false, "also write 2.5 MiB/s through the last member")
)

const (
	// Shorter than any of the servers' own timeouts.
	shortDeadline = 2 * time.Second
	// Time limit for each step before and after the measurement.
	setupLimit = 40 * time.Second
)

// A source is a kind of client, and the member that it uses first.
type source struct {
	client string
	member int
}

// A run has the clients and their results.
type run struct {
	members []string
	// One client for each member.
	direct []*clientv3.Client
	probes []probe
	// Checks for when the members have recovered.
	checks []func()

	mutex        sync.Mutex
	start        time.Time
	records      []string
	acknowledged []string
}

func main() {
	flag.Parse()
	// The load is light, and further threads would mostly spin.
	runtime.GOMAXPROCS(1)

	r := &run{members: strings.Split(*memberList, ","), start: time.Now()}
	r.addClients()
	fmt.Println("ready")

	input := bufio.NewReader(os.Stdin)
	must(input.ReadString('\n'))
	go func() {
		_, _ = io.Copy(io.Discard, input)
		os.Exit(1)
	}()

	r.sendRequests()
	concurrently(len(r.members), r.checkMember)
	concurrently(len(r.checks), func(i int) { r.checks[i]() })

	r.mutex.Lock()
	fmt.Println(strings.Join(r.records, "") + "done")
}

func (r *run) addClients() {
	for member, address := range r.members {
		one := source{"go-other", member}
		if member == 0 {
			one.client = "go-target"
		}
		client := connect(address)
		r.direct = append(r.direct, client)
		r.addCalls(one, client, *deadline)
		r.addSerializableReads(one, client)
		r.addWatch(one, client)
		r.addLease(one, client)
		r.addHealth(member)

		// Streams stay on the member where they began. With a client for each member, the result
		// does not depend on the balancer's random choice.
		all := source{"go-all", member}
		client = connect(address)
		r.addWatch(all, client)
		r.addLockWaiter(member, client, r.addLease(all, client))
		client.SetEndpoints(r.members...)
	}
	r.addCalls(source{"go-all", 0}, connect(r.members...), *deadline)

	r.addJSON("json-target", r.members[0])
	r.addJSON("json-all", r.members...)
	r.addLockCycles()

	proxy := source{"grpc-proxy", 0}
	r.addLateWrites(proxy, connect(*callProxy))
	client := connect(*watchProxy)
	r.addCalls(proxy, client, shortDeadline)
	r.addWatch(proxy, client)
	r.addLease(proxy, client)

	r.addJSON("gateway", *gateway)
	// The v2 proxy forwards any path, so this also works with an etcd that lacks the v2 API.
	r.addJSON("v2-proxy", *v2Proxy)
	r.addAgent()
}

// record adds a line: client, member, operation, start and end in milliseconds, and any error.
func (r *run) record(from source, operation string, start, end time.Time, err error) {
	text := ""
	if err != nil {
		text = fmt.Sprintf("%.200q", err)
	}

	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.records = append(r.records, fmt.Sprintf("record\t%s\t%d\t%s\t%d\t%d\t%s\n",
		from.client, from.member, operation,
		start.Sub(r.start).Milliseconds(), end.Sub(r.start).Milliseconds(), text))
}

// report records a result that has no duration.
func (r *run) report(from source, operation string, err error) {
	now := time.Now()
	r.record(from, operation, now, now, err)
}

// checkMember waits until a member serves again, and looks for every acknowledged write on it.
func (r *run) checkMember(member int) {
	from := source{"cluster", member}
	client := r.direct[member]
	stored, err := retry(func(ctx context.Context) (*clientv3.GetResponse, error) {
		if _, err := client.Put(ctx, "recovered", ""); err != nil {
			return nil, err
		}
		if _, err := fetch(ctx, r.members[member], "/health", nil); err != nil {
			return nil, err
		}
		return client.Get(ctx, writePrefix, clientv3.WithPrefix())
	})
	r.report(from, "recovery", err)
	if err != nil {
		return
	}

	exists := map[string]bool{}
	for _, kv := range stored.Kvs {
		exists[string(kv.Key)] = true
		if kv.Version != 1 {
			r.report(from, "safety", fmt.Errorf("%s was applied %d times", kv.Key, kv.Version))
		}
	}
	for _, key := range r.acknowledged {
		if !exists[key] {
			r.report(from, "safety", fmt.Errorf("the acknowledged write %s is lost", key))
		}
	}
}

func connect(endpoints ...string) *clientv3.Client {
	return must(clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()}))
}

// retry repeats a call until it succeeds, for up to setupLimit.
func retry[T any](call func(context.Context) (T, error)) (T, error) {
	for start := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(context.Background(), *deadline)
		result, err := call(ctx)
		cancel()
		if err == nil || time.Since(start) > setupLimit {
			return result, err
		}
	}
}

// concurrently calls work with each number below count, and waits for all calls.
func concurrently(count int, work func(int)) {
	var group sync.WaitGroup
	group.Add(count)
	for i := range count {
		go func() {
			defer group.Done()
			work(i)
		}()
	}
	group.Wait()
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}
