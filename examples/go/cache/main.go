// Keeps a copy of a prefix in memory, and prints it: cache PREFIX
package main

import (
	"context"
	"encoding/json"
	"errors"
	"os"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate.example/examples/cluster"
)

// follow loads the prefix, and applies its changes until the watch ends.
func follow(
	ctx context.Context, client *clientv3.Client, prefix string, changed func(map[string]string),
) error {
	found, err := cluster.Retry(ctx, func(ctx context.Context) (*clientv3.GetResponse, error) {
		return client.Get(ctx, prefix, clientv3.WithPrefix())
	})
	if err != nil {
		return err
	}
	// Start empty, so that deleted keys disappear.
	values := map[string]string{}
	for _, kv := range found.Kvs {
		values[string(kv.Key)] = string(kv.Value)
	}
	changed(values)

	// Without WithRequireLeader, a watch on an isolated member stays silent.
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(ctx))
	defer cancel()
	next := clientv3.WithRev(found.Header.Revision + 1)
	// After a lost connection, the client resumes the watch by itself.
	for response := range client.Watch(ctx, prefix, clientv3.WithPrefix(), next) {
		if err := response.Err(); err != nil {
			return err // For example, rpctypes.ErrCompacted.
		}
		for _, event := range response.Events {
			if event.Type == clientv3.EventTypeDelete {
				delete(values, string(event.Kv.Key))
			} else {
				values[string(event.Kv.Key)] = string(event.Kv.Value)
			}
		}
		// A response holds whole transactions, so this state existed.
		changed(values)
	}
	return errors.New("the watch was closed")
}

func main() {
	ctx := context.Background()
	client, err := cluster.Connect(ctx)
	cluster.Check(err)
	show := func(values map[string]string) {
		cluster.Check(json.NewEncoder(os.Stdout).Encode(values))
	}
	cluster.Check(cluster.Repeat(ctx, "reloading", func() error {
		return follow(ctx, client, os.Args[1], show)
	}))
}
