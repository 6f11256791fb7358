// Works only while it leads an election: elect ELECTION NAME
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"quorate.example/examples/cluster"
)

func lead(client *clientv3.Client, prefix, name string) error {
	session := cluster.NewSession(client)
	defer session.Close()
	election := concurrency.NewElection(session, prefix)
	// The session's context ends with its lease.
	if err := election.Campaign(clientv3.WithRequireLeader(session.Ctx()), name); err != nil {
		return err
	}

	// The comparison rejects the write of a leader that has been replaced.
	leads := clientv3.Compare(clientv3.CreateRevision(election.Key()), "=", election.Rev())
	work := func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return client.Txn(ctx).If(leads).Then(clientv3.OpPut(prefix+"-result", name)).Commit()
	}
	for {
		result, err := cluster.Retry(work)
		if err != nil {
			return err
		}
		if !result.Succeeded {
			return errors.New("the leader key is gone")
		}
		fmt.Println(name, "leads")
		select {
		case <-session.Done():
			return errors.New("the lease has ended")
		case <-time.After(time.Second):
		}
	}
}

func main() {
	client := cluster.Connect()
	for {
		err := lead(client, os.Args[1], os.Args[2])
		log.Println("campaigning again:", err)
		time.Sleep(time.Second)
	}
}
