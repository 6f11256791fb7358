module github.com/kelseyhightower/confd

go 1.23.0

require (
	github.com/BurntSushi/toml v0.3.0
	github.com/coreos/etcd v3.3.4+incompatible
	github.com/kelseyhightower/memkv v0.1.1
	github.com/sirupsen/logrus v1.9.3
	github.com/xordataexchange/crypt v0.0.3-0.20170626215501-b2862e3d0a77
	golang.org/x/net v0.38.0
)

require (
	github.com/coreos/go-semver v0.2.0 // indirect
	github.com/ugorji/go v1.1.1 // indirect
	golang.org/x/crypto v0.36.0 // indirect
	golang.org/x/sys v0.31.0 // indirect
)
