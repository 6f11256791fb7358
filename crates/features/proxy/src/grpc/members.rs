//! The lists of servers: clients see the registered proxies as the members, and the proxy follows the
//! real ones.
//!
//! Source of a registration's form: upstream `client/v3/naming/endpoints/internal/update.go`.

use std::time::Duration;

use client::Endpoint;
use client::concurrency::end_of_prefix;
use proto::error;
use proto::etcdserverpb as pb;
use proto::methods::Method;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use transport::grpc::status::Status;

use super::{Proxy, calls};

/// Pause before the proxy registers again.
const PAUSE: Duration = Duration::from_secs(1);
/// Time limit of a call.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The registered proxies, or this one if there are none.
pub(crate) async fn list(proxy: &Proxy) -> pb::MemberListResponse {
    let mut members = Vec::new();
    if !proxy.options.resolver_prefix.is_empty() {
        let prefix = format!("{}/", proxy.options.resolver_prefix);
        let request = pb::RangeRequest {
            range_end: end_of_prefix(prefix.as_bytes()).into(),
            key: prefix.into(),
            serializable: true,
            ..Default::default()
        };
        let found: pb::RangeResponse = call(proxy, Method::Range, &request)
            .await
            .unwrap_or_default();
        members.extend(found.kvs.iter().filter_map(|pair| registered(&pair.value)));
    }
    if members.is_empty() {
        members.push(member(&machine::host::name(), &proxy.options.advertised));
    }
    pb::MemberListResponse {
        header: None,
        members,
    }
}

fn registered(value: &[u8]) -> Option<pb::Member> {
    let entry: Value = serde_json::from_slice(value).ok()?;
    let metadata = entry["Metadata"].as_str().unwrap_or_default();
    let metadata: Value = serde_json::from_str(metadata).unwrap_or_default();
    Some(member(
        metadata["name"].as_str().unwrap_or_default(),
        entry["Addr"].as_str()?,
    ))
}

fn member(name: &str, address: &str) -> pb::Member {
    pb::Member {
        name: name.to_owned(),
        client_ur_ls: vec![address.to_owned()],
        ..Default::default()
    }
}

/// Keeps this proxy registered, if it has `--resolver-prefix`.
pub(crate) async fn register(proxy: &Proxy) {
    while !proxy.options.resolver_prefix.is_empty() {
        let Err(why) = stay_registered(proxy).await;
        tracing::warn!(error = %why.message, "the proxy is not registered; trying again");
        sleep(PAUSE).await;
    }
}

async fn stay_registered(proxy: &Proxy) -> Result<!, Status> {
    let (address, ttl) = (&proxy.options.advertised, proxy.options.resolver_ttl);
    let grant = pb::LeaseGrantRequest { ttl, id: 0 };
    let lease: pb::LeaseGrantResponse = call(proxy, Method::LeaseGrant, &grant).await?;
    let metadata = json!(json!({ "name": machine::host::name() }).to_string());
    let put = pb::PutRequest {
        key: format!("{}/{address}", proxy.options.resolver_prefix).into(),
        value: format!(
            r#"{{"Op":0,"Addr":{},"Metadata":{metadata}}}"#,
            json!(address)
        )
        .into(),
        lease: lease.id,
        ..Default::default()
    };
    let _: pb::PutResponse = call(proxy, Method::Put, &put).await?;
    tracing::info!(
        addr = address,
        "lease-ttl" = ttl,
        "registered session with lease"
    );
    loop {
        sleep(Duration::from_secs(ttl.unsigned_abs()) / 3).await;
        let renew = pb::LeaseKeepAliveRequest { id: lease.id };
        let renewed: pb::LeaseKeepAliveResponse =
            call(proxy, Method::LeaseKeepAlive, &renew).await?;
        if renewed.ttl <= 0 {
            return Err(Status::from(&error::LEASE_NOT_FOUND));
        }
    }
}

/// Makes the voting members the endpoints, if the proxy has `--endpoints-auto-sync-interval`.
pub(crate) async fn follow(proxy: &Proxy) {
    let mut known = Vec::new();
    while let Some(interval) = proxy.options.sync_interval {
        sleep(interval).await;
        let request = pb::MemberListRequest { linearizable: true };
        let list: pb::MemberListResponse = match call(proxy, Method::MemberList, &request).await {
            Ok(list) => list,
            Err(why) => {
                tracing::warn!(error = %why.message, "cannot update the endpoints");
                continue;
            }
        };
        let voters = list.members.into_iter().filter(|member| !member.is_learner);
        let urls: Vec<String> = voters
            .flat_map(|it| {
                client::dialable(&it.client_ur_ls, &it.peer_ur_ls, client::Vantage::AnyHost)
            })
            .collect();
        if !urls.is_empty() && urls != known {
            proxy
                .relay
                .set_endpoints(urls.iter().map(|url| Endpoint::in_list(url)).collect());
            tracing::info!(endpoints = urls.join(","), "updated the endpoints");
            known = urls;
        }
    }
}

async fn call<R: prost::Message + Default>(
    proxy: &Proxy,
    method: Method,
    request: &impl prost::Message,
) -> Result<R, Status> {
    let answer = timeout(TIMEOUT, calls::own(proxy, method, request)).await;
    answer.map_err(|_| Status::from(&error::CONTEXT_DEADLINE_EXCEEDED))?
}
