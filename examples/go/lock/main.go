// Runs a command under a lock, with a fencing token: lock LOCK COMMAND...
package main

import (
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"quorate.example/examples/cluster"
)

func run(name string, command []string) error {
	session := cluster.NewSession(cluster.Connect())
	defer session.Close() // Revokes the lease, which releases the lock.
	mutex := concurrency.NewMutex(session, name)
	for {
		// A retry is safe, because it uses the same lease.
		err := mutex.Lock(clientv3.WithRequireLeader(session.Ctx()))
		if err == nil {
			break
		}
		if !cluster.IsTemporary(err) && !errors.Is(err, rpctypes.ErrCompacted) {
			return err
		}
		log.Println("retrying:", err)
		time.Sleep(200 * time.Millisecond)
	}

	// An expiry kills the command, but too late. Only the token is reliable.
	child := exec.CommandContext(session.Ctx(), command[0], command[1:]...)
	token := mutex.Header().Revision
	child.Env = append(os.Environ(), fmt.Sprintf("ETCD_LOCK_REV=%d", token))
	child.Stdin, child.Stdout, child.Stderr = os.Stdin, os.Stdout, os.Stderr
	return child.Run()
}

func main() {
	cluster.Check(run(os.Args[1], os.Args[2:]))
}
