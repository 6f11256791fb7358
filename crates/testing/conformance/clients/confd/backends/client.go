// Takes the place of confd's file of this name, which names the clients of eleven backends. They
// need hundreds of packages, and minutes to build.

package backends

import (
	"fmt"

	"github.com/kelseyhightower/confd/backends/etcd"
)

// StoreClient is what the rest of confd uses of a backend.
type StoreClient interface {
	GetValues(keys []string) (map[string]string, error)
	WatchPrefix(prefix string, keys []string, waitIndex uint64, stopChan chan bool) (uint64, error)
}

// New connects to etcd by the v2 API.
func New(config Config) (StoreClient, error) {
	if config.Backend != "etcd" {
		return nil, fmt.Errorf("this build of confd has no backend %q, only etcd", config.Backend)
	}
	return etcd.NewEtcdClient(config.BackendNodes, config.ClientCert, config.ClientKey,
		config.ClientCaKeys, config.BasicAuth, config.Username, config.Password)
}
