// A program on etcd's Go client of version 3.5.0, which names the server "#initially=[http://…]" in each call.
// etcd-3.5.mod and etcd-3.6.mod build it with later clients.
//
// Usage: client calls|keepalives|keepalives-ahead|watches|resolve|balance|lookup|steady ENDPOINT [COUNT]. Prints each step; ends with 1 at the first wrong answer.
package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func main() {
	if len(os.Args) < 3 {
		fail("usage: client calls|keepalives|keepalives-ahead|watches|resolve|balance|lookup|steady ENDPOINT [COUNT]")
	}
	endpoint, count := os.Args[2], 0
	if len(os.Args) > 3 {
		parsed, err := strconv.Atoi(os.Args[3])
		check(err, "COUNT")
		count = parsed
	}
	if os.Args[1] == "lookup" {
		lookup(endpoint)
		return
	}
	if os.Args[1] == "steady" {
		steady(strings.Split(endpoint, ","))
		return
	}
	config := clientv3.Config{Endpoints: []string{endpoint}, DialTimeout: 10 * time.Second}
	if strings.HasPrefix(endpoint, "https://") {
		config.TLS = &tls.Config{InsecureSkipVerify: true}
	}
	client, err := clientv3.New(config)
	check(err, "connect")
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	switch os.Args[1] {
	case "calls":
		calls(ctx, client, endpoint)
	case "keepalives":
		keepalives(ctx, client, count, false)
	case "keepalives-ahead":
		keepalives(ctx, client, count, true)
	case "resolve":
		resolve(ctx, client)
	case "balance":
		balance(ctx, client)
	case "watches":
		watches(ctx, client, count)
	default:
		fail("unknown part: " + os.Args[1])
	}
}

// One call of each service.
func calls(ctx context.Context, client *clientv3.Client, endpoint string) {
	_, err := client.Put(ctx, "go", "1")
	check(err, "put")
	got, err := client.Get(ctx, "go")
	check(err, "get")
	if len(got.Kvs) != 1 || string(got.Kvs[0].Value) != "1" {
		fail(fmt.Sprintf("get: %v", got))
	}
	_, err = client.Txn(ctx).If(clientv3.Compare(clientv3.Version("go"), "=", 1)).Then(clientv3.OpDelete("go")).Commit()
	check(err, "transaction")
	events := client.Watch(ctx, "go", clientv3.WithRev(got.Header.Revision))
	if response := <-events; response.Err() != nil || len(response.Events) != 2 {
		fail(fmt.Sprintf("watch: %v, %v", response, response.Err()))
	}
	_, err = client.MemberList(ctx)
	check(err, "members")
	_, err = client.Status(ctx, endpoint)
	check(err, "status")
	_, err = client.HashKV(ctx, endpoint, 0)
	check(err, "hash")
	session, err := concurrency.NewSession(client, concurrency.WithTTL(10))
	check(err, "session")
	mutex := concurrency.NewMutex(session, "lock/")
	check(mutex.Lock(ctx), "lock")
	check(mutex.Unlock(ctx), "unlock")
	check(session.Close(), "end of the session")
	fmt.Println("every service answers")
}

// Keepalives on one stream, sent without waiting for answers; if isAhead, the last is sent before the first answer is read.
func keepalives(ctx context.Context, client *clientv3.Client, count int, isAhead bool) {
	lease, err := client.Grant(ctx, 60)
	check(err, "grant")
	stream, err := pb.NewLeaseClient(client.ActiveConnection()).LeaseKeepAlive(ctx)
	check(err, "stream")
	sent := make(chan struct{})
	go func() {
		for i := 0; i < count; i++ {
			check(stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(lease.ID)}), "keepalive")
		}
		check(stream.CloseSend(), "end")
		close(sent)
	}()
	if isAhead {
		<-sent
	}
	for i := 0; i < count; i++ {
		answer, err := stream.Recv()
		check(err, fmt.Sprintf("answer %d", i))
		if answer.ID != int64(lease.ID) || answer.TTL != 60 {
			fail(fmt.Sprintf("answer %d: %v", i, answer))
		}
	}
	fmt.Println(count, "keepalives answered")
}

// Watches on one stream, each created and cancelled without waiting for answers.
func watches(ctx context.Context, client *clientv3.Client, count int) {
	stream, err := pb.NewWatchClient(client.ActiveConnection()).Watch(ctx)
	check(err, "stream")
	go func() {
		for i := 1; i <= count; i++ {
			create := &pb.WatchCreateRequest{Key: []byte("key"), WatchId: int64(i)}
			check(stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}), "create")
			cancel := &pb.WatchCancelRequest{WatchId: int64(i)}
			check(stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: cancel}}), "cancel")
		}
	}()
	created, canceled := 0, 0
	for created < count || canceled < count {
		answer, err := stream.Recv()
		check(err, fmt.Sprintf("answer after %d created and %d cancelled", created, canceled))
		switch {
		case answer.Created && !answer.Canceled:
			created++
		case answer.Canceled && !answer.Created:
			canceled++
		default:
			fail(fmt.Sprintf("answer: %v", answer))
		}
	}
	fmt.Println(count, "watches created and cancelled")
}

func check(err error, doing string) {
	if err != nil {
		fail(doing + ": " + err.Error())
	}
}

func fail(why string) {
	fmt.Fprintln(os.Stderr, why)
	os.Exit(1)
}
