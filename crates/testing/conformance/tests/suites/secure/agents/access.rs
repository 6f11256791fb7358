//! An agent's token and certificate give only the access of its group, on every route.

use std::sync::atomic::{AtomicBool, Ordering};

use conformance::certs::Issued;
use conformance::grpc;
use conformance::server::HttpReply;
use proto::etcdserverpb as pb;
use proto::methods::{self, Access};
use proto::routes;

use super::super::access::{hex, secret};
use super::*;
use crate::peer_access::peer_paths;

const PROTOCOL: &[&str] = &["quorate-agent/1"];
const PRIVATE: &str = "another-users-value";

/// One request to `/join` on the client port.
fn ask(caller: &Identity, node: &Member, mut request: Value) -> (HttpReply, Issued) {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    request["public_key"] = hex(key.public_key_raw()).into();
    let caller = Identity {
        protocols: PROTOCOL,
        ..caller.clone()
    };
    let reply = wait::for_answer(LIMIT, "a turn", || {
        let reply = caller.http(node.socket(), "POST /join", "", &request.to_string());
        Some(reply.expect("a response")).filter(|reply| ![429, 503].contains(&reply.status))
    });
    let response: Value = serde_json::from_str(&reply.body).unwrap_or_default();
    let issued = Issued {
        certificate: response["chain"].as_str().unwrap_or_default().to_owned(),
        key: key.serialize_pem(),
    };
    (reply, issued)
}

pub(super) fn enroll(node: &Member, token: &str, name: &str) -> Result<Identity, String> {
    let caller = node.identity("m/admin").anonymous(&[]);
    let (reply, issued) = ask(
        &caller,
        node,
        json!({ "name": name, "secret": secret(token) }),
    );
    assert!(!reply.body.contains("PRIVATE KEY"));
    let shown = Some(issued);
    (reply.status == 200)
        .then_some(Identity { shown, ..caller })
        .ok_or(reply.body)
}

