//! The decision and the disk operations of `quorate recover`, which share their rules with a start.
//!
//! [`Local`] and [`PeerPositions`] collect the facts, [`plan::choose`] selects the data to continue with,
//! and [`Swap`] replaces the member by one that is built from this data.

mod local;
mod peer_positions;
pub mod plan;
mod swap;
mod witness_check;

pub use local::{Local, Stored, migrate_from_etcd};
pub use member::peer::client::position::{LogReport, Position};
pub use peer_positions::{PeerPositions, Reply};
pub(crate) use swap::refuse_unfinished;
pub use swap::{Swap, is_prepared};
pub use witness_check::{PartnerActive, WitnessCheck};

use config::Config;
use storage::datadir::Layout;

fn layout(config: &Config) -> Layout {
    Layout::new(&config.data_dir, config.wal_dir.clone())
}
