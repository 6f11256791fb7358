//! The reports of the followers of v3 and v2 to a mirror.

use std::time::Duration;

use proto::mvccpb::{Event, KeyValue};

use crate::directory::{Lifetime, Unknown};
use crate::layout::Span;

/// Interval of the reads that confirm the keys and the permissions.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(5);

/// News of the keys of v3.
#[derive(Clone, Copy)]
pub enum Update<'a> {
    /// The user may read only these keys.
    Readable(&'a [Span]),
    /// Pages follow.
    Loading,
    /// All keys of a span.
    Page(&'a Span, &'a [KeyValue]),
    /// The pages are complete.
    Loaded {
        revision: i64,
    },
    /// A watch is open again. Changes before it may have been missed, unless it is resumed.
    Watching {
        is_resumed: bool,
    },
    Events(&'a [Event]),
    /// Nothing is missing of what a member with a quorum had this long ago.
    Confirmed {
        age: Duration,
    },
    /// A call has failed, for this reason. The keys stay as they are.
    Failed(&'a str),
    /// The user may read nothing, for this reason.
    Refused(&'a str),
    /// The keys may be wrong, so a load follows. They are served until then.
    Suspect,
    /// The keys must be discarded, for example because they are from a member with corrupt data.
    Untrusted,
}

/// News of the keys of v2.
#[derive(Clone, Copy)]
pub(crate) enum V2Update<'a> {
    /// All keys of a directory.
    Page(&'a Span, &'a [V2Key]),
    /// The first read of each directory has succeeded or failed.
    Loaded,
    Put(&'a V2Key),
    Deleted(&'a str),
    Expired(&'a str),
    /// A directory could not be read.
    Failed(&'a Span, &'a V2Failure),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum V2Failure {
    /// So there are no keys.
    #[error("the v2 API is not served")]
    NotServed,
    /// A port that has only gRPC ends the connection, so this says nothing about the keys.
    #[error("{0}")]
    Disconnected(String),
    /// The server is slow or unavailable.
    #[error("{0}")]
    Unavailable(String),
    #[error("the v2 API denies this user")]
    Denied,
    /// The response is too large or invalid.
    #[error("{0}")]
    Unusable(String),
}

impl V2Failure {
    /// The doubt about keys that have never been read.
    pub(crate) fn doubt(&self) -> Option<Unknown> {
        match self {
            V2Failure::NotServed | V2Failure::Disconnected(_) => None,
            V2Failure::Denied => Some(Unknown::Denied),
            V2Failure::Unavailable(_) | V2Failure::Unusable(_) => Some(Unknown::Unread),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct V2Key {
    pub key: String,
    pub value: String,
    pub lifetime: Lifetime,
}
