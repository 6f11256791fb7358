//! The largest response of each row whose response grows. A member that is full must still send it.

use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::methods::Method;
use proto::routes::Route;
use serde_json::json;

use super::client::{Client, Outcome, drain};
use super::loads::{self, LEASE, SHARED};
use super::{Row, rows};

/// A watcher reads the history in slices, so its beginning shows what all of it would take.
const WATCHED_BYTES: usize = 16 << 20;

pub async fn call_all(client: &Client) {
    for (row, _) in rows().filter(|(_, growth)| !growth.response.is_empty()) {
        let outcome = match row {
            Row::Method(method) => call(client, method).await,
            Row::Route(route) => request(client, route).await,
        };
        outcome.unwrap_or_else(|why| panic!("{row:?}: {why:.300}"));
    }
    // Their responses are small, but they read all data.
    for method in [Method::Hash, Method::HashKV, Method::Defragment] {
        let outcome = client.call(method, ()).await;
        outcome.unwrap_or_else(|why| panic!("{method:?}: {why}"));
    }
}

fn all_keys() -> pb::RangeRequest {
    pb::RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        ..Default::default()
    }
}

async fn stream(client: &Client, method: Method, request: impl Message) -> Outcome {
    let mut call = client.open(method).await?;
    call.send(&request).await.map_err(|why| why.to_string())?;
    call.close_sending().map_err(|why| why.to_string())?;
    assert!(drain(call).await? > 0);
    Ok(())
}

async fn call(client: &Client, method: Method) -> Outcome {
    match method {
        Method::Range => {
            let (sort_order, sort_target) = (SortOrder::Descend as i32, SortTarget::Mod as i32);
            client
                .call(
                    method,
                    pb::RangeRequest {
                        sort_order,
                        sort_target,
                        ..all_keys()
                    },
                )
                .await
        }
        Method::RangeStream => stream(client, method, all_keys()).await,
        Method::Snapshot => stream(client, method, ()).await,
        Method::Txn => {
            let success = vec![pb::RequestOp {
                request: Some(Request::RequestRange(all_keys())),
            }];
            client
                .call(
                    method,
                    pb::TxnRequest {
                        success,
                        ..Default::default()
                    },
                )
                .await
        }
        Method::Watch => watch_history(client).await,
        Method::LeaseTimeToLive => {
            let request = pb::LeaseTimeToLiveRequest {
                id: LEASE,
                keys: true,
            };
            let lease: pb::LeaseTimeToLiveResponse = client.ask(method, request).await?;
            assert!(lease.keys.is_sorted_by(|a, b| a < b) && lease.keys.contains(&"first".into()));
            Ok(())
        }
        Method::LeaseLeases => {
            let list: pb::LeaseLeasesResponse = client.ask(method, ()).await?;
            assert!(list.leases.is_sorted_by(|a, b| a.id < b.id) && list.leases[0].id == LEASE);
            Ok(())
        }
        Method::UserGet => {
            client
                .call(
                    method,
                    pb::AuthUserGetRequest {
                        name: SHARED.into(),
                    },
                )
                .await
        }
        Method::RoleGet => {
            client
                .call(
                    method,
                    pb::AuthRoleGetRequest {
                        role: SHARED.into(),
                    },
                )
                .await
        }
        Method::MemberList
        | Method::Alarm
        | Method::Status
        | Method::UserList
        | Method::RoleList => client.call(method, ()).await,
        // The loads and the removal call these changes. A promotion returns the same list.
        Method::DeleteRange
        | Method::MemberAdd
        | Method::MemberUpdate
        | Method::MemberRemove
        | Method::MemberPromote => Ok(()),
        _ => panic!("the response of {method:?} grows: add a request for the largest one"),
    }
}

async fn watch_history(client: &Client) -> Outcome {
    let (newest, mut call) = (client.revision().await, client.open(Method::Watch).await?);
    let create = loads::watch(pb::WatchCreateRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        start_revision: 1,
        prev_kv: true,
        ..Default::default()
    });
    call.send(&create).await.map_err(|why| why.to_string())?;
    let (mut bytes, mut revision) = (0, 0);
    while revision < newest && bytes < WATCHED_BYTES {
        let response = call.next::<pb::WatchResponse>().await;
        let response = response.map_err(|why| why.to_string())?.expect("events");
        if response.canceled {
            return Err(response.cancel_reason);
        }
        bytes += response.encoded_len();
        let last = response.events.last().and_then(|event| event.kv.as_ref());
        revision = last.map_or(revision, |kv| kv.mod_revision);
    }
    Ok(())
}

async fn request(client: &Client, route: Route) -> Outcome {
    let path = route.path().text();
    let get = async |rest: &str| {
        client
            .http("GET", &format!("{path}{rest}"), String::new())
            .await
            .map(drop)
    };
    let post = async |rest: &str, body: serde_json::Value| {
        client
            .http("POST", &format!("{path}{rest}"), body.to_string())
            .await
            .map(drop)
    };
    // A preview is refused when its own limit is reached.
    let preview = async |body| match post("", body).await {
        Err(why) if why.contains("too many keys for the memory limit") => Ok(()),
        outcome => outcome,
    };
    match route {
        Route::V2Keys => get("/?recursive=true&sorted=true&quorum=true").await,
        Route::ConsoleV2Keys => get("load?recursive=true").await,
        Route::V2Users => get("").await.and(get(&format!("/{SHARED}")).await),
        Route::V2Stats => get("leader").await,
        Route::Text => get("?prefix").await,
        Route::Gateway => {
            post("kv/range", json!({ "key": "AA==", "range_end": "AA==" })).await?;
            post("lease/timetolive", json!({ "ID": LEASE, "keys": true })).await?;
            post("auth/role/get", json!({ "role": SHARED })).await?;
            for list in [
                "lease/leases",
                "auth/user/list",
                "cluster/member/list",
                "maintenance/alarm",
            ] {
                post(list, json!({})).await?;
            }
            Ok(())
        }
        // They share the code of the row above.
        Route::GatewayBeta | Route::GatewayAlpha | Route::ConsoleGateway => {
            post("auth/role/list", json!({})).await
        }
        Route::ConsoleImport => {
            // `{"a":""}`, which deletes the loads' keys.
            let file = json!({ "name": "a.json", "content": "eyJhIjoiIn0=", "prefix": "Lw==", "prune": true });
            preview(file).await
        }
        Route::ConsoleUndo => {
            let all = json!({ "key": "", "prefix": true });
            preview(json!({ "selection": [all], "revision": 1, "past": [] })).await
        }
        Route::ConsoleSearch => get("?text=0").await,
        Route::V2Members
        | Route::V2Machines
        | Route::V2Roles
        | Route::Metrics
        | Route::Variables
        | Route::ConsoleOverview
        | Route::ConsoleLevel
        | Route::ConsoleUsage
        | Route::ConsoleHosts
        | Route::ConsoleLeases
        | Route::ConsoleServices => get("").await,
        _ => panic!("the response of {route:?} grows: add a request for the largest one"),
    }
}
