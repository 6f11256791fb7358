//! Keeps the IDs of an agent's leases, so that its next process continues with them.
//!
//! The file counts only during one boot and in one directory. So it needs no sync, and a copy of it
//! never lets two agents share a lease. `docs/internals/formats/agent.md` describes the format.

use std::fs::{DirBuilder, File};
use std::io::Read as _;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Arc;

use hosts::{HostId, Record};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::register::LeaseIds;

const NAME: &str = "leases.json";
const BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Saved {
    run: String,
    leases: LeaseIds,
}

impl Record for Saved {}

pub(super) struct LeaseFile {
    /// Locked.
    file: Arc<File>,
    /// See [`crate::register::AgentLink::run`].
    pub run: String,
    pub found: LeaseIds,
}

impl LeaseFile {
    /// `None`: the file cannot be used, so each process has leases of its own.
    pub(super) fn open(dir: &Path, host: Option<&HostId>) -> Option<LeaseFile> {
        (DirBuilder::new().recursive(true).mode(0o700).create(dir)).ok()?;
        let mut options = File::options();
        options.read(true).write(true).create(true).mode(0o600);
        let file = options.open(dir.join(NAME)).ok()?;
        file.try_lock().ok()?;

        let (boot, place) = (machine::host::boot_id()?, file.metadata().ok()?);
        let host = host.map(HostId::to_string).unwrap_or_default();
        let run = format!("{boot} {} {} {host}", place.dev(), place.ino());
        let mut bytes = Vec::new();
        (&file).take(BYTES_MAX).read_to_end(&mut bytes).ok()?;
        let saved = Saved::decode(&bytes).filter(|saved| saved.run == run);
        Some(LeaseFile {
            file: file.into(),
            found: saved.map(|saved| saved.leases).unwrap_or_default(),
            run,
        })
    }

    /// After a failed write, the next process only registers its instances again.
    pub(super) async fn keep(&self, leases: &watch::Sender<LeaseIds>) -> ! {
        let mut leases = leases.subscribe();
        loop {
            let saved = Saved {
                run: self.run.clone(),
                leases: leases.borrow_and_update().clone(),
            };
            let (file, bytes) = (self.file.clone(), saved.encode());
            let write = move || {
                file.write_all_at(&bytes, 0)?;
                file.set_len(bytes.len() as u64)
            };
            let _ = tokio::task::spawn_blocking(write).await;
            leases.changed().await.expect("the sender is borrowed");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_next_agent_of_the_same_host_and_file_finds_the_leases() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [own, copy] = [0, 1].map(|index| dirs[index].path());
        let first = LeaseFile::open(own, None).unwrap();
        assert!(LeaseFile::open(own, None).is_none());

        let version_1 = r#"{"format":1,"leases":{"10":7587773502566745057},"run":"RUN"}"#;
        for dir in [own, copy] {
            std::fs::write(dir.join(NAME), version_1.replace("RUN", &first.run)).unwrap();
        }
        drop(first);
        let found = |dir, host| LeaseFile::open(dir, host).unwrap().found;
        assert_eq!(found(own, None), [(10, 7_587_773_502_566_745_057)].into());
        assert!(found(copy, None).is_empty());
        assert!(found(own, HostId::parse("a/b").as_ref()).is_empty());
    }
}
