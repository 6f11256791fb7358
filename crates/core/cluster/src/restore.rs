//! The policies for making a new cluster from old data. `migrate::create_member` writes the result.

use state::membership::{self, Member};

use crate::identity::{Ancestry, Fork, RECOVERED, UNKNOWN_FORK};

/// The default bump is a multiple of this, so that members agree on it even if they are restored
/// while the old cluster still writes.
pub const BUMP_STEP: u64 = 1_000_000_000;
/// Leaves room for more restores, and for all writes.
pub const BUMP_MAX: u64 = 1 << 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `--force-new-cluster`, which changes the member in place.
    Force,
    /// `etcdutl snapshot restore`.
    Snapshot,
    /// `quorate backup restore`.
    Backup,
    /// `--auto-restore`.
    Automatic,
    /// `quorate recover`.
    Recover,
    /// `quorate init --use-existing-data` on a restored snapshot.
    Init,
}

/// The source of the new cluster's ID.
enum Id {
    Kept,
    /// etcd's hash of the member IDs.
    Members,
    /// From the timeline and the members.
    Timeline,
    /// Also from the point and the bump, so that members with different data reject each other.
    Point,
    /// From the timeline, and not used before. A recovery in place also ends the old cluster's
    /// uploads with it.
    Successor,
    Random,
}

/// The default revision bump, which `--bump-revision` overrides.
enum Bump {
    None,
    PastBackups,
}

/// The treatment of the old cluster's witness record. The new cluster never has a witness.
enum Witness {
    Untouched,
    RetiredInPlace,
}

/// The derivation of the new cluster's ancestry from the old one's.
enum Descent {
    Kept,
    Copy,
    Successor,
}

struct Policy {
    id: Id,
    bump: Bump,
    witness: Witness,
    descent: Descent,
}

/// The old data, and what is known of its cluster.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    pub revision: i64,
    /// The last log index in a backup.
    pub index: u64,
    pub member_ids: Vec<u64>,
    /// The [`crate::identity::id_prefix`] of the timeline that the new cluster continues.
    pub id_prefix: u32,
    /// The highest revision in the backups, which clients may have seen.
    pub revision_max: i64,
    /// The cluster IDs in the backups.
    pub used_ids: Vec<u64>,
    /// The old cluster's ID. There are two if the data is not from the local member's cluster.
    pub cluster_ids: Vec<u64>,
    /// Their lineage IDs, where known.
    pub lineage_ids: Vec<u64>,
    pub ancestry: Ancestry,
    pub peer_urls: Vec<String>,
    /// Whether the new member takes the place of an old one. If not, this may be a drill.
    pub is_in_place: bool,
    /// The other members were rolled back, and may have other writes at the data's revisions.
    pub has_diverged: bool,
}

/// The operator's choices.
#[derive(Clone, Debug)]
pub struct Request {
    pub kind: Kind,
    /// By ascending ID.
    pub members: Vec<Member>,
    pub member_id: u64,
    /// `--bump-revision`.
    pub bump: Option<u64>,
    /// Random, for [`Kind::Recover`] and [`Kind::Init`].
    pub nonce: u64,
}

/// The values that the policy has chosen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewCluster {
    pub id: u64,
    /// Added to the revision. Unless it is 0, all earlier revisions are compacted.
    pub bump: u64,
    pub ancestry: Ancestry,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("this timeline was recovered too often; use `quorate backup restore`")]
pub struct NoUnusedId;

impl Kind {
    #[rustfmt::skip]
    fn policy(self) -> Policy {
        let (id, bump, witness, descent) = match self {
            Kind::Force     => (Id::Kept,      Bump::None,        Witness::RetiredInPlace, Descent::Kept),
            Kind::Snapshot  => (Id::Members,   Bump::None,        Witness::Untouched,      Descent::Copy),
            Kind::Backup    => (Id::Point,     Bump::PastBackups, Witness::Untouched,      Descent::Copy),
            Kind::Automatic => (Id::Timeline,  Bump::PastBackups, Witness::Untouched,      Descent::Copy),
            Kind::Recover   => (Id::Successor, Bump::PastBackups, Witness::RetiredInPlace, Descent::Successor),
            Kind::Init      => (Id::Random,    Bump::None,        Witness::Untouched,      Descent::Kept),
        };
        Policy { id, bump, witness, descent }
    }

