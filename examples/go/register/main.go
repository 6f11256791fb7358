// Registers a service while this program runs, or looks it up:
//
//	register web 10.0.0.7:80
//	register web
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate.example/examples/cluster"
)

func main() {
	client := cluster.Connect()
	prefix := "services/" + os.Args[1] + "/"

	if len(os.Args) == 2 {
		found, err := cluster.Retry(func(ctx context.Context) (*clientv3.GetResponse, error) {
			return client.Get(ctx, prefix, clientv3.WithPrefix())
		})
		cluster.Check(err)
		for _, kv := range found.Kvs {
			fmt.Println(string(kv.Value))
		}
		return
	}

	address := os.Args[2]
	for {
		session := cluster.NewSession(client)
		_, err := cluster.Retry(func(ctx context.Context) (*clientv3.PutResponse, error) {
			return client.Put(ctx, prefix+address, address, clientv3.WithLease(session.Lease()))
		})
		if !errors.Is(err, rpctypes.ErrLeaseNotFound) {
			cluster.Check(err)
		}
		<-session.Done()
		log.Println("the lease has ended; registering again")
	}
}
