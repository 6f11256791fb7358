// Package cluster connects with etcdctl's variables, and retries calls.
package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// UntilSignal returns a context that ends when the program is asked to stop.
func UntilSignal() (context.Context, context.CancelFunc) {
	signals := []os.Signal{syscall.SIGTERM, syscall.SIGINT, syscall.SIGQUIT}
	if !signal.Ignored(syscall.SIGHUP) { // It is ignored under nohup.
		signals = append(signals, syscall.SIGHUP)
	}
	return signal.NotifyContext(context.Background(), signals...)
}

// Connect returns a client that fails over between the endpoints.
func Connect(ctx context.Context) (*clientv3.Client, error) {
	endpoints := cmp.Or(os.Getenv("ETCDCTL_ENDPOINTS"), "127.0.0.1:2379")
	user, password, _ := strings.Cut(os.Getenv("ETCDCTL_USER"), ":")
	config := clientv3.Config{
		Endpoints:   strings.Split(endpoints, ","),
		Username:    user,
		Password:    cmp.Or(os.Getenv("ETCDCTL_PASSWORD"), password),
		DialTimeout: 5 * time.Second, // Limits the login.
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
		if err != nil {
			return nil, err
		}
		config.TLS = tls
	}
	return Retry(ctx, func(context.Context) (*clientv3.Client, error) {
		return clientv3.New(config)
	})
}

// Retry repeats a call after temporary errors, for up to 15 seconds.
// The call must be safe to repeat.
func Retry[T any](ctx context.Context, call func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()
	for pause := 100 * time.Millisecond; ; pause = min(2*pause, 2*time.Second) {
		attempt, cancel := context.WithTimeout(ctx, 2*time.Second)
		result, err := call(clientv3.WithRequireLeader(attempt))
		cancel()
		if err == nil || !IsTemporary(err) {
			return result, err
		}
		log.Println("retrying:", err)
		if !Pause(ctx, pause) {
			return result, fmt.Errorf("the cluster is unavailable: %w", err)
		}
	}
}

// Repeat restarts a long-running task, until ctx ends or access is denied.
func Repeat(ctx context.Context, message string, task func() error) error {
	for {
		err := task()
		switch rpctypes.Error(err) {
		case rpctypes.ErrPermissionDenied, rpctypes.ErrAuthFailed, rpctypes.ErrUserEmpty:
			return err
		}
		if !Pause(ctx, time.Second) {
			return nil
		}
		log.Printf("%s: %v", message, err)
	}
}

// Pause waits for a random time, so that clients do not return all at once.
// It returns false if ctx ends first.
func Pause(ctx context.Context, limit time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(limit/2 + rand.N(limit/2)):
		return true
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
func Grant(ctx context.Context, client *clientv3.Client, seconds int64) (clientv3.LeaseID, error) {
	return Retry(ctx, func(ctx context.Context) (clientv3.LeaseID, error) {
		lease, err := client.Grant(ctx, seconds)
		if err != nil {
			return clientv3.NoLease, err
		}
		return lease.ID, nil
	})
}

// Check exits on an error. It skips deferred calls, so use it only in main.
func Check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
