// Takes unique, consecutive numbers from a counter: counter KEY COUNT
package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"strconv"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate.example/examples/cluster"
)

// increment adds one to the key, at most once for each receipt.
func increment(
	ctx context.Context, kv clientv3.KV, key, receipt string, lease clientv3.LeaseID,
) (string, error) {
	for {
		found, err := kv.Get(ctx, key)
		if err != nil {
			return "", err
		}
		var number int
		var revision int64 // A key that does not exist has revision 0.
		if len(found.Kvs) > 0 {
			revision = found.Kvs[0].ModRevision
			if number, err = strconv.Atoi(string(found.Kvs[0].Value)); err != nil {
				return "", err
			}
		}
		next := strconv.Itoa(number + 1)
		result, err := kv.Txn(ctx).If(
			clientv3.Compare(clientv3.ModRevision(key), "=", revision),
			clientv3.Compare(clientv3.CreateRevision(receipt), "=", 0),
		).Then(
			clientv3.OpPut(key, next),
			clientv3.OpPut(receipt, next, clientv3.WithLease(lease)),
		).Else(
			clientv3.OpGet(receipt),
		).Commit()
		if err != nil {
			return "", err
		}
		if result.Succeeded {
			return next, nil
		}
		if kvs := result.Responses[0].GetResponseRange().Kvs; len(kvs) > 0 {
			// An earlier attempt was applied, but its response was lost.
			return string(kvs[0].Value), nil
		}
	}
}

func main() {
	key := os.Args[1]
	count, err := strconv.Atoi(os.Args[2])
	cluster.Check(err)
	ctx := context.Background()
	client, err := cluster.Connect(ctx)
	cluster.Check(err)

	// The lease deletes the receipts after an hour.
	lease, err := cluster.Grant(ctx, client, 3600)
	cluster.Check(err)
	for range count {
		receipt := key + "/receipts/" + rand.Text()
		number, err := cluster.Retry(ctx, func(ctx context.Context) (string, error) {
			return increment(ctx, client, key, receipt, lease)
		})
		cluster.Check(err)
		fmt.Println(number)
	}
}
