//! The request with which each row adds each kind of data, and those that remove it again.

use std::net::{SocketAddr, TcpListener};
use std::rc::Rc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::growth::Data;
use proto::methods::Method;
use proto::routes::Route;
use proto::{authpb, v3electionpb as election, v3lockpb as lock};
use serde_json::json;

use super::client::{Client, Outcome, drain};
use super::{Row, TIMEOUT, is_alone, together};

/// The lease of the leased keys.
pub const LEASE: i64 = 1;
/// A role and a user of both APIs, which every load finds.
pub const SHARED: &str = "shared";
/// An alarm without an effect on writes.
const ALARM: i32 = 7;
/// Logins are never refused: the oldest tokens are forgotten. With long names, these would take 150 MB.
const LOGINS: u64 = 5_000;
const ENOUGH: &str = "enough logins";
/// A stream of leaders ends without an error, as in etcd.
const OBSERVER_ENDED: &str = "the observer has ended";
/// Keys that are overwritten.
const HOT_KEYS: u64 = 10_000;
/// Revocations that are under way at once.
const REVOKERS: usize = 128;

pub fn is_refusal(why: &str) -> bool {
    let reasons = [
        "etcdserver: too many requests",
        "too many learner",
        "refused stream",
        // The v2 API for users and members only logs the reason, as in etcd.
        r#"status 500: {"message":"Internal Server Error"}"#,
        OBSERVER_ENDED,
        ENOUGH,
    ];
    reasons.iter().any(|reason| why.contains(reason))
}

/// Steps of a row that are under way at once.
pub fn callers(row: Row, data: Data) -> usize {
    match (row, data) {
        (Row::Method(Method::LeaseGrant), _) => 256,
        (Row::Method(Method::Txn), Data::History) => 16,
        // Otherwise the two rows above fill the memory.
        (_, Data::History | Data::Leases) if is_alone() => 128,
        (_, Data::History | Data::Leases | Data::Members) => 1,
        _ => 8,
    }
}

pub fn put(key: impl Into<String>, lease: i64) -> pb::PutRequest {
    pb::PutRequest {
        key: key.into().into(),
        value: "v".into(),
        lease,
        ..Default::default()
    }
}

pub fn txn(puts: impl IntoIterator<Item = pb::PutRequest>) -> pb::TxnRequest {
    let op = |put| pb::RequestOp {
        request: Some(Request::RequestPut(put)),
    };
    pb::TxnRequest {
        success: puts.into_iter().map(op).collect(),
        ..Default::default()
    }
}

pub fn watch(create: pb::WatchCreateRequest) -> pb::WatchRequest {
    pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    }
}

pub async fn add_user(client: &Client, name: &str, password: &str) -> Outcome {
    let request = pb::AuthUserAddRequest {
        name: name.into(),
        password: password.into(),
        options: Some(authpb::UserAddOptions {
            no_password: password.is_empty(),
        }),
        ..Default::default()
    };
    client.call(Method::UserAdd, request).await
}

pub async fn add_role(client: &Client, name: &str) -> Outcome {
    client
        .call(
            Method::RoleAdd,
            pb::AuthRoleAddRequest { name: name.into() },
        )
        .await
}

pub async fn grant_role(client: &Client, user: &str, role: &str) -> Outcome {
    let (user, role) = (user.into(), role.into());
    client
        .call(
            Method::UserGrantRole,
            pb::AuthUserGrantRoleRequest { user, role },
        )
        .await
}

pub async fn permit(client: &Client, key: String) -> Outcome {
    let perm = authpb::Permission {
        perm_type: authpb::permission::Type::Readwrite as i32,
        key: key.into(),
        ..Default::default()
    };
    let request = pb::AuthRoleGrantPermissionRequest {
        name: SHARED.into(),
        perm: Some(perm),
    };
    client.call(Method::RoleGrantPermission, request).await
}

async fn grant(client: &Client, id: i64) -> Outcome {
    client
        .call(
            Method::LeaseGrant,
            pb::LeaseGrantRequest { id, ttl: 36_000 },
        )
        .await
}

async fn acquire(client: &Client, name: String, lease: i64) -> Outcome<lock::LockResponse> {
    client
        .ask(
            Method::Lock,
            lock::LockRequest {
                name: name.into(),
                lease,
            },
        )
        .await
}

fn campaign(name: String, lease: i64) -> election::CampaignRequest {
    election::CampaignRequest {
        name: name.into(),
        lease,
        value: "v".into(),
    }
}

