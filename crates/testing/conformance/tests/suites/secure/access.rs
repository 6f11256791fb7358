//! Access with each kind of certificate or without one, and the storage of secrets.

use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;

use super::identity::JOIN_PROTOCOL;
use super::*;

pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A token is Bech32m: one byte for the format, 32 for the pin, and 16 for the secret.
fn secret_bytes(token: &str) -> Vec<u8> {
    let digit = |c| "qpzry9x8gf2tvdw0s3jn54khce6mua7l".find(c).expect("Bech32");
    let digits = token["quorate1".len()..].chars().map(digit);
    let bits: String = digits.map(|digit| format!("{digit:05b}")).collect();
    let byte = |at: usize| u8::from_str_radix(&bits[at * 8..][..8], 2).expect("bits");
    (33..49).map(byte).collect()
}

pub fn secret(token: &str) -> String {
    hex(&secret_bytes(token))
}

#[test]
fn a_peer_certificate_works_only_on_the_peer_port_and_only_for_its_member() {
    let [one, mut two] = cluster("");
    let (peer, root) = (Identity::peer(&two), one.identity("m/admin"));
    assert_eq!(peer.status(one.peer_socket(), "GET /members"), Some(200));
    let (own, other) = (two.id(), one.id());
    let listed = peer
        .http(one.peer_socket(), "GET /members", "", "")
        .expect("a response");
    let cluster_id = listed.header("X-Etcd-Cluster-ID").expect("a header");
    let namesake = one.issue(&format!("member-{own}@{cluster_id}"));
    let server = Identity::load(
        &two.path("m/pki"),
        ["client-ca.crt", "server.pem", "server.pem"],
    );
    for client in [&root, &namesake, &server, &peer.anonymous(&[])] {
        assert_eq!(
            peer.showing(client)
                .status(one.peer_socket(), "GET /members"),
            None
        );
    }
    assert!(peer.is_locked_out(&one));
    assert!(root.anonymous(&[]).is_locked_out(&one));
    server
        .put(&one, "a")
        .expect_err("a server certificate names no user");

    let status = |target: &str, from: &str| {
        let reply = peer.http(
            one.peer_socket(),
            target,
            &format!("X-Server-From: {from}\r\n"),
            "",
        );
        reply.expect("a response").status
    };
    for target in ["POST /raft", "POST /raft/snapshot", "GET /members"] {
        assert_ne!(status(target, &own), 401, "{target}");
        assert_eq!(status(target, &other), 401, "{target}");
    }
    assert_eq!(
        status(&format!("GET /raft/stream/message/{other}"), &own),
        401
    );

    assert_has(&two.ok("leave --dir m"), "1 voter and tolerates no failure");
    assert_eq!(two.until_exit(), 0);
    assert!(!two.path("m/pki").exists() && !two.path("m/admin").exists());
    one.fails("leave --dir m", "last voter");
    one.ctl("put a b");
    assert_has(&two.join(&one), "2 voters");
    assert_eq!(two.ctl("get a"), "a\nb\n");
    for target in [
        "POST /raft",
        "POST /raft/snapshot",
        "GET /members",
        "GET /version",
    ] {
        for node in [&one, &two] {
            assert_eq!(
                peer.status(node.peer_socket(), target),
                Some(403),
                "{target}"
            );
        }
    }
}

#[test]
fn a_caller_without_a_certificate_reaches_only_the_join_route_at_a_limited_rate() {
    let [one] = cluster("");
    let peer = Identity::peer(&one);
    let caller = peer.anonymous(&[JOIN_PROTOCOL]);
    let hello = caller
        .http(one.peer_socket(), "GET /join", "", "")
        .expect("a response");
    assert!(
        hello.status == 200 && !hello.body.contains("PRIVATE"),
        "{hello:?}"
    );
    for target in [
        "GET /members",
        "GET /version",
        "POST /raft",
        "GET /join/../members",
        "PUT /join",
    ] {
        assert_eq!(
            caller.status(one.peer_socket(), target),
            Some(401),
            "{target}"
        );
    }
    let mixed = peer.anonymous(&["http/1.1", JOIN_PROTOCOL]);
    assert_eq!(mixed.status(one.peer_socket(), "GET /members"), None);
    let client = one.identity("m/admin").anonymous(&[JOIN_PROTOCOL]);
    assert_eq!(client.status(one.socket(), "GET /version"), None);

    let request = |secret: &str| {
        let url = format!("https://{}", Member::at(2).peer_socket());
        json!({ "secret": secret, "claim": "c", "name": "n", "peer_url": url, "commit": true, "will_vote": true })
    };
    for (body, cause) in [
        ("{".to_owned(), "invalid join request"),
        (
            request(&"0".repeat(5000)).to_string(),
            "invalid join request",
        ),
        (request("").to_string(), "does not know this token"),
        (
            request(&secret(&one.token())).to_string(),
            "cannot connect back",
        ),
    ] {
        let reply = caller
            .http(one.peer_socket(), "POST /join", "", &body)
            .expect("a response");
        assert!(
            reply.status == 400 && reply.body.contains(cause),
            "{reply:?}"
        );
    }

    let status = || caller.status(one.peer_socket(), "GET /join");
    wait::until(LIMIT, "the rate limit", || {
        (0..200).any(|_| status() == Some(429))
    });
    assert_eq!(peer.status(one.peer_socket(), "GET /members"), Some(200));
    assert_eq!(one.member_count(), 1);
    wait::until(LIMIT, "the end of the limit", || status() == Some(200));
}

