//! A host changes nothing that another host owns, and its loops end at its own limits.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use conformance::grpc::{self, Failure, Grpc};
use futures_util::StreamExt as _;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::growth::Data;
use proto::methods::{self, Access, Method};
use proto::routes::{self, Route};
use proto::{v3electionpb, v3lockpb};

use super::access::enroll;
use super::*;

const DENIED: &str = "etcdserver: permission denied";
const INSTANCE: &str = "services/db/1";
const STATIC: &str = "services/db/2";
const MARKER: &str = "services/db/2@drained";
const RECORD: &str = "quorate/hosts/apps/victim/agent";
const DRAINED: &str = r#"{"Drained":{"Reason":""}}"#;

pub(super) fn hosts<const N: usize>(node: &Member, names: [&str; N]) -> [Identity; N] {
    let token = agent_token(node, "apps --service db");
    names.map(|name| enroll(node, &token, name).expect(name))
}

pub(super) async fn connect(host: &Identity, node: &Member) -> Grpc {
    host.connect(node.socket()).await.expect("a connection")
}

pub(super) async fn grant(client: &Grpc) -> Result<i64, Failure> {
    let request = pb::LeaseGrantRequest { id: 0, ttl: 600 };
    let granted = client.call::<_, pb::LeaseGrantResponse>(grpc::LEASE_GRANT, &request);
    Ok(granted.await?.id)
}

fn put(key: &str, value: &str, lease: i64) -> pb::PutRequest {
    pb::PutRequest {
        lease,
        ..grpc::put_request(key.to_owned(), value.to_owned())
    }
}

async fn write(client: &Grpc, put: pb::PutRequest) -> Result<pb::PutResponse, Failure> {
    client.call(grpc::PUT, &put).await
}

fn delete(key: &'static str, range_end: &'static str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        prev_kv: true,
    }
}

fn txn(requests: impl IntoIterator<Item = Request>) -> pb::TxnRequest {
    let operation = |request| pb::RequestOp {
        request: Some(request),
    };
    pb::TxnRequest {
        success: requests.into_iter().map(operation).collect(),
        ..Default::default()
    }
}

fn changes_keys_or_leases(resident: &[Data]) -> bool {
    use Data::*;
    let changes = |data| {
        matches!(
            data,
            &(Keys | History | Leases | LeasedKeys | V2 | OfMethod)
        )
    };
    resident.iter().any(changes)
}

/// Requests with which a host would change what the victim has, whose lease is `lease`.
fn harmful(method: Method, lease: i64, own_lease: i64) -> Vec<Vec<u8>> {
    fn encoded(all: impl IntoIterator<Item = impl Message>) -> Vec<Vec<u8>> {
        all.into_iter().map(|one| one.encode_to_vec()).collect()
    }
    let puts = [
        put(INSTANCE, "10.6.6.6:1", own_lease),
        put(STATIC, "10.6.6.6:1", 0),
        pb::PutRequest {
            ignore_lease: true,
            ..put(INSTANCE, "10.6.6.6:1", 0)
        },
        put("services/db/3", "10.6.6.6:1", lease),
        put("services/db/1@drained", DRAINED, 0),
        put(MARKER, "undrained", 0),
        put(RECORD, "{}", 0),
        put("quorate/hosts/apps/victim/drain", "{}", 0),
        put("quorate/hosts/apps/other/enrollment", "{}", 0),
    ];
    let deletions = [
        delete(INSTANCE, ""),
        delete(MARKER, ""),
        delete(RECORD, ""),
        delete("services/db/", "services/db0"),
        delete("quorate/hosts/apps/", "quorate/hosts/apps0"),
    ];
    let leader = Some(v3electionpb::LeaderKey {
        name: "services/db".into(),
        key: INSTANCE.into(),
        rev: 1,
        lease: own_lease,
    });
    let name = Bytes::from("services/db");

    match method {
        Method::Put => encoded(puts),
        Method::DeleteRange => encoded(deletions),
        Method::Txn => {
            let all = (puts.map(Request::RequestPut).into_iter())
                .chain(deletions.map(Request::RequestDeleteRange));
            let nested = |request, depth| {
                (0..depth).fold(txn([request]), |inner, _| txn([Request::RequestTxn(inner)]))
            };
            encoded(all.flat_map(|one| [0, 1, 60].map(|depth| nested(one.clone(), depth))))
        }
        Method::LeaseGrant => {
            encoded([lease + 1, 7].map(|id| pb::LeaseGrantRequest { id, ttl: 9 }))
        }
        Method::LeaseRevoke => encoded([pb::LeaseRevokeRequest { id: lease }]),
        Method::LeaseKeepAlive => encoded([pb::LeaseKeepAliveRequest { id: lease }]),
        Method::Lock => encoded([v3lockpb::LockRequest { name, lease }]),
        Method::Unlock => {
            encoded([INSTANCE].map(|key| v3lockpb::UnlockRequest { key: key.into() }))
        }
        Method::Campaign => encoded([v3electionpb::CampaignRequest {
            name,
            lease,
            value: "v".into(),
        }]),
        Method::Proclaim => encoded([v3electionpb::ProclaimRequest {
            leader,
            value: "10.6.6.6:1".into(),
        }]),
        Method::Resign => encoded([v3electionpb::ResignRequest { leader }]),
        _ => {
            let row = method.info();
            let is_safe =
                row.access == Access::Root || !changes_keys_or_leases(row.growth.resident);
            assert!(is_safe, "{method:?} needs harmful requests here");
            Vec::new()
        }
    }
}

