//! The client that requests a permit.

use std::rc::Rc;

use ca::agent::Identity;
use transport::Caller;
use transport::client_id::ClientId;

use crate::shard::Shard;

/// A request of any API, as admission sees it.
pub(crate) trait Client: Sized {
    fn shard(&self) -> &Rc<Shard>;

    fn caller(&self) -> &Rc<Caller>;

    /// The method or API, for the log.
    fn what(&self) -> &'static str;

    /// The client's identity in the fair queues. Needed only under contention.
    fn id(&self) -> ClientId {
        ClientId::of(self.caller(), None)
    }

    /// Size of the request, which stays in memory while it waits.
    fn request_bytes(&self) -> usize {
        0
    }

    /// Whether its write was applied already.
    fn has_written(&self) -> bool {
        false
    }

    /// Called when the request starts to wait for memory.
    fn note_wait(&self) {}
}

/// `None`: the connection has no agent's certificate.
#[inline]
pub(crate) fn agent_identity(caller: &Caller) -> Option<Identity<'_>> {
    let names = caller.remote.certificate.as_ref()?;
    Identity::of(&names.common_name, &names.serial).filter(|_| names.is_managed())
}

/// A client without a user.
#[derive(Clone)]
pub(crate) struct Anonymous {
    pub shard: Rc<Shard>,
    pub caller: Rc<Caller>,
    pub what: &'static str,
}

impl Anonymous {
    /// For a response that outlives its request.
    pub(crate) fn of(client: &impl Client) -> Anonymous {
        Anonymous {
            shard: client.shard().clone(),
            caller: client.caller().clone(),
            what: client.what(),
        }
    }
}

impl Client for Anonymous {
    fn shard(&self) -> &Rc<Shard> {
        &self.shard
    }

    fn caller(&self) -> &Rc<Caller> {
        &self.caller
    }

    fn what(&self) -> &'static str {
        self.what
    }
}
