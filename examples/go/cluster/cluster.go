// Package cluster connects with etcdctl's variables, and retries calls.
package cluster

import (
	"cmp"
	"context"
	"errors"
	"log"
	"os"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Connect returns a client that fails over between the endpoints.
func Connect() *clientv3.Client {
	endpoints := cmp.Or(os.Getenv("ETCDCTL_ENDPOINTS"), "127.0.0.1:2379")
	config := clientv3.Config{
		Endpoints: strings.Split(endpoints, ","),
		// Pings detect a member whose host has stopped responding.
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 3 * time.Second,
	}
	if ca := os.Getenv("ETCDCTL_CACERT"); ca != "" {
		tls, err := transport.TLSInfo{
			TrustedCAFile: ca,
			CertFile:      os.Getenv("ETCDCTL_CERT"),
			KeyFile:       os.Getenv("ETCDCTL_KEY"),
		}.ClientConfig()
		Check(err)
		config.TLS = tls
	}
	client, err := clientv3.New(config)
	Check(err)
	return client
}

// Retry repeats a call after temporary errors. The call must be safe to repeat.
func Retry[T any](call func(context.Context) (T, error)) (T, error) {
	for {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		result, err := call(clientv3.WithRequireLeader(ctx))
		cancel()
		if err == nil || !IsTemporary(err) {
			return result, err
		}
		log.Println("retrying:", err)
		time.Sleep(200 * time.Millisecond)
	}
}

// IsTemporary reports whether a later attempt may succeed.
func IsTemporary(err error) bool {
	code := status.Code(err)
	var known rpctypes.EtcdError
	if errors.As(err, &known) {
		code = known.Code()
	}
	return code == codes.Unavailable || code == codes.DeadlineExceeded ||
		errors.Is(err, context.DeadlineExceeded) ||
		rpctypes.ErrorDesc(err) == "etcdserver: too many requests"
}

// Grant creates a lease. A duplicate from a retry expires unused.
func Grant(client *clientv3.Client, seconds int64) clientv3.LeaseID {
	lease, err := Retry(func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) {
		return client.Grant(ctx, seconds)
	})
	Check(err)
	return lease.ID
}

// NewSession creates a lease, and renews it in the background. Its TTL must
// outlast the 13 seconds that the pings need to detect a dead host.
func NewSession(client *clientv3.Client) *concurrency.Session {
	session, err := concurrency.NewSession(client,
		concurrency.WithLease(Grant(client, 30)), concurrency.WithTTL(30))
	Check(err)
	return session
}

// Check exits on an error.
func Check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