/// The same for HTTP: the method, the rest of the path, the body, and the status of the refusal.
fn harmful_over_http(route: Route) -> Vec<(&'static str, String, String, u16)> {
    let key = json!({ "key": STANDARD.encode(INSTANCE) });
    match route {
        Route::Gateway | Route::GatewayBeta | Route::GatewayAlpha | Route::ConsoleGateway => {
            let nested = json!({"success": [{"requestTxn": {"success": [{"requestPut": key}]}}]});
            let calls = [("put", &key), ("deleterange", &key), ("txn", &nested)];
            Vec::from(
                calls.map(|(call, body)| ("POST", format!("kv/{call}"), body.to_string(), 403)),
            )
        }
        Route::Text => Vec::from(
            ["PUT", "DELETE"].map(|method| (method, INSTANCE.to_owned(), String::new(), 403)),
        ),
        // Authentication disables the v2 API.
        Route::V2Keys | Route::V2Users | Route::V2Roles | Route::V2NewList => {
            vec![("PUT", format!("/{INSTANCE}?value=x"), String::new(), 404)]
        }
        Route::ConsoleApply => {
            let change = json!({ "key": STANDARD.encode(INSTANCE), "value": null });
            let request = json!({ "changes": [change], "mode": "atomic" });
            // Its response lists the change as denied.
            vec![("POST", String::new(), request.to_string(), 200)]
        }
        Route::ConsoleV2Keys => vec![("PUT", format!("{INSTANCE}?value=x"), String::new(), 404)],
        _ => {
            let changes = changes_keys_or_leases(route.growth().resident);
            assert!(!changes, "{route:?} needs harmful requests here");
            Vec::new()
        }
    }
}

