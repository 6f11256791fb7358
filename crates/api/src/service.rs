//! Handles requests on the client port: gRPC goes to `grpc`, everything else to `http`.

use std::rc::Rc;
use std::sync::Arc;

use ::http::Request;
use ::http::request::Parts;
use member::auth::passwords::Passwords;
use transport::{Answering, Caller, Handler, Incoming, Protocols};

use crate::grpc::serve;
use crate::http;
use crate::shard::Shard;

/// Handles all requests on the connections of one thread.
pub struct Service {
    shard: Rc<Shard>,
    passwords: Arc<Passwords>,
}

impl Service {
    pub fn new(shard: Shard, passwords: Arc<Passwords>) -> Rc<Self> {
        let shard = Rc::new(shard);
        Rc::new(Service { shard, passwords })
    }
}

impl Handler for Service {
    fn handle(self: Rc<Self>, head: Rc<Parts>, body: Incoming, caller: Rc<Caller>) -> Answering {
        match (caller.protocols, serve::is_grpc(&head)) {
            (Protocols::Both | Protocols::Grpc, true) => {
                let shard = self.shard.clone();
                Box::pin(serve::serve(shard, caller, head, body))
            }
            (Protocols::Grpc, false) => Box::pin(std::future::ready(http::only_grpc())),
            _ => Box::pin(async move {
                let request = Request::from_parts(Rc::unwrap_or_clone(head), body);
                http::answer(&self.shard, &self.passwords, request, &caller).await
            }),
        }
    }

    fn is_short_of_memory(&self) -> bool {
        self.shard.member.settings().memory.is_short()
    }
}
