// Writes a key and reads it back.
package main

import (
	"context"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate.example/examples/cluster"
)

func main() {
	ctx := context.Background()
	client, err := cluster.Connect(ctx)
	cluster.Check(err)
	defer client.Close()
	found, err := cluster.Retry(ctx, func(ctx context.Context) (*clientv3.GetResponse, error) {
		if _, err := client.Put(ctx, "/app/greeting", "hello"); err != nil {
			return nil, err
		}
		return client.Get(ctx, "/app/greeting")
	})
	cluster.Check(err)
	for _, kv := range found.Kvs {
		fmt.Println(string(kv.Value))
	}
}
