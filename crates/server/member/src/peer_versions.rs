//! Tracks which server version each peer runs, to decide whether v2 keys may be written.
//!
//! A peer reports its version when it connects. Versions are also stored on disk: an etcd 3.6
//! member may be down while this member starts, and a v2 entry would stop it permanently when it
//! returns.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Mutex;

use arc_swap::ArcSwap;
use state::membership::id_to_hex;
use state::version::Version;
use storage::datadir::marker_files::MarkerFile;
use storage::disk::OsDisk;

/// Advice for a peer that runs etcd before 3.4.
pub(crate) const OLD_ETCD: &str = "etcd 3.2 and 3.3 apply some entries differently, so Quorate \
    cannot run in a cluster with them; stop that member, and start Quorate on its data directory";

/// A peer's server and release, classified by its support for v2 entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerVersion {
    Quorate,
    /// etcd up to 3.5.
    EtcdWithV2,
    EtcdWithoutV2,
}

impl PeerVersion {
    const ALL: [PeerVersion; 3] = [Self::Quorate, Self::EtcdWithV2, Self::EtcdWithoutV2];

    /// The name in the marker file.
    fn name(self) -> &'static str {
        match self {
            PeerVersion::Quorate => "quorate-2",
            PeerVersion::EtcdWithV2 => "etcd-with-v2",
            PeerVersion::EtcdWithoutV2 => "etcd-without-v2",
        }
    }
}

/// The last known version of each peer, by member ID.
pub(crate) struct PeerVersions {
    /// This member's etcd release, if it was migrated before the cluster had a version.
    pub migrated_from: Option<Version>,
    member_dir: PathBuf,
    known: ArcSwap<BTreeMap<u64, PeerVersion>>,
    /// The text on disk. Locked while it is replaced.
    saved: Mutex<String>,
}

impl PeerVersions {
    /// Reads the stored versions: one line for each member, with its id and program. A peer
    /// with an unknown program counts as one that has never connected.
    pub(crate) fn load(member_dir: PathBuf) -> PeerVersions {
        let saved = MarkerFile::Peers
            .read(&OsDisk, &member_dir)
            .map(Option::unwrap_or_default)
            .unwrap_or_else(|why| {
                tracing::warn!(error = %why, "cannot read the recorded peer implementations");
                String::new()
            });

        let known = saved.lines().filter_map(|line| {
            let (id, name) = line.split_once(' ')?;
            let program = PeerVersion::ALL
                .into_iter()
                .find(|one| one.name() == name)?;
            Some((u64::from_str_radix(id, 16).ok()?, program))
        });

        PeerVersions {
            migrated_from: state::version::recorded_etcd_release(&OsDisk, &member_dir),
            member_dir,
            known: ArcSwap::from_pointee(known.collect()),
            saved: Mutex::new(saved),
        }
    }

    /// Records the program of a peer, and forgets members that are no longer peers. Returns whether
    /// [`PeerVersions::save`] is due.
    pub(crate) fn note(
        &self,
        id: u64,
        program: PeerVersion,
        is_peer: impl Fn(u64) -> bool,
    ) -> bool {
        let before = self.known.rcu(|known| {
            let mut known = BTreeMap::clone(known);
            known.retain(|id, _| is_peer(*id));
            known.insert(id, program);
            known
        });
        before.get(&id) != Some(&program)
    }

    /// Writes the versions to disk if they have changed. Blocks.
    pub(crate) fn save(&self) {
        let mut saved = self.saved.lock().expect("no thread panics while it saves");
        let line = |(id, program): (&u64, &PeerVersion)| format!("{id:x} {}\n", program.name());
        let text: String = self.known.load().iter().map(line).collect();
        if text == *saved {
            return;
        }

        match MarkerFile::Peers.write(&OsDisk, &self.member_dir, &text) {
            Ok(()) => *saved = text,
            Err(why) => {
                tracing::warn!(error = %why, "cannot record the peer implementations");
            }
        }
    }

    /// Whether this peer runs Quorate. `None`: it has never connected.
    pub(crate) fn is_quorate(&self, id: u64) -> Option<bool> {
        let program = *self.known.load().get(&id)?;
        Some(program == PeerVersion::Quorate)
    }

    /// Whether this peer is known to run etcd up to 3.5.
    pub(crate) fn is_etcd_with_v2(&self, id: u64) -> bool {
        self.known.load().get(&id) == Some(&PeerVersion::EtcdWithV2)
    }

    /// Whether this peer applies entries that renumber the v2 store. One that has never connected is
    /// assumed to.
    pub(crate) fn renumbers(&self, id: u64) -> bool {
        matches!(
            self.known.load().get(&id),
            None | Some(PeerVersion::Quorate)
        )
    }

    /// The reason why this peer forbids writes of v2 keys, in a cluster of this minor version.
    pub(crate) fn objection(&self, id: u64, cluster: Option<Version>) -> Option<String> {
        let runs = match self.known.load().get(&id) {
            Some(PeerVersion::Quorate) => return None,
            Some(PeerVersion::EtcdWithoutV2) => "runs etcd 3.6 or newer",
            _ if cluster == Some(Version::new(3, 6, 0)) => {
                "has not connected yet and may run etcd 3.6"
            }
            _ => return None,
        };
        let id = id_to_hex(id);
        Some(format!("member {id} {runs}, which does not store v2 keys"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_known_after_a_restart_until_their_members_leave_or_change() {
        let folder = tempfile::tempdir().expect("a folder");
        let first = PeerVersions::load(folder.path().into());
        for (id, program) in (1..).zip(PeerVersion::ALL) {
            assert!(first.note(id, program, |_| true));
            assert!(!first.note(id, program, |_| true));
        }
        first.save();
        let next = PeerVersions::load(folder.path().into());
        let objects = |minor| {
            [1, 2, 3, 5].map(|id| {
                next.objection(id, Some(Version::new(3, minor, 0)))
                    .is_some()
            })
        };
        let renumbers = [1, 2, 3, 5].map(|id| next.renumbers(id));
        assert_eq!(renumbers, [true, false, false, true]);
        assert_eq!(objects(5), [false, false, true, false]);
        assert_eq!(objects(6), [false, true, true, true]);
        assert!(next.note(2, PeerVersion::EtcdWithoutV2, |id| id != 3));
        assert_eq!(objects(5), [false, true, false, false]);
    }
}
