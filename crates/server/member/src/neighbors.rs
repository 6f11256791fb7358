//! This cluster's ancestry, and the other clusters that this member has found. `lifecycle` updates both.

use std::path::Path;

use arc_swap::ArcSwap;
use cluster::conflict::Neighbor;
use cluster::identity::Ancestry;
use storage::datadir::marker_files::MarkerFile;
use storage::disk::OsDisk;

pub struct Neighbors {
    pub ancestry: ArcSwap<Ancestry>,
    /// The result of the last survey.
    pub found: ArcSwap<Vec<Neighbor>>,
}

impl Neighbors {
    pub(crate) fn load(member_dir: &Path) -> Neighbors {
        Neighbors {
            ancestry: ArcSwap::from_pointee(stored_ancestry(member_dir)),
            found: ArcSwap::default(),
        }
    }
}

/// An unreadable file counts as empty. A running member then copies the ancestry of another.
pub fn stored_ancestry(member_dir: &Path) -> Ancestry {
    let text = MarkerFile::Ancestry
        .read(&OsDisk, member_dir)
        .ok()
        .flatten();
    text.and_then(|text| Ancestry::decode(&text))
        .unwrap_or_default()
}
