//! etcd's command-line tools: [`etcdctl`] for clusters, and [`etcdutl`] for snapshot files and data
//! directories.
//!
//! Arguments, output, messages and exit statuses equal those of etcd 3.7's tools, and for the v2 API
//! those of 3.4's `etcdctl`; `docs/migrate/compat.md` lists the differences.
//!
//! `online` connects to servers and touches no data directory. `offline` works on files that no
//! running member uses, and never connects. The other exports are the parts that Quorate's own
//! commands share with these tools, above all the connection flags in [`session`].

pub mod agent_conf;
mod defaults;
pub mod etcdctl;
mod offline;
mod online;
mod print;

pub use offline::{backend, etcdutl, initial_cluster, restore, rollback};
pub use online::lock_session::Signals;
pub use online::v2::other_api::print_v2_note;
pub use online::variables::name_of as variable_name;
pub use online::{promotion, quorum, session};
pub use print::Format;
