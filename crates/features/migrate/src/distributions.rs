//! Recognizes the etcd of Kubernetes distributions that manage its files themselves.
//!
//! RKE2 can open the data with its built-in etcd at startup. k0s recognizes a member by
//! `member/snap/db`, and would join again without it.

use std::collections::BTreeSet;

use prost::Message as _;
use storage::datadir::Layout;
use storage::disk::Disk;
use storage::fault::Fault;

use crate::refusal;

/// Each distribution, with the prefix of keys that only it writes.
pub const DISTRIBUTIONS: [(&str, &str); 2] = [
    ("k3s or RKE2", "/registry/k3s.cattle.io/"),
    ("k0s", "/registry/leases/kube-node-lease/k0s-ctrl-"),
];

/// A file with which the operator declares that no distribution manages the data directory. An
/// external etcd has the same keys as a built-in one.
const EXTERNAL: &str = "external-etcd";
/// The length of a revision in the bucket `key`. That of a deletion has one more byte.
const REVISION_BYTES: usize = 17;

/// A `KeyValue` whose other fields are skipped instead of copied.
#[derive(prost::Message)]
struct KeyOnly {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

/// The existing keys of distributions, among the rows of a backend file.
#[derive(Debug, Default)]
pub(crate) struct Detector(BTreeSet<(usize, Vec<u8>)>);

impl Detector {
    /// Takes the rows in their order, which is that of the revisions.
    pub(crate) fn row(&mut self, bucket: &[u8], revision: &[u8], value: &[u8]) {
        if bucket != b"key" {
            return;
        }
        let Ok(KeyOnly { key }) = KeyOnly::decode(value) else {
            return;
        };

        let mut prefixes = DISTRIBUTIONS.iter();
        if let Some(index) = prefixes.position(|(_, prefix)| key.starts_with(prefix.as_bytes())) {
            if revision.len() > REVISION_BYTES {
                self.0.remove(&(index, key));
            } else {
                self.0.insert((index, key));
            }
        }
    }

    pub(crate) fn found(&self) -> Option<Distribution> {
        self.0.first().map(|(index, _)| Distribution(*index))
    }
}

/// A distribution whose keys are in etcd's data.
#[derive(Clone, Copy, Debug)]
pub struct Distribution(usize);

impl Distribution {
    /// # Errors
    /// The operator has not declared that the distribution uses this etcd as an external datastore.
    pub fn refuse_built_in(self, disk: &dyn Disk, layout: &Layout) -> Result<(), Fault> {
        let dir = layout.data_dir();
        let names = disk.list(dir).unwrap_or_default();
        if names.iter().any(|name| name == EXTERNAL) {
            return Ok(());
        }

        let (name, prefix) = DISTRIBUTIONS[self.0];
        Err(refusal(format!(
            "the keys under {prefix} belong to {name}, whose built-in etcd must not be migrated: \
             the node could fail or join again at its next restart. Start etcd again. Only if you \
             run this etcd yourself, as an external datastore, create the file {} and retry",
            dir.join(EXTERNAL).display()
        )))
    }
}
