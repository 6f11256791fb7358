//! The keys that the files have, but that an import does not read. They must not count as missing.

use bytes::Bytes;
use prost::Message;

use crate::error::Result;
use crate::spool::Sorted;

#[derive(Message, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Omission {
    #[prost(bytes = "bytes", tag = 1)]
    pub(super) key: Bytes,
    /// Stands for all keys that begin with `key`.
    #[prost(bool, tag = 2)]
    pub(super) is_folder: bool,
}

pub(super) struct LeftOut {
    omissions: Sorted<Omission>,
    /// The last folder so far that is in no other one.
    folder: Option<Bytes>,
}

impl LeftOut {
    pub(super) fn new(omissions: Sorted<Omission>) -> LeftOut {
        LeftOut {
            omissions,
            folder: None,
        }
    }

    /// Ask for keys in ascending order, and only once for each.
    pub(super) fn contains(&mut self, key: &[u8]) -> Result<bool> {
        let mut is_named = false;
        while self.omissions.peek().is_some_and(|next| next.key <= *key)
            && let Some(omission) = self.omissions.pop()?
        {
            is_named |= omission.key == key;
            if omission.is_folder && !self.is_in_folder(&omission.key) {
                self.folder = Some(omission.key);
            }
        }
        Ok(is_named || self.is_in_folder(key))
    }

    fn is_in_folder(&self, key: &[u8]) -> bool {
        let folder = self.folder.as_ref();
        folder.is_some_and(|folder| key.starts_with(folder))
    }
}
