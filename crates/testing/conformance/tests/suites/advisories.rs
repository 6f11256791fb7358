//! The published security holes of etcd that concern users, permissions and web pages, tried on the running
//! program. Each test has the number of its advisory. `docs/reference/advisories.md` lists all of them with
//! their tests.

mod pages;

use std::io::{Read as _, Write as _};

use conformance::certs::CertSpec;
use conformance::ctl::Ctl;
use conformance::grpc::{self, Failure, Grpc, block_on};
use conformance::need;
use conformance::programs::{self, Program};
use conformance::server::{Launch, Server};
use conformance::tls::World;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::methods::{self, Access, Kind};

const DENIED: &str = "etcdserver: permission denied";
const LEASE: i64 = 7;

/// `ann` may read `mine` and write `box`.
const SETUP: &[&str] = &[
    "put box 1",
    "put mine 1",
    "user add root:top-secret-1",
    "user add ann:top-secret-2",
    "role add some",
    "role grant-permission some read mine",
    "role grant-permission some write box",
    "user grant-role ann some",
    "auth enable",
];

/// A server with users and a lease that has the key `secret`.
struct Guarded {
    /// Ends the server when it is dropped.
    _server: Server,
    stranger: Grpc,
    ann: Grpc,
}

async fn guarded(quorate: &Program) -> Guarded {
    let server = Server::start(quorate);
    let stranger = Grpc::connect(server.socket()).await.expect("a connection");
    let grant = pb::LeaseGrantRequest {
        ttl: 600,
        id: LEASE,
    };
    let _: pb::LeaseGrantResponse = stranger.call(grpc::LEASE_GRANT, &grant).await.expect("7");
    let secret = pb::PutRequest {
        lease: LEASE,
        ..put("secret")
    };
    let _: pb::PutResponse = stranger.call(grpc::PUT, &secret).await.expect("put");
    let ctl = Ctl::ours(quorate, server.address());
    for line in SETUP {
        let done = ctl.run(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(done.code, 0, "{line}: {done:?}");
    }
    let login = pb::AuthenticateRequest {
        name: "ann".into(),
        password: "top-secret-2".into(),
    };
    let answer = stranger
        .call("/etcdserverpb.Auth/Authenticate", &login)
        .await;
    let answer: pb::AuthenticateResponse = answer.expect("a login");
    let ann = stranger.clone().with_token(&answer.token);
    Guarded {
        _server: server,
        stranger,
        ann,
    }
}

fn put(key: &'static str) -> pb::PutRequest {
    grpc::put_request(key, "2")
}

fn txn(success: Vec<Request>) -> pb::TxnRequest {
    let op = |request| pb::RequestOp {
        request: Some(request),
    };
    pb::TxnRequest {
        success: success.into_iter().map(op).collect(),
        ..Default::default()
    }
}

/// The outcome of a transaction, as text.
async fn run(grpc: &Grpc, request: pb::TxnRequest) -> Result<(), String> {
    let answer: Result<pb::TxnResponse, Failure> = grpc.call(grpc::TXN, &request).await;
    answer.map(drop).map_err(|why| why.message().to_owned())
}

#[test]
fn ghsa_q8m4_xhhv_38mg_no_method_forgets_to_ask_who_calls() {
    let quorate = need!("methods without a user", programs::quorate());
    block_on(async {
        let guarded = guarded(&quorate).await;
        for method in methods::ALL {
            let row = method.info();
            let mut call = guarded.stranger.open(row.path).await.expect("a stream");
            call.send_bytes(Default::default()).await.expect("sent");
            if row.kind == Kind::Unary {
                call.close_sending().expect("closed");
            }
            let must_pass = row.access == Access::Anyone;
            // These streams open for everybody, and check each of their requests.
            let is_checked_later = row.kind == Kind::BidiStream;
            if must_pass || is_checked_later {
                continue;
            }
            let refused = call.next_bytes().await.expect_err(row.path);
            assert_eq!(
                refused.message(),
                "etcdserver: user name is empty",
                "{}",
                row.path
            );
        }
        let open: Vec<_> = methods::ALL.iter().map(|method| method.info()).collect();
        let open = open.iter().filter(|row| row.access == Access::Anyone);
        let mut services: Vec<_> = open.map(|row| row.service).collect();
        services.dedup();
        let harmless = [
            "etcdserverpb.Auth",
            "grpc.health.v1.Health",
            "grpc.reflection.v1.ServerReflection",
            "grpc.reflection.v1alpha.ServerReflection",
        ];
        assert_eq!(services, harmless);
    });
}

#[test]
fn ghsa_rfx7_8w68_q57q_a_nested_transaction_needs_the_same_permissions() {
    let quorate = need!("permissions of nested transactions", programs::quorate());
    block_on(async {
        let Guarded { _server, ann, .. } = guarded(&quorate).await;
        let read = Request::RequestRange(pb::RangeRequest {
            key: "secret".into(),
            ..Default::default()
        });
        let delete = Request::RequestDeleteRange(pb::DeleteRangeRequest {
            key: "secret".into(),
            ..Default::default()
        });
        for forbidden in [read, Request::RequestPut(put("secret")), delete] {
            let mut request = txn(vec![forbidden]);
            for depth in 0..4 {
                let outcome = run(&ann, request.clone()).await;
                assert_eq!(outcome, Err(DENIED.into()), "at depth {depth}: {request:?}");
                request = txn(vec![Request::RequestTxn(request)]);
            }
        }
        let allowed = txn(vec![Request::RequestPut(put("box"))]);
        assert_eq!(
            run(&ann, txn(vec![Request::RequestTxn(allowed)])).await,
            Ok(())
        );
    });
}

#[test]
fn ghsa_x35m_3gp4_4fh5_a_put_shows_no_old_value_and_takes_no_lease_without_permission() {
    let quorate = need!("effects of a put", programs::quorate());
    block_on(async {
        let Guarded { _server, ann, .. } = guarded(&quorate).await;
        let shows = pb::PutRequest {
            prev_kv: true,
            ..put("box")
        };
        // A user who attaches a key to a lease may end it later, and its other keys with it.
        let attaches = pb::PutRequest {
            lease: LEASE,
            ..put("box")
        };
        for request in [shows, attaches] {
            let alone: Result<pb::PutResponse, Failure> = ann.call(grpc::PUT, &request).await;
            assert_eq!(alone.expect_err("refused").message(), DENIED, "{request:?}");
            let within = run(&ann, txn(vec![Request::RequestPut(request.clone())])).await;
            assert_eq!(within, Err(DENIED.into()), "{request:?}");
        }
    });
}

#[test]
fn cve_2023_32082_the_keys_of_a_lease_are_shown_to_those_who_may_read_them() {
    let quorate = need!("keys of a lease", programs::quorate());
    block_on(async {
        let Guarded { _server, ann, .. } = guarded(&quorate).await;
        let mut request = pb::LeaseTimeToLiveRequest {
            id: LEASE,
            keys: true,
        };
        let path = grpc::LEASE_TIME_TO_LIVE;
        let refused: Result<pb::LeaseTimeToLiveResponse, _> = ann.call(path, &request).await;
        assert_eq!(refused.expect_err("refused").message(), DENIED);
        request.keys = false;
        let left: pb::LeaseTimeToLiveResponse = ann.call(path, &request).await.expect("a time");
        assert!(left.ttl > 0 && left.keys.is_empty(), "{left:?}");
    });
}

#[test]
fn ghsa_xg4h_6gfc_h4m8_who_may_read_one_key_may_not_watch_all_that_follow() {
    let quorate = need!("ranges of watches", programs::quorate());
    block_on(async {
        let Guarded { _server, ann, .. } = guarded(&quorate).await;
        let mut watch = ann.open(grpc::WATCH).await.expect("a stream");
        for (end, may) in [
            (&b""[..], true),
            (b"\0", false),
            (b"mine\0", true),
            (b"n", false),
        ] {
            let request = pb::WatchCreateRequest {
                key: "mine".into(),
                range_end: end.into(),
                ..Default::default()
            };
            let request = pb::WatchRequest {
                request_union: Some(RequestUnion::CreateRequest(request)),
            };
            watch.send(&request).await.expect("sent");
            let answer = watch.next::<pb::WatchResponse>().await.expect("an answer");
            let answer = answer.expect("a message");
            assert_eq!(answer.canceled, !may, "{end:?}: {answer:?}");
            assert_eq!(answer.cancel_reason.contains(DENIED), !may, "{answer:?}");
        }

        an_empty_range_end_selects_one_key(&ann).await;
    });
}

/// Encoders omit an empty `range_end`, so these requests are encoded by hand.
async fn an_empty_range_end_selects_one_key(ann: &Grpc) {
    fn field(number: u8, parts: &[&[u8]]) -> Vec<u8> {
        let value = parts.concat();
        [vec![(number << 3) | 2, value.len() as u8], value].concat()
    }
    async fn call<R: Message + Default>(ann: &Grpc, path: &str, request: &[u8]) -> R {
        let answer = ann.call_bytes(path, request.to_vec().into()).await;
        R::decode(answer.expect(path)).expect(path)
    }
    let read = [field(1, &[b"mine"]), field(2, &[])].concat();
    let delete = [field(1, &[b"box"]), field(2, &[])].concat();

    // From revision 1, an open range would first replay the put of `secret`.
    let mut watch = ann.open(grpc::WATCH).await.expect("a stream");
    let create = field(1, &[&read, b"\x18\x01"]);
    watch.send_bytes(create.into()).await.expect("sent");
    let mut next = async || {
        let answer = watch.next::<pb::WatchResponse>().await.expect("an answer");
        answer.expect("a message")
    };
    assert!(!next().await.canceled);
    let events = next().await.events;
    let keys = events
        .iter()
        .flat_map(|event| &event.kv)
        .map(|kv| &kv.key[..]);
    assert_eq!(keys.collect::<Vec<_>>(), [b"mine"]);

    let found: pb::RangeResponse = call(ann, grpc::RANGE, &read).await;
    assert_eq!(found.count, 1, "{found:?}");
    let deleted: pb::DeleteRangeResponse = call(ann, grpc::DELETE_RANGE, &delete).await;
    assert_eq!(deleted.deleted, 1);

    // The value is "1", which is false for `secret`. In a comparison, `range_end` is field 64.
    let compare = field(
        1,
        &[
            b"\x10\x03",
            &field(3, &[b"mine"]),
            &field(7, &[b"1"]),
            b"\x82\x04\x00",
        ],
    );
    let success = [field(1, &[&read]), field(3, &[&delete])].map(|op| field(2, &[&op]));
    let done: pb::TxnResponse = call(ann, grpc::TXN, &[compare, success.concat()].concat()).await;
    let counts = done.responses.iter().map(|op| match &op.response {
        Some(Response::ResponseRange(found)) => found.count,
        Some(Response::ResponseDeleteRange(deleted)) => deleted.deleted,
        other => panic!("{other:?}"),
    });
    assert_eq!(counts.collect::<Vec<_>>(), [1, 0], "{done:?}");
}

#[test]
fn the_gateway_never_acts_as_the_user_of_the_servers_certificate() {
    let quorate = need!("the gateway's identity", programs::quorate());
    let world = World::default();
    let issue = |common_name| {
        world.authority.issue(&CertSpec {
            common_name,
            ..CertSpec::default()
        })
    };
    world.folder.put_pair("server", &issue("root"));
    let server = Launch::new(&quorate).https().flags(world.closed()).start();
    let ctl = Ctl::ours(&quorate, format!("https://{}", server.socket()));
    for line in [
        &["user", "add", "root:x"][..],
        &["auth", "enable"],
        &["put", "foo", "1"],
    ] {
        let done = ctl.run_flagged(&world.ctl_flags(Some("server")), line);
        assert_eq!(done.code, 0, "{line:?}: {done:?}");
    }

    let nameless = world.with(&issue(""));
    for accept in ["", "Accept: application/json\r\n"] {
        let body = r#"{"key":"Zm9v"}"#;
        let request = format!(
            "POST /v3/kv/range HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n{accept}\
             Content-Length: {}\r\n\r\n{body}",
            server.socket(),
            body.len()
        );
        let mut stream = nameless.connect(server.socket()).expect("a connection");
        stream.write_all(request.as_bytes()).expect("sent");
        let mut reply = String::new();
        let end = stream.read_to_string(&mut reply);
        assert!(
            reply.contains("user name is empty"),
            "{accept:?}: {reply} {end:?}"
        );
    }
}
