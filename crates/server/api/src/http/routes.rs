//! Answers the paths of plain HTTP on the client ports. A new path is a row in [`proto::routes`], and
//! one in [`served`].

use std::pin::Pin;

use config::VERSION_ETCD;
use http::{Method, Request, Response};
use member::Member;
use proto::routes::{self, Path, Route};
use services::Listing;
use transport::grpc::body::Body;
use transport::{Incoming, Protocols};

use super::{
    Query, admin, console, debug, health, metrics, not_found, v2, v3, variables, with_type,
    wrong_method,
};
use crate::admission::Anonymous;
use crate::settings::Settings;

/// A request that has passed the checks of its host and origin.
pub(crate) struct Exchange<'a> {
    pub client: &'a Anonymous,
    pub request: &'a Request<()>,
    /// The percent-decoded path.
    pub path: &'a [u8],
    /// A handler takes the body if it still needs it after the response's head is sent.
    pub body: &'a mut Option<Incoming>,
}

type Handler = for<'a> fn(Exchange<'a>) -> Pin<Box<dyn Future<Output = Response<Body>> + 'a>>;

/// When a route is served, and the function that answers.
#[rustfmt::skip]
fn served(route: Route) -> (Served, Handler) {
    use Route::*;
    match route {
        V2Keys | V2Members | V2Machines | V2Users | V2Roles | V2AuthSwitch | V2Stats | V2NewList
                        => (Served::ToClients, |x| Box::pin(v2::answer(x))),
        Text            => (Served::Gateway,   |x| Box::pin(v3::text::answer(x))),
        GatewayRoot     => (Served::Gateway,   |x| Box::pin(async move { redirect(&x, b"/v3/") })),
        Gateway | GatewayBeta | GatewayAlpha
                        => (Served::Gateway,   |x| Box::pin(v3::answer(x))),
        Pki | Witness | Top
                        => (Served::ToClients, |x| Box::pin(admin::answer(x))),
        // For any method, as in etcd.
        Metrics         => (Served::Always,    |x| Box::pin(async move { metrics::answer(&x.client.shard, x.request.headers()) })),
        Health          => (Served::Always,    |x| Box::pin(get(x, async |x| health::health(x.client, &Query::of(x.request)).await))),
        Livez | Readyz  => (Served::Always,    |x| Box::pin(check(x))),
        Version         => (Served::ToClients, |x| Box::pin(get(x, async |x| version(&x.client.shard.member)))),
        Variables       => (Served::ToClients, |x| Box::pin(get(x, async |x| variables(&x.client.shard)))),
        Console | ConsoleGateway | ConsoleV2Keys | ConsoleOverview | ConsoleLevel | ConsoleSearch | ConsoleUsage | ConsoleServices | ConsoleTop | ConsoleHistory
        | ConsoleHosts | ConsoleLeases | ConsoleImport | ConsoleUndo | ConsoleApply | ConsoleYaml
                        => (Served::ToClients, |x| Box::pin(console::answer(x))),
        Root            => (Served::ToClients, |x| Box::pin(async move { console::welcome(&x) })),
        Profiles | LogLevel
                        => (Served::Profiles,  |x| Box::pin(debug::answer(x))),
    }
}

#[derive(Clone, Copy)]
enum Served {
    /// Also at `--listen-metrics-urls`.
    Always,
    ToClients,
    /// To clients, with `--enable-grpc-gateway`.
    Gateway,
    /// To clients, with `--enable-pprof`.
    Profiles,
}

pub(crate) async fn answer(exchange: Exchange<'_>) -> Response<Body> {
    let Anonymous { shard, caller, .. } = exchange.client;
    let route = find(exchange.path, &shard.settings, caller.protocols);
    if !matches!(route, Some((Path::Verbatim(_), _)))
        && !exchange.path.is_empty()
        && let Some(clean) = v2::path::moved(exchange.path)
    {
        return redirect(&exchange, &clean);
    }

    match route {
        Some((_, handler)) => handler(exchange).await,
        None => not_found(),
    }
}

fn find(path: &[u8], settings: &Settings, protocols: Protocols) -> Option<(Path, Handler)> {
    let is_served = |served| match served {
        Served::Always => true,
        _ if protocols == Protocols::Metrics => false,
        Served::ToClients => true,
        Served::Gateway => settings.grpc_gateway,
        Served::Profiles => settings.pprof,
    };

    let fitting = routes::ALL.iter().filter(|route| route.path().fits(path));
    let mut rows = fitting.map(|route| (route.path(), served(*route)));
    let (known, (_, handler)) = rows.find(|(_, (served, _))| is_served(*served))?;
    Some((known, handler))
}

fn redirect(exchange: &Exchange, to: &[u8]) -> Response<Body> {
    v2::path::redirect(
        exchange.request.method(),
        to,
        exchange.request.uri().query(),
    )
}

/// Refuses all methods except GET.
async fn get<'a>(
    exchange: Exchange<'a>,
    answer: impl AsyncFnOnce(Exchange<'a>) -> Response<Body>,
) -> Response<Body> {
    match *exchange.request.method() {
        Method::GET => answer(exchange).await,
        _ => wrong_method("GET"),
    }
}

/// The header lets `service list` report the age of a list that it has read without a quorum.
fn version(member: &Member) -> Response<Body> {
    let mut response = with_type("application/json", member.versions(VERSION_ETCD));
    if let Some(lost_at) = member.raft.leader_lost_at() {
        let elapsed_ms = lost_at.elapsed().as_millis() as u64;
        let headers = response.headers_mut();
        headers.insert(Listing::LEADERLESS_HEADER, elapsed_ms.into());
    }
    response
}

async fn check(exchange: Exchange<'_>) -> Response<Body> {
    let path = str::from_utf8(exchange.path).unwrap_or_default();
    if !health::is_check(path) {
        return not_found();
    }
    get(exchange, async |x| {
        health::check(x.client, path, &Query::of(x.request)).await
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_row_hides_a_later_one_and_the_port_for_metrics_has_only_probes() {
        let settings = Settings {
            pprof: true,
            ..Settings::default()
        };
        let mut for_metrics = Vec::new();
        for known in routes::ALL.iter().map(|route| route.path()) {
            let path = known.text();
            let found =
                |protocols| find(path.as_bytes(), &settings, protocols).map(|(found, _)| found);
            assert_eq!(found(Protocols::Both), Some(known));
            for_metrics.extend(found(Protocols::Metrics).map(|_| path));
        }
        assert_eq!(for_metrics, ["/metrics", "/health", "/livez", "/readyz"]);
    }

    #[test]
    fn a_path_fits_whole_names_and_older_prefixes_stay() {
        let settings = Settings {
            pprof: true,
            ..Settings::default()
        };
        let is_found = |path: &str| find(path.as_bytes(), &settings, Protocols::Both).is_some();
        for path in [
            "/debug/pprof/",
            "/debug/pprof/heap",
            "/v3beta/kv/put",
            "/v3alpha/kv/put",
        ] {
            assert!(is_found(path), "{path}");
        }
        for path in [
            "/debug/pprofile",
            "/config/local/log/",
            "/v3beta",
            "/v4/kv/put",
        ] {
            assert!(!is_found(path), "{path}");
        }
    }
}
