package cluster

import (
	"context"
	"errors"
	"log"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// TTL must outlast the 13 seconds that the pings need to detect a dead host.
const TTL = 30

// ErrExpired means that a session's lease has ended, or is about to.
var ErrExpired = errors.New("the lease has ended")

// NewSession creates a lease, and renews it in the background. The renewals
// outlive ctx, so that the program keeps its lock while it shuts down.
func NewSession(ctx context.Context, client *clientv3.Client) (*concurrency.Session, error) {
	lease, err := Grant(ctx, client, TTL)
	if err != nil {
		return nil, err
	}
	return concurrency.NewSession(client, concurrency.WithLease(lease), concurrency.WithTTL(TTL))
}

// Revoke replaces session.Close, which blocks for a whole TTL in an outage.
func Revoke(session *concurrency.Session) {
	session.Orphan()
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	if _, err := session.Client().Revoke(ctx, session.Lease()); err != nil {
		log.Println("cannot revoke the lease:", err)
	}
}

// Await runs Lock or Campaign until ctx or the session ends. It does not wait
// for their cleanup, which blocks for as long as the cluster is unreachable.
func Await(ctx context.Context, session *concurrency.Session, call func(context.Context) error) error {
	result := make(chan error, 1)
	go func() { result <- call(clientv3.WithRequireLeader(session.Ctx())) }()
	select {
	case err := <-result:
		return err
	case <-session.Done():
		return ErrExpired
	case <-ctx.Done():
		return ctx.Err()
	}
}