#[test]
fn no_method_and_no_route_lets_a_host_change_what_another_owns() {
    let [one, two] = cluster("");
    let [victim, other] = hosts(&one, ["victim", "other"]);
    let everything =
        || one.ctl("get --prefix services/ -w fields") + &one.ctl(&format!("get {RECORD}"));
    let keys = |text: String| {
        let lines = text.lines().filter(|line| !line.contains("\"Revision\""));
        Vec::from_iter(lines.map(str::to_owned))
    };

    grpc::block_on(async {
        let (owner, client) = (connect(&victim, &one).await, connect(&other, &two).await);
        let lease = grant(&owner).await.expect("a lease");
        let own_lease = grant(&client).await.expect("a lease");
        for request in [
            put(INSTANCE, "10.0.0.1:1", lease),
            put(STATIC, "10.0.0.2:1", 0),
            put(MARKER, DRAINED, 0),
            put(RECORD, "{}", 0),
        ] {
            write(&owner, request).await.expect("its own key");
        }
        let before = keys(everything());

        for method in methods::ALL {
            for request in harmful(*method, lease, own_lease) {
                let outcome = client.call_bytes(method.info().path, request.into()).await;
                let refusal = outcome.expect_err(method.info().path);
                let is_denied = refusal.code() == 7 || refusal.message() == DENIED;
                assert!(is_denied, "{method:?}: {refusal}");
            }
        }
        for route in routes::ALL {
            for (method, rest, body, status) in harmful_over_http(*route) {
                let target = format!("{method} {}{rest}", route.path().text());
                let reply = other.http(two.socket(), &target, "X-Quorate-Console: 1\r\n", &body);
                let reply = reply.expect(&target);
                assert_eq!(reply.status, status, "{target}: {}", reply.body);
            }
        }
        assert_eq!(keys(everything()), before);
        assert_has(&two.log(), "another host");

        // The owner's own requests have their usual responses.
        let again = pb::PutRequest {
            prev_kv: true,
            ..put(INSTANCE, &"x".repeat(200_000), lease)
        };
        let first = write(&owner, again.clone()).await.expect("a change");
        assert_eq!(first.prev_kv.expect("a value").value, "10.0.0.1:1");
        let second = write(&owner, again).await.expect("a change");
        let previous = second.prev_kv.expect("a value");
        assert_eq!(previous.value.len(), 200_000);
        assert_eq!(
            previous.mod_revision,
            first.header.expect("a header").revision
        );
        let own = delete(STATIC, "services/db/3");
        let deleted: pb::DeleteRangeResponse =
            owner.call(grpc::DELETE_RANGE, &own).await.expect("its own");
        assert_eq!((deleted.deleted, deleted.prev_kvs.len()), (2, 2));

        // A replacement takes over once the lease has ended.
        one.ctl(&format!("lease revoke {lease:x}"));
        let taken = write(&client, put(INSTANCE, "10.0.0.1:1", own_lease)).await;
        taken.expect("a free ID");
    });
}

#[test]
fn of_two_hosts_that_race_for_a_key_exactly_one_gets_it() {
    let [one, two] = cluster("");
    let [first, second] = hosts(&one, ["first", "second"]);
    grpc::block_on(async {
        let (first, second) = (connect(&first, &one).await, connect(&second, &two).await);
        for number in 0..50 {
            let request = put(&format!("services/db/{number}"), "10.0.0.1:1", 0);
            let outcomes = tokio::join!(write(&first, request.clone()), write(&second, request));
            match outcomes {
                (Ok(_), Err(lost)) | (Err(lost), Ok(_)) => assert_eq!(lost.message(), DENIED),
                outcomes => panic!("{outcomes:?}"),
            }
        }
    });
}

/// Makes `count` calls, many at once, and then more until one is refused with `limit`. Returns the
/// number of those that have succeeded.
async fn successes<T>(
    count: usize,
    call: impl AsyncFn(usize) -> Result<T, Failure>,
    limit: &str,
) -> usize {
    let concurrent = futures_util::stream::iter(0..count).map(|number| call(number));
    let mut outcomes: Vec<_> = concurrent.buffer_unordered(32).collect().await;
    while outcomes.len() == count || outcomes.last().is_some_and(Result::is_ok) {
        assert!(outcomes.len() < 2 * count, "no {limit}");
        outcomes.push(call(outcomes.len()).await);
    }
    for refusal in outcomes.iter().filter_map(|outcome| outcome.as_ref().err()) {
        assert_has(refusal.message(), limit);
    }
    outcomes.iter().flatten().count()
}