    /// See [`Origin::is_in_place`].
    pub fn retires_witness(self, is_in_place: bool) -> bool {
        is_in_place && matches!(self.policy().witness, Witness::RetiredInPlace)
    }
}

impl Request {
    pub fn plan(&self, origin: &Origin) -> Result<NewCluster, NoUnusedId> {
        let bump = self.bump(origin);
        Ok(NewCluster {
            id: self.cluster_id(origin, bump)?,
            bump,
            ancestry: self.ancestry(origin),
        })
    }

    pub fn bump(&self, origin: &Origin) -> u64 {
        let policy = self.kind.policy();
        let ahead = origin.revision_max.saturating_sub(origin.revision).max(0) as u64;
        let default = match policy.bump {
            Bump::None => 0,
            Bump::PastBackups => (ahead + BUMP_STEP / 2).div_ceil(BUMP_STEP) * BUMP_STEP,
        };

        // A sole member at revision 1 counts as wiped, and stops when a former member contacts it.
        let looks_wiped = matches!(policy.descent, Descent::Successor) && origin.revision <= 1;
        self.bump.unwrap_or(default).max(looks_wiped.into())
    }

    pub fn cluster_id(&self, origin: &Origin, bump: u64) -> Result<u64, NoUnusedId> {
        let ids: Vec<_> = self.members.iter().map(|member| member.id).collect();
        let prefix = origin.id_prefix;
        let id = match self.kind.policy().id {
            Id::Kept => origin.cluster_ids.first().copied(),
            Id::Members => Some(membership::cluster_id(&ids)),
            Id::Timeline => Some(restored_id(prefix, &ids)),
            Id::Point => Some(restored_id(
                prefix,
                &[ids, vec![origin.index, bump]].concat(),
            )),
            Id::Successor => (0..=u8::MAX)
                .map(|step| self.nonce.wrapping_add(step.into()))
                .map(|nonce| {
                    if origin.is_in_place {
                        successor_id(prefix, nonce as u8)
                    } else {
                        restored_id(prefix, &[nonce])
                    }
                })
                .find(|id| {
                    !origin.used_ids.contains(id)
                        && !origin.cluster_ids.contains(id)
                        && origin.ancestry.fork_from(*id).is_none()
                }),
            Id::Random => Some(self.nonce),
        };
        id.ok_or(NoUnusedId)
    }

    fn ancestry(&self, origin: &Origin) -> Ancestry {
        let shared_revision = if origin.has_diverged {
            UNKNOWN_FORK
        } else {
            origin.revision
        };

        let mut ancestry = origin.ancestry.clone();
        match self.kind.policy().descent {
            Descent::Kept => return ancestry,
            Descent::Copy => ancestry = Ancestry::after_restore(origin.member_ids.clone()),
            Descent::Successor => {
                ancestry
                    .replaced_lineages
                    .splice(..0, origin.lineage_ids.clone());
                ancestry.replaced_lineages.dedup();
                ancestry
                    .replaced
                    .retain(|fork| !origin.cluster_ids.contains(&fork.cluster_id));

                // The restored revision may precede an earlier recovery.
                for fork in &mut ancestry.replaced {
                    fork.revision = fork.revision.min(origin.revision);
                }

                for &cluster_id in origin.cluster_ids.iter().rev() {
                    ancestry = ancestry.after_recovery(
                        Fork {
                            cluster_id,
                            revision: shared_revision,
                        },
                        origin.peer_urls.clone(),
                    );
                }
            }
        }

        ancestry.source_revision = Some(shared_revision);
        ancestry
    }
}