async fn lead(client: &Client, name: String, lease: i64) -> Outcome<Option<election::LeaderKey>> {
    let won: election::CampaignResponse =
        client.ask(Method::Campaign, campaign(name, lease)).await?;
    Ok(won.leader)
}

async fn add_learner(client: &Client) -> Outcome {
    let mut learners = client.learners.lock().await;
    // The member connects to its peers. This one hangs up, for as long as the tests run.
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address");
    std::thread::spawn(move || listener.incoming().for_each(drop));
    let request = pb::MemberAddRequest {
        peer_ur_ls: urls(&port, 1),
        is_learner: true,
    };
    let added: pb::MemberAddResponse = client.ask(Method::MemberAdd, request).await?;
    learners.push((added.member.expect("a member").id, port));
    Ok(())
}

fn urls(port: &SocketAddr, count: u64) -> Vec<String> {
    vec![format!("http://{port}"); count as usize]
}

async fn add_v2_role(client: &Client, name: &str, pattern: String) -> Outcome {
    let role = json!({ "role": name, "permissions": { "kv": { "read": [pattern] } } });
    let target = format!("/v2/auth/roles/{name}");
    client
        .http("PUT", &target, role.to_string())
        .await
        .map(drop)
}

async fn add_v2_user(client: &Client, name: &str, roles: Vec<String>) -> Outcome {
    let user = json!({ "user": name, "password": "secret", "roles": roles });
    let target = format!("/v2/auth/users/{name}");
    client
        .http("PUT", &target, user.to_string())
        .await
        .map(drop)
}

/// Fills most of the default memory limit.
async fn add_large_keys(client: &Client) -> Outcome {
    for number in 0..48_000_000 / client.item_bytes as u64 {
        client
            .call(Method::Put, put(client.item(number), 0))
            .await?;
    }
    Ok(())
}

/// Creates what the steps and the reads refer to.
pub async fn prepare(client: &Client, data: Data) {
    let prepared = async {
        grant(client, LEASE).await?;
        add_role(client, SHARED).await?;
        add_user(client, SHARED, "").await?;
        // A user is listed with all of the roles' permissions: 80 MB for this one.
        let (bytes, times) = if data == Data::V2 {
            (100_000, 800)
        } else {
            (1, 1)
        };
        add_v2_role(client, SHARED, "x".repeat(bytes)).await?;
        add_v2_user(client, SHARED, vec![SHARED.into(); times]).await?;
        client
            .http("PUT", "/v2/keys/load/first", "value=v".into())
            .await?;
        client.call(Method::Put, put("first", LEASE)).await?;
        match data {
            Data::Users => add_role(client, &client.item(0)).await?,
            // Alarms and URLs are small, and each change copies the others. Roles take most of their share.
            Data::Alarms | Data::Members if client.item_bytes > 1_000 => {
                while add_role(client, &client.item(client.next())).await.is_ok() {}
            }
            // Leases have one size, and half a million of them take long. Keys take most of their room.
            Data::Leases if client.item_bytes > 1_000 => add_large_keys(client).await?,
            // The same for three million revisions, without the transactions that add 128 at once.
            Data::History if client.item_bytes > 1_000 && is_alone() => {
                add_large_keys(client).await?;
            }
            Data::Tokens => {
                for name in ["root", &client.item(0)] {
                    add_user(client, name, "secret").await?;
                }
                grant_role(client, "root", "root").await?;
                client.call(Method::AuthEnable, ()).await?;
            }
            _ => {}
        }
        if data == Data::Members {
            add_learner(client).await?;
        }
        Outcome::Ok(())
    };
    prepared.await.expect("an empty member has room");
}

async fn log_in(client: &Client, name: String) -> Outcome<pb::AuthenticateResponse> {
    let password = "secret".into();
    client
        .ask(
            Method::Authenticate,
            pb::AuthenticateRequest { name, password },
        )
        .await
}

/// Lets the reads be made without a user.
pub async fn finish(client: &Client, data: Data) {
    if data == Data::Tokens {
        let token = log_in(client, "root".into()).await.expect("a login").token;
        let root = client.grpc.clone().with_token(&token);
        let disabled = root
            .call::<_, ()>(Method::AuthDisable.info().path, &())
            .await;
        disabled.expect("the newest token is valid");
    }
}

