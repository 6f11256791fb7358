//! The inputs and effects of a [`Mirror`](super::Mirror).

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use proto::quoratepb::Instance as Question;

use crate::directory::{Gap, Key, Lifetime, OwnCheck};
use crate::names::Address;
use crate::update::{Update, V2Update};

pub(crate) enum Input<'a> {
    V3(Update<'a>),
    V2(V2Update<'a>),
    /// The cache of an earlier process. It precedes all updates.
    Restored(Saved),
    /// The current results of this host's checks, by key.
    OwnChecks(BTreeMap<Bytes, OwnCheck>),
    /// The keys that an earlier process has withdrawn. It follows [`Input::Restored`].
    Withdrawn(Vec<(Key, Address)>),
    /// The memory that the directory may use, in bytes.
    Budget(usize),
    /// The result of an [`Effect::Ask`] or an [`Effect::Probe`]. Each must get one.
    Found(&'a Ticket, Finding),
    /// The time of [`Mirror::review_due_ms`](super::Mirror::review_due_ms) has come.
    Due,
    /// Time has passed. `unreachable` is the reason why no member can be reached, if that is so.
    /// `lockout` is the evidence that the access has ended for good, if there is any.
    Tick {
        unreachable: Option<&'a str>,
        lockout: Option<&'a str>,
    },
}

/// Names a lost instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ticket {
    pub(super) service: Rc<str>,
    pub(super) number: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    /// Only the expiry of its host's lease has withdrawn it.
    Stranded,
    /// It is not stranded, or the cluster does not reveal that.
    Withdrawn,
    Unanswered,
    /// Its port accepts a connection.
    Reached,
    Unreached,
}

/// The content of a cache.
#[derive(Debug)]
pub(crate) struct Saved {
    pub keys: Vec<(Key, SavedKey)>,
    /// The invalid keys, each with the reason.
    pub ignored: Vec<(Key, String)>,
    /// `None`: the cache does not say which keys it lacks.
    pub lacks: Option<Lacks>,
    pub revision: i64,
    /// The Unix time at which a member with a quorum last confirmed the keys.
    pub confirmed_ms: u64,
}

/// The keys that a cache is known to lack.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Lacks {
    pub gaps: Vec<Gap>,
    pub evicted: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SavedKey {
    pub value: Bytes,
    pub lifetime: Lifetime,
    /// The Unix time at which its grace period ends, if the cluster no longer has it.
    pub grace_end_ms: Option<u64>,
}

impl SavedKey {
    pub(crate) fn confirmed(value: Bytes, lifetime: Lifetime) -> SavedKey {
        SavedKey {
            value,
            lifetime,
            grace_end_ms: None,
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Wake the tasks that wait for a change.
    Changed,
    /// End the requests of v2, and read its keys again if [`Mirror::follows_v2`](super::Mirror).
    RestartV2,
    /// Otherwise a restart would serve the discarded keys again.
    DeleteCache,
    /// Report whether the cluster lets the user read no service.
    Refused(bool),
    /// Ask a member whether a lost instance is stranded.
    Ask(Ticket, Question),
    /// Open a connection, and close it.
    Probe(Ticket, Address),
    /// [`Mirror::review_due_ms`](super::Mirror::review_due_ms) is earlier than before.
    Rescheduled,
    Log(Notice),
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Notice {
    /// A key is not served.
    Skipped { key: Vec<u8>, reason: String },
    /// The user may not read all keys with these prefixes.
    Unreadable(Vec<String>),
    /// `error` is `None` if the cluster is merely silent.
    Trouble {
        trouble: Trouble,
        error: Option<String>,
    },
    /// The trouble has ended.
    InSync,
}

/// A reason why clients do not get the current instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trouble {
    Refused,
    LockedOut,
    NotLoaded,
    /// The first load has failed, or has taken too long.
    Unknown,
    Stale,
}

impl Trouble {
    pub(crate) fn text(self) -> &'static str {
        match self {
            Trouble::Refused => "this user cannot read any services, so none are served",
            Trouble::LockedOut => "this host's access has ended, so no services are served",
            Trouble::NotLoaded => "the services are not loaded yet",
            Trouble::Unknown => "cannot read services, and there is no cached data to serve",
            Trouble::Stale => "services are out of sync with the cluster; serving cached data",
        }
    }

    pub(crate) fn remedy(self) -> &'static str {
        match self {
            Trouble::Refused => {
                "check its password and permissions: set --services-user for a member, or --user \
                 for an agent, or create another token for the group of a host that has joined"
            }
            Trouble::LockedOut => "lookups resume when it has access again",
            Trouble::NotLoaded | Trouble::Unknown | Trouble::Stale => {
                "check the network, and run `quorate status` on a member"
            }
        }
    }
}