#[test]
fn only_root_manages_tokens_and_certificates_and_the_issuer_chooses_the_names() {
    let [one] = cluster("");
    one.issue("shop");
    for line in [
        "token create",
        "token list",
        "cert issue more --role root",
        "cert renew shop",
        "cert revoke shop",
        "cert rotate-ca",
        "etcdctl role get quorate-pki",
    ] {
        one.fails(
            &format!("{line} {}", one.client_flags("shop")),
            "permission denied",
        );
    }
    let (root, key) = (
        one.identity("m/admin"),
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"),
    );
    let send = |headers, field: &str, value| {
        let key = hex(key.public_key_raw());
        let mut body =
            json!({ "command": "cert-issue", "name": "a", "public_key": key, "ttl": 60 });
        body[field] = value;
        let reply = root.http(
            one.socket(),
            "POST /quorate/pki",
            headers,
            &body.to_string(),
        );
        reply.expect("a response").status
    };
    assert_eq!(send("", "hosts", json!(["127.0.0.1"])), 400);
    assert_eq!(send("", "is_ca", json!(true)), 400);
    assert_eq!(send("", "name", json!("a,CN=root")), 400);
    for page in [
        "Origin: https://example.com\r\n",
        "Sec-Fetch-Site: same-origin\r\n",
    ] {
        assert_eq!(send(page, "name", json!("a")), 403, "{page}");
    }
    assert_eq!(send("", "name", json!("a")), 200);
    assert_eq!(one.list("cert").len(), 2);
}

#[test]
fn a_client_without_a_certificate_can_be_allowed_and_needs_a_password() {
    let [one] = cluster("--set ETCD_CLIENT_CERT_OPTIONAL=true");
    one.issue("shop")
        .put(&one, "/shop/a")
        .expect("certificates still work");
    one.ctl("user add ann:secret");
    one.ctl("user grant-role ann shop");
    let flags = format!("--endpoints https://{} --cacert shop/ca.crt", one.socket());
    let put = format!("etcdctl put /shop/a b --dial-timeout 30s {flags}");
    one.ok(&format!("{put} --user ann:secret"));
    one.fails(&format!("{put} --user ann:wrong"), "authentication failed");
    one.fails(&put, "user name is empty");
    one.fails(&format!("token create {flags}"), "user name is empty");
    one.ctl("auth disable");
    let anonymous = one.identity("shop").anonymous(&[]);
    anonymous
        .put(&one, "a")
        .expect_err("the option needs authentication");
}

#[test]
fn no_ca_key_or_token_secret_is_in_the_data_a_snapshot_a_backup_or_a_log() {
    const MARKER: &str = "a-value-that-the-search-must-find";
    let [mut one, mut two] = [1, 2].map(Member::at);
    let url = recovery::backup_url(&one);
    let flags = format!("--set ETCD_BACKUP_URL={url} --set ETCD_LOG_LEVEL=debug");
    one.start(&format!("init {flags}"));
    let (tokens, mut secrets) = ([one.token(), one.token()], vec![b"PRIVATE KEY".to_vec()]);
    two.start(&format!("join {} {flags}", tokens[0]));
    for token in tokens {
        secrets.extend([secret_bytes(&token), secret(&token).into(), token.into()]);
    }
    for line in ["cert rotate-ca --dir m", "cert rotate-ca --finish --dir m"] {
        let cas: Value =
            serde_json::from_str(&read(one.path("m/pki/authority.json"))).expect("JSON");
        for pem in ["peer", "client"].map(|ca| cas[ca]["key"].as_str().expect("a key")) {
            let der = PrivateKeyDer::from_pem_slice(pem.as_bytes()).expect("a key");
            let scalar = &der.secret_der()[36..68];
            secrets.extend([scalar.into(), pem.lines().nth(2).expect("a line").into()]);
        }
        one.ok(line);
    }
    one.ctl(&format!("put a {MARKER}"));
    two.ctl("get a");
    one.ctl("snapshot save saved.db");
    // Backups are compressed, so their restored form is searched too.
    recovery::restore(&one, "--revision 2 --snapshot restored.db");
    for node in [&mut one, &mut two] {
        let log = node.last_log();
        node.kill();
        node.write("log", log);
    }
    let data = [
        one.path("m/data"),
        two.path("m/data"),
        one.path("saved.db"),
        one.path("restored.db"),
    ];
    let others = [
        one.path("backups"),
        one.path("log"),
        two.path("log"),
        two.path("m/setup.json"),
    ];
    for path in data.iter().chain(&others) {
        // Most of a preallocated log is zeros.
        let blocks = files(path);
        let blocks = blocks.values().flat_map(|file| file.chunks(4096));
        let bytes = blocks
            .filter(|block| **block != [0; 4096])
            .collect::<Vec<_>>()
            .concat();
        let has = |part: &[u8]| bytes.windows(part.len()).any(|window| window == part);
        assert!(others.contains(path) || has(MARKER.as_bytes()), "{path:?}");
        assert_eq!(
            secrets.iter().position(|secret| has(secret)),
            None,
            "{path:?}"
        );
    }
}