/// One step of a row.
pub async fn add(client: &Rc<Client>, row: Row, data: Data) -> Outcome {
    let number = client.next();
    match (row, data) {
        (_, Data::Watchers | Data::Streams) => open(client, row, data, number).await,
        (Row::Method(method), _) => call(client, method, data, number).await,
        (Row::Route(route), _) => request(client, route, data, number).await,
    }
}

async fn call(client: &Client, method: Method, data: Data, number: u64) -> Outcome {
    let (item, short) = (|| client.item(number), format!("short/{number}"));
    let lease = if data == Data::LeasedKeys { LEASE } else { 0 };
    let hot = |number: u64| put(format!("hot/{}", number % HOT_KEYS), 0);
    match (method, data) {
        (Method::Put, Data::Keys | Data::LeasedKeys) => {
            client.call(method, put(item(), lease)).await
        }
        (Method::Txn, Data::Keys | Data::LeasedKeys) => {
            client.call(method, txn([put(item(), lease)])).await
        }
        (Method::Lock, Data::Keys | Data::LeasedKeys) => {
            acquire(client, item(), LEASE).await.map(drop)
        }
        (Method::Campaign, Data::Keys | Data::LeasedKeys) => {
            lead(client, item(), LEASE).await.map(drop)
        }

        (Method::Put, Data::History) => client.call(method, hot(number)).await,
        (Method::Txn, Data::History) => {
            client
                .call(method, txn((0..128).map(|at| hot(number * 128 + at))))
                .await
        }
        (Method::DeleteRange, Data::History) => {
            client.call(Method::Put, put(&*short, 0)).await?;
            client
                .call(
                    method,
                    pb::DeleteRangeRequest {
                        key: short.into(),
                        ..Default::default()
                    },
                )
                .await
        }
        (Method::LeaseRevoke, Data::History) => {
            let id = LEASE + number as i64;
            grant(client, id).await?;
            client.call(Method::Put, put(short, id)).await?;
            client.call(method, pb::LeaseRevokeRequest { id }).await
        }
        (Method::Unlock, Data::History) => {
            let key = acquire(client, short, LEASE).await?.key;
            client.call(method, lock::UnlockRequest { key }).await
        }
        (Method::Resign, Data::History) => {
            let leader = lead(client, short, LEASE).await?;
            client
                .call(method, election::ResignRequest { leader })
                .await
        }
        (Method::Proclaim, Data::History | Data::Leases) => {
            let mut leader = lead(client, "proclaimed".into(), LEASE).await?;
            // Without a lease it gets a new one.
            if let (Some(leader), Data::Leases) = (&mut leader, data) {
                leader.lease = 0;
            }
            client
                .call(
                    method,
                    election::ProclaimRequest {
                        leader,
                        value: "v".into(),
                    },
                )
                .await
        }

        (Method::LeaseGrant, Data::Leases) => grant(client, 0).await,
        (Method::Lock, Data::Leases) => acquire(client, short, 0).await.map(drop),
        (Method::Campaign, Data::Leases) => lead(client, short, 0).await.map(drop),

        (Method::UserAdd, Data::Users) => add_user(client, &item(), "").await,
        (Method::RoleAdd, Data::Users) => add_role(client, &item()).await,
        (Method::RoleGrantPermission, Data::Users) => permit(client, item()).await,
        (Method::UserGrantRole, Data::Users) => {
            add_user(client, &short, "").await?;
            grant_role(client, &short, &client.item(0)).await
        }
        (Method::UserChangePassword, Data::Users) => {
            add_user(client, &short, "secret").await?;
            let hashed_password = STANDARD.encode(item());
            client
                .call(
                    method,
                    pb::AuthUserChangePasswordRequest {
                        name: short,
                        hashed_password,
                        ..Default::default()
                    },
                )
                .await
        }
        (Method::Authenticate, Data::Tokens) if number > LOGINS => Err(ENOUGH.into()),
        (Method::Authenticate, Data::Tokens) => log_in(client, client.item(0)).await.map(drop),

        (Method::MemberAdd, Data::Members) => add_learner(client).await,
        (Method::MemberUpdate, Data::Members) => {
            let learners = client.learners.lock().await;
            let (id, port) = &learners[number as usize % learners.len()];
            let peer_ur_ls = urls(port, number * 10);
            client
                .call(
                    method,
                    pb::MemberUpdateRequest {
                        id: *id,
                        peer_ur_ls,
                    },
                )
                .await
        }
        (Method::Alarm, Data::Alarms) => {
            let action = AlarmAction::Activate as i32;
            client
                .call(
                    method,
                    pb::AlarmRequest {
                        action,
                        member_id: number,
                        alarm: ALARM,
                    },
                )
                .await
        }
        _ => panic!("{method:?} declares {data:?}: add a request that makes it grow"),
    }
}

