//! A member's unreplicated state about the witness. The protocol's status is in `RaftStatus`.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use arc_swap::{ArcSwap, ArcSwapOption};
use contain::Boundary;
use replica::witness::{Position, Record, Request};
use storage::datadir::marker_files::MarkerFile;
use storage::disk::{Disk as _, Open, OsDisk};
use transport::metrics::Counter;
use witness::{Access, Error, Store, record};

use crate::notices::{Notices, Topic};

pub struct WitnessState {
    /// The protocol's requests to the store.
    pub requests: Counter,
    /// Requests that failed for a reason other than a conflict.
    pub failures: Counter,
    pub(crate) boundary: Boundary,
    /// Held while this member adds or removes the witness.
    pub(crate) changing: tokio::sync::Mutex<()>,
    access: Access,
    certificate_expiry: ArcSwapOption<i64>,
    read_error: ArcSwapOption<String>,
    write_error: ArcSwapOption<String>,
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
            certificate_expiry: Default::default(),
            read_error: Default::default(),
            write_error: Default::default(),
            support: Default::default(),
        }
    }

    /// The reason why the last read, or else the last write, failed. It contains no credentials.
    pub fn last_error(&self) -> Option<String> {
        let error = self
            .read_error
            .load_full()
            .or_else(|| self.write_error.load_full());
        error.as_deref().cloned()
    }

    /// As of the last [`WitnessState::read_certificate`].
    pub(crate) fn certificate_expiry(&self) -> Option<i64> {
        self.certificate_expiry.load().as_deref().copied()
    }

    /// An open connection outlives its certificate, so only the file shows the expiry.
    pub(crate) async fn read_certificate(&self) {
        if let Some(file) = self.access.file.clone() {
            let read = tokio::task::spawn_blocking(move || witness::certificate_expiry(&file));
            self.certificate_expiry
                .store(read.await.ok().flatten().map(Into::into));
        }
    }

    pub(crate) fn open(&self, url: &str) -> Result<Store, Error> {
        Ok(Store::open(url, &self.access)?.with_boundary(self.boundary.clone()))
    }

    pub(crate) fn count_request(&self, request: &Request, error: Option<&Error>) {
        let error = error.filter(|error| **error != Error::Conflict);
        self.requests.inc();
        self.failures.add(error.is_some().into());
        let last = match request {
            Request::Read => &self.read_error,
            Request::Write { .. } | Request::TestWrite => &self.write_error,
        };
        last.store(error.map(|error| error.to_string().into()));
    }

    /// Whether a peer's program supports witnesses. `None`: it has not contacted this process.
    pub(crate) fn is_supported_by(&self, peer: u64) -> Option<bool> {
        self.support.load().get(&peer).copied()
    }

    /// Records whether `peer` supports witnesses, and forgets all but the current `peers`.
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

    position.or(Some(record::UNKNOWN_RELEASE))
}

/// Reports a note that [`last_release`] cannot read, until [`save_release`] replaces it.
pub(crate) fn check_note(member_dir: &Path, notices: &Notices) {
    if last_release(member_dir) != Some(record::UNKNOWN_RELEASE) {
        return notices.clear(Topic::WITNESS_NOTE);
    }
    notices.report(
        Topic::WITNESS_NOTE,
        "cannot read the witness note, so this member must reach the other one before it can take \
         over; delete the file if the witness record was not restored from a copy",
        &MarkerFile::Witness.path(member_dir).display().to_string(),
    );
}

/// Stores the note for [`last_release`]. Works even on a full disk if an earlier note exists.
pub fn save_release(member_dir: &Path, position: Position) -> Result<(), Error> {
    let text = record::encode_release(position);
    let path = MarkerFile::Witness.path(member_dir);
    let saved = MarkerFile::Witness.write(&OsDisk, member_dir, &text);
    let saved = saved.or_else(|why| match why.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            overwrite(member_dir, &text).map_err(|_| why)
        }
        _ => Err(why),
    });
    saved.map_err(|why| Error::Unavailable(format!("cannot write {}: {why}", path.display())))
}

/// Overwrites the note in place, which needs no free space. A torn note is safe, because it counts
/// as later than every record.
fn overwrite(member_dir: &Path, text: &str) -> io::Result<()> {
    let file = OsDisk.open(&MarkerFile::Witness.path(member_dir), Open::Write)?;
    file.write_at(0, text.as_bytes())?;
    file.set_len(text.len() as u64)?;
    file.sync()?;
    OsDisk.sync_dir(member_dir)
}

/// Allocates the note, with a position that is not later than any record.
pub(crate) fn reserve_note(member_dir: &Path, witness: u64) {
    if let Ok(None) = MarkerFile::Witness.read(&OsDisk, member_dir) {
        // The first release tries again, and reports the error.
        let _ = save_release(member_dir, Record::new(witness).position());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_survives_a_restart_and_a_corrupt_note_fails_closed() {
        let dir = tempfile::tempdir().unwrap();
        let position = Record::new(7).position();
        assert_eq!(last_release(dir.path()), None);
        save_release(dir.path(), position).unwrap();
        assert_eq!(last_release(dir.path()), Some(position));
        std::fs::write(MarkerFile::Witness.path(dir.path()), "").unwrap();
        assert_eq!(last_release(dir.path()), Some(record::UNKNOWN_RELEASE));
    }
}
