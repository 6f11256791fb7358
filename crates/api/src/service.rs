//! Handles requests on the client port: gRPC goes to `grpc`, everything else to `http`.

use std::rc::Rc;
use std::sync::Arc;

use ::http::Request;
use ::http::request::Parts;
use member::auth::passwords::Passwords;
use transport::small::{SmallAnswer, SmallRequest};
use transport::{Answering, Caller, Handler, Incoming, Protocols};

use crate::grpc::serve;
use crate::http;
use crate::session::Session;

/// Handles all requests on the connections of one thread.
pub struct Service {
    session: Rc<Session>,
    passwords: Arc<Passwords>,
}

impl Service {
    pub fn new(session: Session, passwords: Arc<Passwords>) -> Rc<Self> {
        let session = Rc::new(session);
        Rc::new(Service { session, passwords })
    }
}

impl Handler for Service {
    fn handle(self: Rc<Self>, head: Rc<Parts>, body: Incoming, caller: Rc<Caller>) -> Answering {
        match (caller.protocols, serve::is_grpc(&head)) {
            (Protocols::Both | Protocols::Grpc, true) => {
                let session = self.session.clone();
                Box::pin(serve::serve(session, caller, head, body))
            }
            (Protocols::Grpc, false) => Box::pin(std::future::ready(http::only_grpc())),
            _ => Box::pin(async move {
                let request = Request::from_parts(Rc::unwrap_or_clone(head), body);
                http::answer(&self.session, &self.passwords, request, &caller).await
            }),
        }
    }

    fn handle_small(
        self: &Rc<Self>,
        request: SmallRequest<'_>,
        caller: &Rc<Caller>,
    ) -> Option<SmallAnswer> {
        http::v2::small::answer(&self.session, caller, request)
    }

    fn is_short_of_memory(&self) -> bool {
        self.session.member.settings().memory.is_short()
    }
}