/// The ID of a cluster that may upload beside the timeline with this prefix.
pub fn restored_id(prefix: u32, values: &[u64]) -> u64 {
    let bytes: Vec<u8> = values.iter().flat_map(|n| n.to_be_bytes()).collect();
    u64::from(prefix) << 32 | u64::from(crc32c::crc32c(&bytes))
}

/// The ID of a cluster whose first upload ends the timeline with this prefix.
pub fn successor_id(prefix: u32, nonce: u8) -> u64 {
    u64::from(prefix) << 32 | RECOVERED << 8 | u64::from(nonce)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::{Process, Relation, id_prefix, is_recovered, relate};

    fn request(kind: Kind) -> Request {
        let id = 0x8e9e_05c5_2164_694d;
        Request {
            kind,
            members: vec![Member {
                id,
                ..Member::default()
            }],
            member_id: id,
            bump: None,
            nonce: 99,
        }
    }

    fn origin(is_in_place: bool) -> Origin {
        Origin {
            revision: 5,
            member_ids: vec![1],
            id_prefix: id_prefix(1, 7),
            cluster_ids: vec![7],
            is_in_place,
            ..Origin::default()
        }
    }

    #[test]
    fn only_a_replacement_in_place_takes_the_witness_or_the_backups() {
        // Without a lineage ID, only a recovery is known to be newer.
        let old = Process {
            cluster_id: 7,
            member_ids: vec![1],
            ..Process::default()
        };
        for (kind, is_in_place, expected) in [
            (Kind::Force, true, (Relation::Same, 0, true, false)),
            (Kind::Force, false, (Relation::Same, 0, false, false)),
            (Kind::Snapshot, true, (Relation::Rival, 0, false, false)),
            (
                Kind::Backup,
                true,
                (Relation::Rival, BUMP_STEP, false, false),
            ),
            (
                Kind::Automatic,
                true,
                (Relation::Rival, BUMP_STEP, false, false),
            ),
            (
                Kind::Recover,
                true,
                (Relation::Successor, BUMP_STEP, true, true),
            ),
            (
                Kind::Recover,
                false,
                (Relation::Successor, BUMP_STEP, false, false),
            ),
            (Kind::Init, true, (Relation::Unrelated, 0, false, false)),
        ] {
            let NewCluster { id, bump, ancestry } =
                request(kind).plan(&origin(is_in_place)).unwrap();
            let new = Process {
                cluster_id: id,
                ancestry,
                ..Process::default()
            };
            let found = (
                relate(&old, &new),
                bump,
                kind.retires_witness(is_in_place),
                is_recovered(id),
            );
            assert_eq!(found, expected, "{kind:?}");
        }
    }

    #[test]
    fn a_snapshot_gets_the_id_that_etcd_gives_it() {
        assert_eq!(
            request(Kind::Snapshot).cluster_id(&origin(true), 0),
            Ok(0xcdf8_1819_4e3a_8c32)
        );
    }

    #[test]
    fn a_repeated_recovery_passes_every_earlier_id_and_revision() {
        let (request, mut origin) = (request(Kind::Recover), origin(true));
        let first = request.plan(&origin).unwrap();
        origin.cluster_ids = vec![first.id];
        origin.ancestry = first.ancestry;
        (origin.revision, origin.revision_max) = (3, 5 + BUMP_STEP as i64);
        let second = request.plan(&origin).unwrap();
        assert_ne!(second.id, first.id);
        assert_eq!(second.bump, 2 * BUMP_STEP);
        assert_eq!(
            second.ancestry.replaced,
            [first.id, 7].map(|cluster_id| Fork {
                cluster_id,
                revision: 3
            })
        );
        origin.used_ids = (0..=u8::MAX)
            .map(|nonce| successor_id(origin.id_prefix, nonce))
            .collect();
        assert_eq!(request.plan(&origin), Err(NoUnusedId));
    }
}
