//! The suites that mostly wait, for elections, leases and restarts. Several tests run at once.

mod advisories;
mod auth;
mod bad_requests;
mod bootstrap;
mod cluster;
mod compression;
mod corruption;
mod ctl;
mod data_dir;
mod data_place;
mod discovery;
mod etcdctl;
mod etcdctl_defaults;
mod etcdutl;
mod gateway;
mod grpc_proxy;
mod keep_alive;
mod machine;
mod operations;
mod peers;
mod peers_mixed;
mod process;
mod proxy;
mod quota;
mod rejoin;
mod repair;
mod snapshot;
mod snapshot_restore;
mod switch;
mod takeover;
mod tls;
mod tls_peers;
mod v2;
mod v2_programs;
mod walkthrough;

conformance::test_threads!(5);
