//! Keeps the catalog's connections available for lookups: at the limit, the oldest idle one is
//! closed, and so is each one whose blocking query was refused.

use std::rc::Rc;

use http::request::Parts;
use http::{HeaderValue, StatusCode, Version, header};
use transport::{Caller, Handler, Incoming, ResponseFuture};

use crate::catalog::Catalog;

pub(super) struct Connections(pub Rc<Catalog>);

impl Handler for Connections {
    fn handle(
        self: Rc<Self>,
        head: Rc<Parts>,
        body: Incoming,
        caller: Rc<Caller>,
    ) -> ResponseFuture {
        let busy = caller.busy();
        let is_http1 = head.version < Version::HTTP_2;
        let response = self.0.clone().handle(head, body, caller);
        Box::pin(async move {
            let mut response = response.await;
            drop(busy);
            if is_http1 && response.status() == StatusCode::TOO_MANY_REQUESTS {
                let close = HeaderValue::from_static("close");
                response.headers_mut().insert(header::CONNECTION, close);
            }
            response
        })
    }

    fn is_memory_tight(&self) -> bool {
        self.0.is_memory_tight()
    }

    fn closes_idle(&self) -> bool {
        true
    }
}
