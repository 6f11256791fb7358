//! Handles requests on the client port: gRPC goes to `grpc`, everything else to `http`.

use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use ::http::Request;
use ::http::request::Parts;
use member::Member;
use member::calls::hubs::Hubs;
use member::calls::{self, watching};
use member::certificates::enrollment::Agents;
use transport::grpc::refusals::is_grpc;
use transport::listen::{Remote, Stream};
use transport::{Caller, Handler, Incoming, Protocols, ResponseFuture, Transport};

use crate::admission::{Anonymous, Budgets, Cost, Limits, Open, admit_now};
use crate::observe::traces::Traces;
use crate::settings::Settings;
use crate::shard::Shard;
use crate::{grpc, http, startup};

/// State shared by the connection threads of a member.
#[derive(Clone)]
pub struct Api {
    member: Arc<Member>,
    settings: Settings,
    traces: Option<Arc<Traces>>,
    hubs: Arc<Hubs>,
    budgets: Arc<Budgets>,
    threads: usize,
}

impl Api {
    pub fn new(
        member: Arc<Member>,
        settings: Settings,
        traces: Option<Arc<Traces>>,
        hubs: Arc<Hubs>,
        threads: usize,
    ) -> Api {
        Api {
            budgets: Budgets::new(&member),
            member,
            settings,
            traces,
            hubs,
            threads,
        }
    }

    /// Starts the connection threads. Each gets its own mailbox from `answers` and `deliveries`.
    ///
    /// The generic code of `transport` is compiled in the crate that contains this call, so that
    /// crate must be optimized for speed.
    pub fn start(
        self,
        options: &transport::Options,
        answers: Vec<Arc<calls::Mailbox>>,
        deliveries: Vec<Arc<watching::Mailbox>>,
    ) -> std::io::Result<Transport> {
        Transport::start(options, move |number| {
            let shard = self.shard(number, deliveries[number].clone());
            let beside = shard.clone().run(answers[number].clone());
            (Rc::new(Service(shard, Agents::default())), beside)
        })
    }

    pub(crate) fn shard(&self, number: usize, deliveries: Arc<watching::Mailbox>) -> Rc<Shard> {
        let limits = Limits::new(self.budgets.clone(), self.threads);
        Shard::new(
            self.member.clone(),
            self.settings.clone(),
            self.traces.clone(),
            number,
            self.hubs.clone(),
            deliveries,
            limits,
        )
    }
}

/// Handles all requests on the connections of one thread.
struct Service(Rc<Shard>, Agents);

impl Handler for Service {
    fn handle(
        self: Rc<Self>,
        head: Rc<Parts>,
        body: Incoming,
        caller: Rc<Caller>,
    ) -> ResponseFuture {
        // The connection stays open for a moment after a revocation or `auth disable`.
        if self.is_denied(&caller.remote) {
            caller.disconnect();
            return Box::pin(std::future::pending());
        }

        if startup::blocks(&self.0, &head, &caller) {
            return Box::pin(async move {
                let Some(rejection) = startup::wait(&self.0.member, &head).await else {
                    return self.handle(head, body, caller).await;
                };
                if head.version == ::http::Version::HTTP_2 && !is_grpc(&head) {
                    transport::drain::discard(body).await;
                }
                rejection
            });
        }

        if caller.counted.get().is_none() && head.uri.path() != "/metrics" {
            let _ = caller.counted.set(self.0.member.clients.clone());
        }

        let shard = self.0.clone();
        match (caller.protocols, is_grpc(&head)) {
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

    fn admit(&self, address: Option<SocketAddr>) -> Option<Box<dyn std::any::Any>> {
        let remote = Remote {
            address,
            ..Remote::default()
        };
        let client = Anonymous {
            shard: self.0.clone(),
            caller: Rc::new(Caller::new(Protocols::Both, remote)),
            what: "connection",
        };
        Some(Box::new(
            admit_now(&client, Cost::Open(Open::Connection)).ok()?,
        ))
    }

    fn fit_to_memory(&self, options: &mut transport::Options) {
        /// Memory that one waiting call uses.
        const STREAM_BYTES: u64 = 2 << 10;

        let memory = &self.0.member.settings().memory;
        let lower = |limit: u32, to: u64| u32::try_from(to).map_or(limit, |to| to.min(limit));
        let streams = memory.share(limits::Share::ConnectionStreams) / STREAM_BYTES;
        options.streams_max = lower(options.streams_max, streams);
        options.receive_window = lower(
            options.receive_window,
            memory.share(limits::Share::ReceiveWindow),
        );
    }

    fn is_short_of_memory(&self) -> bool {
        self.0.member.settings().memory.is_short()
    }

    fn is_memory_tight(&self) -> bool {
        self.0.member.settings().memory.is_tight()
    }

    fn is_denied(&self, remote: &Remote) -> bool {
        let member = &self.0.member;
        match (&member.settings().managed, &remote.certificate) {
            (Some(managed), Some(names)) => managed.denies(names),
            (None, Some(_)) => false,
            // Without authentication, nothing would ask this client for a password.
            (_, None) => {
                self.0.settings.client_cert_optional
                    && remote.is_tls
                    && !member.view.load().auth().is_enabled()
            }
        }
    }

    fn connected(&self, remote: &Remote) -> Option<Box<dyn std::any::Any>> {
        let managed = self.0.member.settings().managed.as_ref()?;
        Some(Box::new(managed.connected(remote.certificate.as_ref()?)?))
    }

    fn serve_agent(
        self: Rc<Self>,
        stream: Stream,
        remote: Remote,
    ) -> Pin<Box<dyn Future<Output = ()>>> {
        Box::pin(async move { self.1.serve(&self.0.member, stream, &remote).await })
    }

    fn store_files(&self) -> usize {
        self.0.member.view.load().open_files()
    }
}
