//! Decides from their contents whether files are an earlier export of a prefix.
//!
//! Exports of version 1 have no label, and a JSON file loses its label in Git or in a copy.

use std::path::Path;

use proto::mvccpb::KeyValue;

use super::{Earlier, Sink as _, have_same_content};
use crate::error::{Error, Result};
use crate::files::document::{self, Format};
use crate::files::source::Kind;
use crate::files::{Placement, Source, Tally, directory};

pub(super) struct Resemblance<'a> {
    path: &'a Path,
    prefix: &'a [u8],
    scratch: &'a Path,
    is_labeled: bool,
    /// `None` for a directory.
    document: Option<(Format, Source)>,
    /// The number of keys that the files have too.
    shared: u64,
    /// Keys that have never changed, and yet have another value in the files.
    contradicted: Tally,
}

impl<'a> Resemblance<'a> {
    /// `None` if the contents do not matter.
    pub(super) fn of(
        path: &'a Path,
        format: Option<Format>,
        earlier: Earlier,
        prefix: &'a [u8],
        scratch: &'a Path,
    ) -> Result<Option<Self>> {
        // The label of a JSON file is an attribute, which outlasts `cat other >file`.
        let is_labeled = earlier == Earlier::Labeled;
        if earlier == Earlier::Nothing || is_labeled && format != Some(Format::Json) {
            return Ok(None);
        }

        let mut resemblance = Resemblance {
            path,
            prefix,
            scratch,
            is_labeled,
            document: None,
            shared: 0,
            contradicted: Tally::default(),
        };
        if let Some(format) = format {
            resemblance.document = Some((format, resemblance.read_document()?));
        }
        Ok(Some(resemblance))
    }

    /// Receives the exported keys in ascending order.
    pub(super) fn observe(&mut self, name: &[u8], stored: &KeyValue) -> Result<()> {
        let old = match &mut self.document {
            None => directory::value_of(self.path, name)?.map(Into::into),
            Some((_, source)) => {
                while source.next_key().is_some_and(|key| *key < stored.key) {
                    source.pop_value()?;
                }
                let is_shared = source.next_key() == Some(&stored.key);
                if is_shared { source.pop_value()? } else { None }
            }
        };

        if let Some(old) = old {
            self.shared += 1;
            if stored.version == 1 && old != stored.value {
                self.contradicted.add(&stored.key);
            }
        }
        Ok(())
    }

    /// Fails unless the files may be replaced.
    pub(super) fn conclude(self) -> Result<()> {
        if let Some(keys) = self.contradicted.summary().filter(|_| !self.is_labeled) {
            let problem = format!(
                "it was edited or is not an export of this prefix, because it has a value that \
                 this key never had: {keys}"
            );
            return Err(Error::not_replaced(self.path, &problem));
        }

        let is_export = match &self.document {
            // The other files of a directory stay.
            None => self.shared > 0,
            Some((format, _)) if self.is_labeled => self.shared > 0 || self.is_unedited(*format)?,
            Some((_, old)) if self.shared == old.count => !old.outline.has_comments,
            Some((format, old)) => self.shared * 2 >= old.count && self.is_unedited(*format)?,
        };
        if is_export {
            Ok(())
        } else {
            Err(self.refusal())
        }
    }

    fn read_document(&self) -> Result<Source> {
        let placement = Placement {
            prefix: self.prefix,
            strip: None,
        };
        match Source::read(self.path, placement, self.scratch, &mut |_| {}) {
            Ok(source) if source.kind != Kind::Dump => Ok(source),
            Ok(_) | Err(Error::Invalid { .. }) => Err(self.refusal()),
            Err(why) => Err(why),
        }
    }

    /// Whether the document is, byte for byte, what an export of its entries would be.
    fn is_unedited(&self, format: Format) -> Result<bool> {
        let mut source = self.read_document()?;
        let copy = self.scratch.join("earlier");
        let mut writer = document::Writer::create(&copy, format, None)?;
        while let Some(key) = source.next_key().cloned() {
            let value = source.pop_value()?.unwrap_or_default();
            writer.add(&key[self.prefix.len()..], &value)?;
        }
        writer.finish()?;
        have_same_content(self.path, &copy)
    }

    fn refusal(&self) -> Error {
        Error::not_replaced(self.path, "it does not look like an export of this prefix")
    }
}
