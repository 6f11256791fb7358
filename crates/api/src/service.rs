//! Handles requests on the client port: gRPC goes to `grpc`, everything else to `http`.

use std::rc::Rc;
use std::sync::Arc;

use ::http::Request;
use ::http::request::Parts;
use member::Member;
use member::calls::{self, watching};
use transport::{Answering, Caller, Handler, Incoming, Protocols};

use crate::admission::{Budgets, Limits};
use crate::shard::Shard;
use crate::{grpc, http};

/// What the connection threads of a member share.
#[derive(Clone)]
pub struct Api {
    member: Arc<Member>,
    hubs: Arc<watching::Hubs>,
    budgets: Arc<Budgets>,
    threads: usize,
}

impl Api {
    pub fn new(member: Arc<Member>, hubs: Arc<watching::Hubs>, threads: usize) -> Api {
        Api {
            budgets: Budgets::new(&member),
            member,
            hubs,
            threads,
        }
    }

    /// The handler of one thread, and the task that must run beside its connections. The mailboxes
    /// are those with the thread's `number`.
    pub fn serve(
        &self,
        number: usize,
        answers: Arc<calls::Mailbox>,
        deliveries: Arc<watching::Mailbox>,
    ) -> (Rc<Service>, impl Future<Output = ()> + use<>) {
        let shard = self.shard(number);
        (
            Rc::new(Service(shard.clone())),
            shard.run(answers, deliveries),
        )
    }

    pub(crate) fn shard(&self, number: usize) -> Rc<Shard> {
        let limits = Limits::new(self.budgets.clone(), self.threads);
        Shard::new(self.member.clone(), number, self.hubs.clone(), limits)
    }
}

/// Handles all requests on the connections of one thread.
pub struct Service(Rc<Shard>);

impl Handler for Service {
    fn handle(self: Rc<Self>, head: Rc<Parts>, body: Incoming, caller: Rc<Caller>) -> Answering {
        let shard = self.0.clone();
        match (caller.protocols, grpc::is_grpc(&head)) {
            (Protocols::Both | Protocols::Grpc, true) => {
                Box::pin(grpc::serve(shard, caller, head, body))
            }
            (Protocols::Grpc, false) => Box::pin(std::future::ready(http::only_grpc())),
            _ => {
                let request = Request::from_parts(Rc::unwrap_or_clone(head), ());
                Box::pin(http::answer(shard, caller, request, body))
            }
        }
    }

    fn is_short_of_memory(&self) -> bool {
        self.0.member.settings().memory.is_short()
    }

    fn is_memory_tight(&self) -> bool {
        self.0.member.settings().memory.is_tight()
    }

    fn store_files(&self) -> usize {
        self.0.member.view.load().open_files()
    }
}
