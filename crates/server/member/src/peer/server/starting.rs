//! Serves the peer port of a member that has no data open yet.
//!
//! It confirms the member's own requests, and answers all others with "starting".

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt as _};
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::runtime::Runtime;
use transport::listen::{Accepted, Listener, Remote};

use super::{Body, CONNECTIONS_MAX, HEADER, PeerClient, Ports, confirm, refuse};
use crate::peer::client::starting;
use crate::peer::routes;

impl Ports {
    /// The runtime on which [`Ports::serve_during`] must run.
    pub fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    /// Serves the listeners until `work` is done, which makes its requests with `client`.
    pub async fn serve_during<T>(
        &self,
        client: &PeerClient,
        cluster_id: u64,
        work: impl Future<Output = T>,
    ) -> T {
        let respond = |request: &Request<Incoming>, _: &Remote| match request.uri().path() {
            path if path.starts_with(routes::CONFIRM) => {
                confirm(client, path).unwrap_or_else(|rejection| *rejection)
            }
            _ => *refuse(StatusCode::SERVICE_UNAVAILABLE, &starting(cluster_id)),
        };
        let listeners = self.listeners.iter().map(|(listener, _)| listener);
        tokio::select! {
            done = work => done,
            never = serve_all(listeners, None, self.is_managed, &respond) => never,
        }
    }
}

type Respond<'a> = &'a dyn Fn(&Request<Incoming>, &Remote) -> Response<Bytes>;

/// Responds to one request on each connection, or on each one that has `marker`.
pub(super) async fn serve_all(
    listeners: impl Iterator<Item = &Listener>,
    marker: Option<&str>,
    is_managed: bool,
    respond: Respond<'_>,
) -> ! {
    let serving = listeners.map(|listener| {
        let accepted = stream::repeat(listener).then(|listener| accept(listener, marker));
        accepted.for_each_concurrent(CONNECTIONS_MAX, |accepted| async move {
            // An error concerns only the other end.
            let _ = tokio::time::timeout(HEADER, serve(accepted, is_managed, respond)).await;
        })
    });
    join_all(serving).await;
    std::future::pending().await
}

async fn accept(listener: &Listener, marker: Option<&str>) -> Accepted {
    loop {
        match listener.accept_marked(marker).await {
            Ok(accepted) => return accepted,
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}

async fn serve(accepted: Accepted, is_managed: bool, respond: Respond<'_>) {
    let Ok(Some((stream, remote))) = Box::pin(accepted.open()).await else {
        return;
    };
    if is_managed && remote.certificate.is_none() {
        return;
    }
    let service = service_fn(|request: Request<Incoming>| {
        std::future::ready(Ok::<_, !>(respond(&request, &remote).map(Body::from)))
    });
    let mut builder = http1::Builder::new();
    let builder = builder.keep_alive(false);
    let _ = builder
        .serve_connection(TokioIo::new(stream), service)
        .await;
}
