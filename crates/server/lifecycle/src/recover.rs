//! The decision and the disk operations of `quorate recover`, which share their rules with a start.
//!
//! [`Local`] and [`cluster::Survey`] collect the facts, [`plan::choose`] selects the data to continue with,
//! and [`Swap`] replaces the member by one that is built from this data.

mod local;

pub mod plan;
mod swap;
mod witness_check;

pub use cluster::{LogReport, Position};
pub use local::{Local, Stored, migrate_from_etcd};
pub(crate) use swap::refuse_unfinished;
pub use swap::{Swap, is_prepared};
pub use witness_check::{Objection, WitnessCheck};

use config::Config;
use storage::datadir::Layout;

fn layout(config: &Config) -> Layout {
    Layout::new(&config.data_dir, config.wal_dir.clone())
}
