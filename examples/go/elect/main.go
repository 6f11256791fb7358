// Works only while it leads an election: elect ELECTION NAME
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"quorate.example/examples/cluster"
)

func lead(ctx context.Context, client *clientv3.Client, prefix, name string) error {
	session, err := cluster.NewSession(ctx, client)
	if err != nil {
		return err
	}
	defer cluster.Revoke(session) // The next candidate then leads at once.
	election := concurrency.NewElection(session, prefix)
	campaign := func(ctx context.Context) error { return election.Campaign(ctx, name) }
	if err := cluster.Await(ctx, session, campaign); err != nil {
		return err
	}

	// The comparison rejects the write of a leader that has been replaced.
	leads := clientv3.Compare(clientv3.CreateRevision(election.Key()), "=", election.Rev())
	work := func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return client.Txn(ctx).If(leads).Then(clientv3.OpPut(prefix+"-result", name)).Commit()
	}
	for {
		result, err := cluster.Retry(ctx, work)
		if err != nil {
			return err
		}
		if !result.Succeeded {
			return errors.New("the leader key is gone")
		}
		fmt.Println(name, "leads")
		select {
		case <-session.Done():
			return cluster.ErrExpired
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Second):
		}
	}
}

func main() {
	ctx, stop := cluster.UntilSignal()
	defer stop()
	client, err := cluster.Connect(ctx)
	cluster.Check(err)
	cluster.Check(cluster.Repeat(ctx, "campaigning again", func() error {
		return lead(ctx, client, os.Args[1], os.Args[2])
	}))
}
