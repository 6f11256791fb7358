//! Guards the client port of a member that accepts connections before it may serve data.
//!
//! A member that restarts and cannot get the witness's vote does so to report the reason.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ::http::request::Parts;
use ::http::{Response, StatusCode};
use member::Member;
use member::overview::witness_outage;
use proto::error::Code;
use transport::grpc::body::Body;
use transport::grpc::refusals::{is_grpc, refuse};
use transport::grpc::status::Status;
use transport::{Caller, Protocols};

use crate::access::OUT_OF_SERVICE;

const POLL: Duration = Duration::from_millis(20);

/// While closed, TCP clients get only `/metrics` and `/livez`. Open by default.
#[derive(Clone, Default)]
pub struct StartupGate(Arc<AtomicBool>);

impl StartupGate {
    pub fn close(&self) {
        self.0.store(true, Ordering::Release);
    }

    pub fn open(&self) {
        self.0.store(false, Ordering::Release);
    }

    fn is_closed(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    pub(crate) fn blocks(&self, head: &Parts, caller: &Caller) -> bool {
        self.is_closed()
            && caller.remote.address.is_some()
            && caller.protocols != Protocols::Metrics
            && !matches!(head.uri.path(), "/metrics" | "/livez")
    }

    /// Waits until the gate opens, or returns a rejection if the member cannot get a leader.
    pub(crate) async fn wait(&self, member: &Member, head: &Parts) -> Option<Response<Body>> {
        while self.is_closed() {
            if let Some(why) = witness_outage(member) {
                return Some(match is_grpc(head) {
                    true => refuse(Status::new(Code::Unavailable, OUT_OF_SERVICE)),
                    false => crate::http::error(StatusCode::SERVICE_UNAVAILABLE, &why),
                });
            }
            tokio::time::sleep(POLL).await;
        }
        None
    }
}
