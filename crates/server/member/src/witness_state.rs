//! A member's unreplicated state about the witness. The protocol's status is in `RaftStatus`.

use std::collections::BTreeMap;
use std::path::Path;

use arc_swap::{ArcSwap, ArcSwapOption};
use contain::Boundary;
use replica::witness::Position;
use storage::datadir::marker_files::MarkerFile;
use storage::disk::OsDisk;
use transport::metrics::Counter;
use witness::{Access, Error, Store, record};

pub struct WitnessState {
    /// The protocol's requests to the store.
    pub requests: Counter,
    /// Those that failed, other than by a conflict.
    pub failures: Counter,
    pub boundary: Boundary,
    /// Held while this member adds or removes the witness.
    pub(crate) changing: tokio::sync::Mutex<()>,
    access: Access,
    last_error: ArcSwapOption<String>,
    support: ArcSwap<BTreeMap<u64, bool>>,
}

impl WitnessState {
    pub(crate) fn new(access: Access) -> WitnessState {
        WitnessState {
            requests: Counter::default(),
            failures: Counter::default(),
            boundary: Boundary::new("witness"),
            changing: Default::default(),
            access,
            last_error: Default::default(),
            support: Default::default(),
        }
    }

    /// The reason why the last request failed, if it did. It contains no credentials.
    pub fn last_error(&self) -> Option<String> {
        self.last_error.load().as_deref().cloned()
    }

    pub(crate) fn open(&self, url: &str) -> Result<Store, Error> {
        Ok(Store::open(url, &self.access)?.with_boundary(self.boundary.clone()))
    }

    pub(crate) fn count_request(&self, error: Option<&Error>) {
        let error = error.filter(|error| **error != Error::Conflict);
        self.requests.inc();
        self.failures.add(error.is_some().into());
        self.last_error
            .store(error.map(|error| error.to_string().into()));
    }

    /// Whether a peer's program supports witnesses. `None`: it has not contacted this process.
    pub(crate) fn is_supported_by(&self, peer: u64) -> Option<bool> {
        self.support.load().get(&peer).copied()
    }

    /// Also forgets all but the current `peers`.
    pub(crate) fn set_support(&self, peer: u64, is_supported: bool, peers: &[u64]) {
        self.support.rcu(|known| {
            let mut known = BTreeMap::clone(known);
            known.retain(|id, _| peers.contains(id));
            known.insert(peer, is_supported);
            known
        });
    }
}

/// Loads [`replica::witness::Config::last_release`].
pub fn last_release(member_dir: &Path) -> Option<Position> {
    let text = MarkerFile::Witness.read(&OsDisk, member_dir).transpose()?;
    let position = text.ok().and_then(|text| record::decode_release(&text));
    if position.is_none() {
        tracing::warn!(
            path = %MarkerFile::Witness.path(member_dir).display(),
            "cannot read the witness note, so this member must reach the other one before it can \
             take over; delete the file if the witness record was not restored from a copy"
        );
    }
    position.or(Some(record::UNKNOWN_RELEASE))
}

pub(crate) fn save_release(member_dir: &Path, position: Position) -> Result<(), Error> {
    let saved = MarkerFile::Witness.write(&OsDisk, member_dir, &record::encode_release(position));
    let path = MarkerFile::Witness.path(member_dir);
    saved.map_err(|why| Error::Unavailable(format!("cannot write {}: {why}", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_survives_a_restart_and_a_corrupt_note_fails_closed() {
        let dir = tempfile::tempdir().unwrap();
        let position = replica::witness::Record::new(7).position();
        assert_eq!(last_release(dir.path()), None);
        save_release(dir.path(), position).unwrap();
        assert_eq!(last_release(dir.path()), Some(position));
        std::fs::write(MarkerFile::Witness.path(dir.path()), "").unwrap();
        assert_eq!(last_release(dir.path()), Some(record::UNKNOWN_RELEASE));
    }
}
