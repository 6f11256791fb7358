//! What a restore or recovery knows about the old cluster. It is stored in `member/ancestry`.

use std::path::Path;

use serde::{Deserialize, Serialize};
use storage::datadir::marker_files::MarkerFile;
use storage::disk::Disk;

use super::{ITEMS_MAX, Lineage};

const URL_BYTES_MAX: usize = 300;

/// The origin of a cluster's data. Members that join later get it with the [`Lineage`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ancestry {
    /// The clusters that recoveries have replaced, newest first.
    pub replaced: Vec<Fork>,
    /// Peer URLs of the replaced clusters. Those clusters, or a rival, may reappear there.
    pub former_urls: Vec<String>,
    /// The member IDs in the snapshot or backup that this cluster was restored from.
    pub source_members: Vec<u64>,
    /// The lineage IDs of the replaced clusters, where they had one.
    #[serde(rename = "replaced_histories", skip_serializing_if = "Vec::is_empty")]
    pub replaced_lineages: Vec<u64>,
    /// The revision of the old data, before any bump.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_revision: Option<i64>,
}

/// The point at which a recovery left a cluster's lineage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fork {
    pub cluster_id: u64,
    /// The last revision that both clusters have.
    pub revision: i64,
}

impl Ancestry {
    /// The ancestry of a cluster that replaces the one with this ancestry and these peer URLs.
    #[must_use]
    pub fn after_recovery(mut self, fork: Fork, peer_urls: Vec<String>) -> Ancestry {
        self.replaced.insert(0, fork);
        self.former_urls.retain(|url| !peer_urls.contains(url));
        self.former_urls.splice(..0, peer_urls);
        self.bounded()
    }

    /// The ancestry of a cluster that is restored from data with these members.
    pub fn after_restore(source_members: Vec<u64>) -> Ancestry {
        Ancestry {
            source_members,
            ..Ancestry::default()
        }
        .bounded()
    }

    pub fn fork_from(&self, cluster_id: u64) -> Option<Fork> {
        self.replaced
            .iter()
            .copied()
            .find(|fork| fork.cluster_id == cluster_id)
    }

    pub fn is_empty(&self) -> bool {
        *self == Ancestry::default()
    }

    /// One line of ASCII: the version, and JSON.
    pub fn encode(&self) -> String {
        super::encode(self)
    }

    pub fn decode(text: &str) -> Option<Ancestry> {
        super::decode(text).map(Ancestry::bounded)
    }

    /// An unreadable file counts as empty.
    pub fn read(disk: &dyn Disk, member_dir: &Path) -> Ancestry {
        let text = MarkerFile::Ancestry.read(disk, member_dir).ok().flatten();
        text.and_then(|text| Ancestry::decode(&text))
            .unwrap_or_default()
    }

    /// This ancestry or, if it is empty because the member joined later, that of `lineage`.
    #[must_use]
    pub fn or_of(self, lineage: Option<&Lineage>) -> Ancestry {
        match lineage {
            Some(lineage) if self.is_empty() => lineage.ancestry.clone(),
            _ => self,
        }
    }

    pub(super) fn bounded(mut self) -> Ancestry {
        self.former_urls.retain(|url| {
            url.len() <= URL_BYTES_MAX && url.bytes().all(|byte| byte.is_ascii_graphic())
        });
        self.former_urls.truncate(ITEMS_MAX);
        self.replaced.truncate(ITEMS_MAX);
        self.replaced_lineages.truncate(ITEMS_MAX);
        self.source_members.truncate(ITEMS_MAX);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_of_an_ancestry_is_read() {
        let text = r#"1 {"former_urls":["http://a:1"],"replaced":[{"cluster_id":7,"revision":5}],"source_members":[3]}"#;
        let expected = Ancestry::after_restore(vec![3]).after_recovery(
            Fork {
                cluster_id: 7,
                revision: 5,
            },
            vec!["http://a:1".into()],
        );
        assert_eq!(Ancestry::decode(text), Some(expected.clone()));
        assert_eq!(Ancestry::decode(&expected.encode()), Some(expected));
        assert_eq!(Ancestry::decode("2 {}"), None);
    }
}
