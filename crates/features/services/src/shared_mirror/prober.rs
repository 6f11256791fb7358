//! Makes the calls and the probes that a mirror orders for its lost instances.
//!
//! The mirror bounds both queues, because it orders one call of each kind for an instance at a time.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use client::Error;
use client::cost::Server;
use futures_util::{StreamExt as _, stream};
use proto::methods::Method;
use proto::quoratepb::{Instance, StrandedRequest, StrandedResponse};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};
use transport::dial::connect_any;

use super::SharedMirror;
use crate::follow::{CALL_MAX, Source};
use crate::limits::ConnectionLimits;
use crate::mirror::{Finding, Input, Ticket};
use crate::names::{Address, is_remote};

/// Enough for one lost packet, which TCP repeats after a second.
const CONNECT_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Prober {
    questions: RefCell<VecDeque<(Ticket, Instance)>>,
    asked: Notify,
    probes: RefCell<VecDeque<(Ticket, Address)>>,
    ordered: Notify,
    rescheduled: Notify,
    /// The numbers of probes that have succeeded and failed.
    counts: Cell<[u64; 2]>,
}

impl Prober {
    pub(super) fn ask(&self, ticket: Ticket, question: Instance) {
        self.questions.borrow_mut().push_back((ticket, question));
        self.asked.notify_one();
    }

    pub(super) fn probe(&self, ticket: Ticket, address: Address) {
        self.probes.borrow_mut().push_back((ticket, address));
        self.ordered.notify_one();
    }

    pub(super) fn reschedule(&self) {
        self.rescheduled.notify_one();
    }

    pub(super) async fn run(&self, mirror: &SharedMirror, source: &Source) -> ! {
        tokio::select! {
            never = self.keep_time(mirror) => never,
            never = self.call(mirror, source) => never,
            () = self.connect(mirror) => unreachable!("the queue has no end"),
        }
    }

    async fn keep_time(&self, mirror: &SharedMirror) -> ! {
        loop {
            let due_ms = mirror.state().review_due_ms();
            let rescheduled = self.rescheduled.notified();
            match due_ms {
                Some(ms) => _ = timeout_at(mirror.clock.instant_of(ms + 1), rescheduled).await,
                None => rescheduled.await,
            }
            mirror.apply(Input::Due);
        }
    }

    async fn call(&self, mirror: &SharedMirror, source: &Source) -> ! {
        loop {
            let count = self.questions.borrow().len().min(hosts::STRANDED_MAX);
            if count == 0 {
                self.asked.notified().await;
                continue;
            }
            let (tickets, instances): (Vec<_>, _) =
                self.questions.borrow_mut().drain(..count).unzip();
            let answers = stranded(source, instances).await;
            for (at, ticket) in tickets.iter().enumerate() {
                let finding = match &answers {
                    Some(answers) if answers.get(at) == Some(&true) => Finding::Stranded,
                    Some(_) => Finding::Withdrawn,
                    None => Finding::Unanswered,
                };
                mirror.apply(Input::Found(ticket, finding));
            }
        }
    }

    async fn connect(&self, mirror: &SharedMirror) {
        let queue = stream::unfold((), async |()| {
            loop {
                if let Some(next) = self.probes.borrow_mut().pop_front() {
                    return Some((next, ()));
                }
                self.ordered.notified().await;
            }
        });
        let probe = async |(ticket, address): (Ticket, Address)| {
            let is_open = timeout(CONNECT_MAX, is_open(&address)).await == Ok(true);
            let mut counts = self.counts.get();
            counts[usize::from(!is_open)] += 1;
            self.counts.set(counts);
            let finding = if is_open {
                Finding::Reached
            } else {
                Finding::Unreached
            };
            mirror.apply(Input::Found(&ticket, finding));
        };
        let at_once = ConnectionLimits::of_process().probes;
        queue.for_each_concurrent(at_once, probe).await;
    }
}

impl SharedMirror {
    /// The numbers of probes that have succeeded and failed.
    pub(crate) fn probe_counts(&self) -> [u64; 2] {
        self.prober.counts.get()
    }
}

/// `None`: the call may succeed later. etcd and the gRPC proxy know of no stranded instance.
async fn stranded(source: &Source, instances: Vec<Instance>) -> Option<Vec<bool>> {
    if source.channel.confirmed_server().await? != Server::Quorate {
        return Some(Vec::new());
    }
    let (request, deadline) = (StrandedRequest { instances }, Instant::now() + CALL_MAX);
    match (source
        .channel
        .unary(Method::Stranded, &request, Some(deadline)))
    .await
    {
        Ok(StrandedResponse { is_stranded }) => Some(is_stranded),
        Err(Error::Status(why)) if why.code == proto::error::Code::Unimplemented => {
            Some(Vec::new())
        }
        Err(_) => None,
    }
}

/// Sends nothing. A host name counts with its first address.
async fn is_open(address: &Address) -> bool {
    let target = match address.host.ip().zip(address.port) {
        Some(target) => Some(SocketAddr::from(target)),
        None => {
            let found = transport::dns::addresses(&address.to_string()).await;
            found.ok().and_then(|found| found.first().copied())
        }
    };
    match target.filter(|target| is_remote(target.ip())) {
        Some(target) => connect_any(&[target]).await.is_ok(),
        None => false,
    }
}
