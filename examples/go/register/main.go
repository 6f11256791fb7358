// Registers a service while this program runs, or looks it up:
//
//	register web 10.0.0.7:80
//	register web
package main

import (
	"context"
	"fmt"
	"os"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate.example/examples/cluster"
)

func register(ctx context.Context, client *clientv3.Client, key, address string) error {
	session, err := cluster.NewSession(ctx, client)
	if err != nil {
		return err
	}
	_, err = cluster.Retry(ctx, func(ctx context.Context) (*clientv3.PutResponse, error) {
		return client.Put(ctx, key, address, clientv3.WithLease(session.Lease()))
	})
	if err == nil {
		select {
		case <-session.Done():
			// The key may have survived an outage, so leave it to the next lease.
			return cluster.ErrExpired
		case <-ctx.Done():
		}
	}
	cluster.Revoke(session)
	return err
}

func main() {
	ctx, stop := cluster.UntilSignal()
	defer stop()
	client, err := cluster.Connect(ctx)
	cluster.Check(err)
	prefix := "services/" + os.Args[1] + "/"

	if len(os.Args) == 2 {
		found, err := cluster.Retry(ctx, func(ctx context.Context) (*clientv3.GetResponse, error) {
			return client.Get(ctx, prefix, clientv3.WithPrefix())
		})
		cluster.Check(err)
		for _, kv := range found.Kvs {
			fmt.Println(string(kv.Value))
		}
		return
	}

	address := os.Args[2]
	cluster.Check(cluster.Repeat(ctx, "registering again", func() error {
		return register(ctx, client, prefix+address, address)
	}))
}
