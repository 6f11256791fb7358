//! Black-box tests: the same tests run against our binary and against real etcd. The rules of the
//! repository are tests here too.
//!
//! This library is the harness:
//!
//! - [`programs`]: finds the programs
//! - [`releases`]: lists the releases
//! - [`server`]: a server in a new folder on free ports
//! - [`proxies`]: the v2 proxy in front of a server
//! - [`grpc`]: a small gRPC client that can send invalid requests
//! - [`ctl`]: runs `etcdctl`
//! - [`dns`]: a DNS server, for programs that find each other by it
//! - [`snapshots`]: runs the tools for snapshot files
//! - [`cluster`]: the cluster builder, its processes, and the faults they meet
//! - [`process`]: other commands, in the foreground or the background
//! - [`witness`], [`seaweedfs`]: two members with a witness, and an S3 server
//! - [`history`]: clients whose histories are checked
//! - [`certs`], [`tls`], [`identity`]: certificates and TLS clients
//! - [`suite`]: settings of a run
//! - [`wait`]: waits for a condition
//!
//! It never uses the product's code, only its arguments, ports, files and exit codes. It names two
//! crates of ours: `proto` for the messages on the wire, and `sim` for its checker of histories.
//!
//! Start with `tests/smoke`, which plain `cargo test` runs. Each other suite is a module of
//! `serial`, `suites` or `workloads`, which need root: `scripts/test.sh etcdctl::`.
//!
//! | variable | meaning |
//! |---|---|
//! | `QUORATE_BIN` | the server to test. Default: the binary that cargo built beside the test |
//! | `QUORATE_PEERS` | the folder filled by `scripts/install-peers.sh`. Default: `target/peers` |
//! | `QUORATE_OPS`, `QUORATE_ROUNDS`, `QUORATE_SEED` | amount of work, and the seed to repeat |
//! | `QUORATE_BLACKBOX_SECONDS`, `QUORATE_KILLS`, `QUORATE_POWER_CUTS` | length of `blackbox` |
//! | `QUORATE_SEEDS`, `QUORATE_JOBS` | number of seeds of `operator`, and how many run at once |
//! | `QUORATE_UNDER_TEST` | the folder of a real etcd for `blackbox` or `v2_programs`, not ours |
//! | `QUORATE_REFERENCE` | the folder of the real etcd to compare with, for instance `etcd-3.5.1` |

pub mod api_server;
pub mod certs;
#[cfg(target_os = "linux")]
pub mod cluster;
pub mod cpus;
pub mod ctl;
pub mod dns;
pub mod grpc;
#[cfg(target_os = "linux")]
pub mod history;
#[cfg(target_os = "linux")]
pub mod identity;
pub mod process;
pub mod programs;
pub mod proxies;
pub mod releases;
pub mod seaweedfs;
pub mod server;
pub mod snapshots;
pub mod suite;
pub mod tls;
pub mod values;
pub mod wait;
#[cfg(target_os = "linux")]
pub mod witness;