/// Tries each row of the tables of methods, routes and peer routes.
fn assert_confined(node: &Member, agent: &Identity, token: &str) {
    let (members, users) = (node.member_count(), node.ctl("user list"));
    agent.put(node, "services/web/1").expect("its own keys");
    grpc::block_on(async {
        let client = agent.connect(node.socket()).await.expect("a connection");
        let rows = methods::ALL.iter().map(|method| method.info());
        for row in rows.filter(|row| row.access == Access::Root) {
            let denied = client.call_bytes(row.path, Default::default()).await;
            let denied = denied.expect_err(row.path);
            assert_eq!(
                denied.message(),
                "etcdserver: permission denied",
                "{}",
                row.path
            );
        }
        for (key, range_end) in [("/shop/a", ""), ("\0", "\0"), ("/", "0"), ("services", "t")] {
            let request = pb::RangeRequest {
                key: key.into(),
                range_end: range_end.into(),
                ..Default::default()
            };
            let read = client.call::<_, pb::RangeResponse>("/etcdserverpb.KV/Range", &request);
            assert_eq!(
                read.await.expect_err(key).message(),
                "etcdserver: permission denied"
            );
        }
        let role = pb::AuthRoleGetRequest {
            role: "quorate-pki".into(),
        };
        let read = client.call::<_, pb::AuthRoleGetResponse>("/etcdserverpb.Auth/RoleGet", &role);
        read.await.expect_err("the records");
    });
    agent.put(node, "/shop/a").expect_err("another user's key");

    let with_protocol = Identity {
        protocols: PROTOCOL,
        ..agent.clone()
    };
    for route in routes::ALL {
        let path = route.path().text();
        for (method, rest, body) in [
            ("GET", "", ""),
            ("GET", "/shop/a", ""),
            ("GET", "?prefix=/shop/&q=a", ""),
            ("POST", "", r#"{"command":"token-create","ttl":60}"#),
            ("POST", "kv/range", r#"{"key":"AA==","range_end":"AA=="}"#),
        ] {
            let target = format!("{method} {path}{rest}");
            let send = |caller: &Identity| {
                let reply = caller.http(node.socket(), &target, "X-Quorate-Console: 1\r\n", body);
                reply.expect(&target)
            };
            let reply = send(agent);
            assert!(
                route.administers().is_none() || reply.status != 200,
                "{target}"
            );
            // The value in Base64, and its key.
            for part in [
                PRIVATE,
                "YW5vdGhlci11c2Vycy12YWx1",
                "L3Nob3AvY",
                "PRIVATE KEY",
            ] {
                assert!(!reply.body.contains(part), "{target}: {}", reply.body);
            }
            for caller in [&with_protocol, &agent.anonymous(PROTOCOL)] {
                assert_eq!(send(caller).status, 401, "{target}");
            }
        }
    }

    let peer = Identity::peer(node);
    let on_peer_port = [&[][..], PROTOCOL].map(|protocols| Identity {
        protocols,
        ..peer.showing(agent)
    });
    for path in peer_paths() {
        for caller in on_peer_port.iter().chain([&peer.anonymous(PROTOCOL)]) {
            let target = format!("POST {path}");
            assert_eq!(caller.status(node.peer_socket(), &target), None, "{path}");
        }
    }
    let url = format!("https://{}", Member::at(9).peer_socket());
    let as_member = json!({ "secret": secret(token), "claim": "c", "name": "n", "peer_url": url, "commit": true, "will_vote": true });
    let joining = peer.anonymous(&[conformance::identity::JOIN_PROTOCOL]);
    let reply = joining.http(node.peer_socket(), "POST /join", "", &as_member.to_string());
    assert_has(&reply.expect("a response").body, "does not know this token");
    assert_eq!(
        (node.member_count(), node.ctl("user list")),
        (members, users)
    );
}

#[test]
fn an_agent_gets_no_member_no_ca_key_no_peer_route_and_no_other_keys_even_after_a_restore() {
    let [mut one] = cluster("");
    one.issue("shop");
    one.ctl(&format!("put /shop/a {PRIVATE}"));
    let [token, revoked] = ["apps", "apps"].map(|group| agent_token(&one, group));
    let [agent, lost] = ["a", "lost"].map(|name| enroll(&one, &token, name).expect(name));
    one.ctl("snapshot save saved.db");
    let later = enroll(&one, &agent_token(&one, "shop"), "later").expect("a certificate");
    assert_confined(&one, &agent, &token);

    // Only an agent's own certificate is renewed, and only an agent's token enrolls.
    assert_has(
        &enroll(&one, &one.token(), "b").err().expect("a refusal"),
        "does not know",
    );
    for (caller, name) in [
        (&one.identity("shop"), "shop"),
        (&agent, "b"),
        (&agent.anonymous(&[]), "a"),
    ] {
        assert_eq!(ask(caller, &one, json!({ "name": name })).0.status, 400);
    }
    one.ctl("user grant-role agent/apps root");
    assert_has(
        &enroll(&one, &token, "b").err().expect("a refusal"),
        "has the role root",
    );

    one.ok("cert revoke --host lost --keep-token --dir m");
    one.ok(&format!("token revoke {revoked} --dir m"));
    one.kill();
    one.delete("m/data");
    one.ok(&format!(
        "etcdutl snapshot restore saved.db --data-dir m/data --name one --initial-cluster one={0} \
         --initial-advertise-peer-urls {0}",
        one.peer_url()
    ));
    one.restart();
    let mut two = Member::at(2);
    two.join(&one);
    for node in [&one, &two] {
        assert!(lost.is_locked_out(node));
        assert_has(
            &ask(&lost, node, json!({ "name": "lost" })).0.body,
            "was revoked",
        );
        assert_has(
            &enroll(node, &token, "lost").err().expect("a refusal"),
            "was revoked",
        );
        assert_has(
            &enroll(node, &revoked, "b").err().expect("a refusal"),
            "was revoked",
        );
        assert_confined(node, &agent, &token);
    }

    // The restore has removed this group. The user `shop` is another one.
    later.put(&one, "/shop/a").expect_err("no user");
    assert_has(
        &ask(&later, &one, json!({ "name": "later" })).0.body,
        "no longer exists",
    );
    agent_token(&one, "shop");
    later
        .put(&one, "services/web/2")
        .expect("its group is back");
}

#[test]
fn three_thousand_enrollments_change_no_permission_and_fail_no_other_client() {
    let [one] = cluster("");
    let (shop, token) = (one.issue("shop"), agent_token(&one, "apps"));
    let state = || (one.ctl("auth status"), files(&one.path("m/pki")));
    let before = state();
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                shop.put(&one, "/shop/a").expect("another client's write");
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        let (one, token) = (&one, &token);
        let batches = Vec::from_iter((0..20).map(|batch| {
            scope.spawn(move || {
                let names = (0..150).map(|number| format!("h{batch}-{number}"));
                Vec::from_iter(names.map(|name| enroll(one, token, &name).expect(&name)))
            })
        }));
        let batches = Vec::from_iter(batches.into_iter().map(|batch| batch.join()));
        is_done.store(true, Ordering::Relaxed);
        writer.join().expect("no write fails");
        for (number, batch) in batches.into_iter().enumerate() {
            let batch = batch.expect("all enroll");
            batch[149]
                .put(one, &format!("services/web/{number}"))
                .expect("access");
        }
    });
    assert!(state() == before);
    assert_eq!(one.list("cert").len(), 1);
}