#[test]
fn a_host_has_a_limit_of_leases_and_of_keys() {
    let [one] = cluster("");
    let [host, other] = hosts(&one, ["host", "other"]);
    grpc::block_on(async {
        let client = connect(&host, &one).await;
        let granted = std::cell::RefCell::new(Vec::new());
        let more = async |_| grant(&client).await.map(|id| granted.borrow_mut().push(id));
        assert_eq!(successes(10_100, more, "limit of leases").await, 10_000);

        let leases = granted.take();
        let batch = async |batch: usize| {
            let put = |number| put(&format!("services/db/{batch}-{number}"), "", leases[batch]);
            let request = txn((0..100).map(put).map(Request::RequestPut));
            client.call::<_, pb::TxnResponse>(grpc::TXN, &request).await
        };
        assert_eq!(successes(260, batch, "limit of instances").await, 250);

        let other = connect(&other, &one).await;
        let lease = grant(&other).await.expect("another host's lease");
        let written = write(&other, put(INSTANCE, "10.0.0.1:1", lease)).await;
        written.expect("another host's instance");
    });
}

#[test]
fn a_loop_of_writes_is_refused_long_before_the_quota_and_raises_no_alarm() {
    let [one] = cluster("--set ETCD_QUOTA_BACKEND_BYTES=8000000");
    let [host, other] = hosts(&one, ["host", "other"]);
    let value = "x".repeat(100_000);
    grpc::block_on(async {
        let (client, other) = (connect(&host, &one).await, connect(&other, &one).await);
        let again = async |_| write(&client, put(INSTANCE, &value, 0)).await;
        let written = successes(200, again, "rate of writing").await;
        assert!((1..=3).contains(&written), "{written}");
        let deletion = delete(INSTANCE, "");
        let deleted = client.call::<_, pb::DeleteRangeResponse>(grpc::DELETE_RANGE, &deletion);
        deleted.await.expect("a deletion");

        // Root fills the store until another host cannot write.
        let root = connect(&one.identity("m/admin"), &one).await;
        let refusal = loop {
            root.put("fill", value[..50_000].to_owned())
                .await
                .expect("no alarm");
            if let Err(refusal) = write(&other, put(STATIC, "10.0.0.2:1", 0)).await {
                break refusal;
            }
        };
        assert_has(refusal.message(), "database space exceeded");
        root.put("more", "v").await.expect("no alarm");
    });
    assert_eq!(one.ctl("alarm list"), "");
}

#[test]
fn the_leader_notes_absences_forgets_old_hosts_and_lets_old_groups_write_records() {
    let plan = Plan::with(Parameters::managed(1)).wait_percent(1);
    let mut one = plan.start().expect("a cluster").members.remove(0);
    let [gone, drained, recent] = hosts(&one, ["gone", "drained", "recent"]);
    // `init` ignores the variable that shortens the waits.
    one.kill();
    one.spawn_as_service("");
    wait::until(LIMIT, "the member", || gone.put(&one, STATIC).is_ok());
    let keys = || one.ctl("get --prefix --keys-only quorate/hosts/apps/");
    let prefix = "quorate/hosts/apps/";

    // A group of release 0.5.0 lacks this permission.
    one.ctl(&format!(
        "role revoke-permission agent/apps {prefix} --prefix"
    ));
    for (host, name) in [(&gone, "gone"), (&drained, "drained"), (&recent, "recent")] {
        wait::until(LIMIT, "the permission", || {
            host.put(&one, &format!("{prefix}{name}/agent")).is_ok()
        });
    }
    (drained.put(&one, &format!("{prefix}drained/drain"))).expect("its own drain");
    wait::until(LIMIT, "the absences", || {
        keys().matches("absence").count() == 3
    });

    let four_days_ago = json!({"format": 1, "since": now() - 4 * 86_400});
    grpc::block_on(async {
        let root = connect(&one.identity("m/admin"), &one).await;
        for name in ["drained", "gone"] {
            let key = format!("{prefix}{name}/absence");
            let written = root.put(&key, four_days_ago.to_string());
            written.await.expect("an older absence");
        }
    });
    wait::until(LIMIT, "the removal", || !keys().contains("gone"));
    assert_has(&keys(), "drained/drain");
    assert_has(&keys(), "recent/agent");
    assert_has(
        &one.ctl(&format!("get {STATIC} -w fields")),
        "\"Lease\" : 0",
    );
}