async fn request(client: &Client, route: Route, data: Data, number: u64) -> Outcome {
    let (path, item) = (
        route.path().text().trim_end_matches('/'),
        client.item(number),
    );
    let name = client.short_item(number);
    let send = async |method, rest: &str, body: String| {
        client
            .http(method, &format!("{path}{rest}"), body)
            .await
            .map(drop)
    };
    match (route, data) {
        (Route::Text, Data::Keys) => send("PUT", &format!("/{name}"), "v".into()).await,
        (Route::Text, Data::LeasedKeys) => {
            send("PUT", &format!("/{name}?lease={LEASE}"), "v".into()).await
        }
        (Route::Text, Data::History) => send("PUT", "/text", "v".into()).await,
        (Route::ConsoleApply, _) => {
            let change = json!({ "key": STANDARD.encode(item), "value": "" });
            let request = json!({ "changes": [change], "mode": "skip-rejected" });
            send("POST", "", request.to_string()).await
        }
        (_, Data::OfMethod) => {
            send(
                "POST",
                "/kv/put",
                json!({ "key": STANDARD.encode(item) }).to_string(),
            )
            .await
        }
        (Route::V2Keys | Route::ConsoleV2Keys, Data::V2) => match number % 3 {
            0 => send("PUT", &format!("/load/{number}"), format!("value={item}")).await,
            1 => send("PUT", &format!("/load/{name}"), "value=v&ttl=36000".into()).await,
            // Each directory on the way has its whole path.
            _ => {
                send(
                    "PUT",
                    &format!("/load/{number}{}", "/d".repeat(item.len() / 30)),
                    "dir=true".into(),
                )
                .await
            }
        },
        (Route::V2Roles, Data::V2) => add_v2_role(client, &format!("n{number}"), item).await,
        (Route::V2Users, Data::V2) => add_v2_user(client, &format!("n{number}"), vec![item]).await,
        (Route::V2NewList, Data::V2) => send("GET", "", String::new()).await,
        (Route::V2Members, Data::Members) => {
            let learners = client.learners.lock().await;
            let (id, port) = &learners[number as usize % learners.len()];
            send(
                "PUT",
                &format!("/{id:x}"),
                json!({ "peerURLs": urls(port, number * 10) }).to_string(),
            )
            .await
        }
        _ => panic!("{route:?} declares {data:?}: add a request that makes it grow"),
    }
}

/// Leaves calls open.
async fn open(client: &Rc<Client>, row: Row, data: Data, number: u64) -> Outcome {
    let (name, item) = (format!("{row:?}"), client.item(number));
    let text = |why: conformance::grpc::Failure| why.to_string();
    match (row, data) {
        (Row::Method(method), Data::Streams) => {
            for _ in 0..25 {
                let mut call = client.open(method).await?;
                if method == Method::HealthWatch {
                    call.send(&()).await.map_err(text)?;
                    call.close_sending().map_err(text)?;
                }
                client.leave(&name, async { drain(call).await.map(drop) });
            }
        }
        (Row::Method(Method::Watch), _) => {
            let mut call = client.open(Method::Watch).await?;
            for at in 0..10 {
                let key = format!("{at}{item}").into();
                let create = watch(pb::WatchCreateRequest {
                    key,
                    ..Default::default()
                });
                call.send(&create).await.map_err(text)?;
                let created = call.next::<pb::WatchResponse>().await.map_err(text)?;
                if let Some(refused) = created.filter(|created| created.canceled) {
                    return Err(refused.cancel_reason);
                }
            }
            client.leave(&name, async { drain(call).await.map(drop) });
        }
        (Row::Method(method @ (Method::Lock | Method::Campaign | Method::Observe)), _) => {
            if method != Method::Observe {
                acquire(client, item.clone(), LEASE).await?;
            }
            // The three requests begin with the name. This one waits, with a lease of its own.
            let mut call = client.open(method).await?;
            let request = lock::LockRequest {
                name: item.into(),
                lease: 0,
            };
            call.send(&request).await.map_err(text)?;
            call.close_sending().map_err(text)?;
            client.leave(&name, async {
                drain(call).await.and(Err(OBSERVER_ENDED.into()))
            });
        }
        (Row::Route(route @ (Route::V2Keys | Route::ConsoleV2Keys | Route::Text)), _) => {
            let path = route.path().text().trim_end_matches('/');
            let query = if route == Route::Text {
                "watch"
            } else {
                "wait=true"
            };
            let key = client.short_item(number);
            client
                .leave_get(&name, &format!("{path}/{key}?{query}"))
                .await;
        }
        _ => panic!("{row:?} declares {data:?}: add a request that makes it grow"),
    }
    client.settle(&name).await
}

