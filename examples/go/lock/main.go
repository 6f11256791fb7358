// Runs a command under a lock, with a fencing token: lock LOCK COMMAND...
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"syscall"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/v3/concurrency"

	"quorate.example/examples/cluster"
)

// endEarly ends the session a second before its lease can expire. The library
// notices an expiry up to a second late, when the next holder may already run.
func endEarly(session *concurrency.Session) {
	timer := time.AfterFunc(cluster.TTL*time.Second/2, session.Orphan)
	for cluster.Pause(session.Ctx(), 2*time.Second) {
		sent := time.Now()
		ctx, cancel := context.WithTimeout(session.Ctx(), 2*time.Second)
		if lease, err := session.Client().TimeToLive(ctx, session.Lease()); err == nil {
			timer.Reset(time.Duration(min(lease.TTL, cluster.TTL)-1)*time.Second - time.Since(sent))
		}
		cancel()
	}
}

func run(ctx context.Context, session *concurrency.Session, name string, command []string) error {
	mutex := concurrency.NewMutex(session, name)
	for {
		// A retry is safe, because it uses the same lease.
		err := cluster.Await(ctx, session, mutex.Lock)
		if err == nil {
			break
		}
		if !cluster.IsTemporary(err) && !errors.Is(err, rpctypes.ErrCompacted) {
			return err
		}
		log.Println("retrying:", err)
		cluster.Pause(ctx, time.Second)
	}

	child := exec.CommandContext(ctx, command[0], command[1:]...)
	child.Env = append(os.Environ(), fmt.Sprintf("ETCD_LOCK_REV=%d", mutex.Header().Revision))
	child.Stdin, child.Stdout, child.Stderr = os.Stdin, os.Stdout, os.Stderr
	// With its own process group, the command's children can be stopped too.
	child.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	child.Cancel = func() error { return syscall.Kill(-child.Process.Pid, syscall.SIGTERM) }
	child.WaitDelay = 5 * time.Second
	if err := child.Start(); err != nil {
		return err
	}

	// If this process was paused, this comes too late. Only the token is reliable.
	kill := func() { _ = syscall.Kill(-child.Process.Pid, syscall.SIGKILL) }
	defer kill()
	disarm := context.AfterFunc(session.Ctx(), kill)
	err := child.Wait()
	if !disarm() {
		return cluster.ErrExpired
	}
	if errors.Is(err, context.Canceled) {
		return nil // The command has handled SIGTERM, and succeeded.
	}
	return err
}

func main() {
	if len(os.Args) < 3 {
		log.Fatal("usage: lock LOCK COMMAND...")
	}
	ctx, stop := cluster.UntilSignal()
	defer stop()
	client, err := cluster.Connect(ctx)
	cluster.Check(err)
	session, err := cluster.NewSession(ctx, client)
	cluster.Check(err)

	go endEarly(session)
	err = run(ctx, session, os.Args[1], os.Args[2:])
	cluster.Revoke(session) // Releases the lock.

	var failed *exec.ExitError
	if errors.As(err, &failed) {
		if status := failed.Sys().(syscall.WaitStatus); status.Signaled() {
			os.Exit(128 + int(status.Signal()))
		}
		os.Exit(failed.ExitCode())
	}
	cluster.Check(err)
}