/// Removes all data. None of these requests may be refused.
pub async fn remove_all(client: &Rc<Client>) {
    let removed = async {
        let all = || "\0".into();
        let keys = pb::DeleteRangeRequest {
            key: all(),
            range_end: all(),
            prev_kv: true,
        };
        client.call(Method::DeleteRange, keys).await?;
        let leases: pb::LeaseLeasesResponse = client.ask(Method::LeaseLeases, ()).await?;
        let leases = Rc::new(leases.leases);
        together(REVOKERS, |first| {
            let (client, leases) = (client.clone(), leases.clone());
            async move {
                for pb::LeaseStatus { id } in leases.iter().skip(first).step_by(REVOKERS).copied() {
                    // Those of locks expire.
                    if let Err(why) = client
                        .call(Method::LeaseRevoke, pb::LeaseRevokeRequest { id })
                        .await
                    {
                        assert!(why.contains("lease not found"), "{why}");
                    }
                }
            }
        })
        .await;
        for alarm in client
            .ask::<pb::AlarmResponse>(Method::Alarm, ())
            .await?
            .alarms
        {
            let (action, member_id) = (AlarmAction::Deactivate as i32, alarm.member_id);
            client
                .call(
                    Method::Alarm,
                    pb::AlarmRequest {
                        action,
                        member_id,
                        alarm: alarm.alarm,
                    },
                )
                .await?;
        }
        for role in client
            .ask::<pb::AuthRoleListResponse>(Method::RoleList, ())
            .await?
            .roles
        {
            client
                .call(Method::RoleDelete, pb::AuthRoleDeleteRequest { role })
                .await?;
        }
        for name in client
            .ask::<pb::AuthUserListResponse>(Method::UserList, ())
            .await?
            .users
        {
            client
                .call(Method::UserDelete, pb::AuthUserDeleteRequest { name })
                .await?;
        }
        let members: pb::MemberListResponse = client.ask(Method::MemberList, ()).await?;
        for learner in members.members.iter().filter(|member| member.is_learner) {
            client
                .call(
                    Method::MemberRemove,
                    pb::MemberRemoveRequest { id: learner.id },
                )
                .await?;
        }
        client
            .http("DELETE", &format!("/v2/auth/users/{SHARED}"), String::new())
            .await?;
        for (list, kind) in [("users", "user"), ("roles", "role")] {
            for name in client.names(&format!("/v2/auth/{list}"), kind).await? {
                client
                    .http("DELETE", &format!("/v2/auth/{list}/{name}"), String::new())
                    .await?;
            }
        }
        for dir in ["load", "_etcd"] {
            let deleted = client
                .http(
                    "DELETE",
                    &format!("/v2/keys/{dir}?recursive=true"),
                    String::new(),
                )
                .await;
            deleted.or_else(|why| {
                if why.contains("Key not found") {
                    Ok(0)
                } else {
                    Err(why)
                }
            })?;
        }
        Outcome::Ok(())
    };
    removed.await.expect("removals need no room");
}

/// Compacts, and waits until each kind of data is accepted again.
pub async fn compact_until_there_is_room(client: &Client) {
    let until = Instant::now() + TIMEOUT;
    loop {
        let compaction = pb::CompactionRequest {
            revision: client.revision().await,
            physical: true,
        };
        if let Err(why) = client.call(Method::Compact, compaction).await {
            assert!(why.contains("has been compacted"), "{why}");
        }
        let name = client.item(client.next());
        let accepted = async {
            client.call(Method::Put, put(&*name, 0)).await?;
            grant(client, 0).await?;
            add_role(client, &name).await?;
            client.http("PUT", "/v2/keys/last", "value=v".into()).await
        };
        let Err(why) = accepted.await else { return };
        assert!(is_refusal(&why) && Instant::now() < until, "{why}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
