//! `quorate cert issue`, `list`, `renew` and `revoke`.

use conformance::grpc;
use proto::etcdserverpb as pb;

use super::*;

fn states(node: &Member, name: &str) -> String {
    let rows = node.list("cert");
    let rows = rows.iter().filter(|row| row["name"] == name);
    let mut states: Vec<_> = rows.filter_map(|row| row["state"].as_str()).collect();
    states.sort();
    states.join(" ")
}

#[test]
fn a_certificate_has_its_permissions_until_it_is_revoked_on_all_members() {
    let [one, mut two] = cluster("");
    one.ok("cert issue shop --readwrite /shop/ --read /shared/ --ttl 2d --dir m");
    let (first, other) = (one.identity("shop"), two.issue("other"));
    first.put(&two, "/shop/a").expect("its prefix");
    for key in ["/shop", "/shop0", "/shared/a"] {
        assert_has(
            first.put(&two, key).expect_err(key).message(),
            "permission denied",
        );
    }
    one.ok(&format!(
        "etcdctl get --prefix /shared/ {}",
        one.client_flags("shop")
    ));
    for (line, cause) in [
        ("issue shop --role root", "already exists"),
        ("issue new --readwrite=", "needs a prefix"),
        ("issue new --role missing", "does not exist"),
        ("issue new --read /a --ttl soon", "expected a duration"),
        ("issue new --read /a --ttl 9999d", "3650d"),
        ("renew new", "no renewable certificate"),
        ("revoke new", "no issued certificate"),
    ] {
        one.fails(&format!("cert {line} --dir m"), cause);
    }
    assert_eq!(one.ctl("user list"), "other\nroot\nshop\n");

    let status = run(&mut two.quorate("status --dir m --command-timeout 30s"));
    assert_eq!(status.code, 1, "{status:?}");
    assert_has(&status.out, "certificate of shop expires within 2 day");
    assert_has(&status.out, "quorate cert renew shop");
    one.ok("cert renew shop --dir m");
    one.identity("shop")
        .put(&one, "/shop/a")
        .expect("the new files");
    two.until_healthy();
    assert_eq!(states(&two, "shop"), "renewed valid");
    let second = one.identity("shop");
    first
        .put(&two, "/shop/a")
        .expect("it is valid until it expires");

    grpc::block_on(async {
        let connection = second.connect(two.socket()).await.expect("a connection");
        let unaffected = other.connect(two.socket()).await.expect("a connection");
        let mut watch = connection.open(grpc::WATCH).await.expect("a stream");
        let create = pb::WatchCreateRequest {
            key: "/shop/a".into(),
            ..Default::default()
        };
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        watch
            .send(&pb::WatchRequest { request_union })
            .await
            .expect("a request");
        let created = watch.next::<pb::WatchResponse>().await.expect("a response");
        assert!(created.is_some_and(|response| response.created && !response.canceled));
        one.ok("cert revoke shop --dir m");
        let end = tokio::time::timeout(Duration::from_secs(20), watch.next_bytes()).await;
        end.expect("the watch ends")
            .expect_err("its connection is closed");
        unaffected.put("/other/a", "").await.expect("it stays open");
    });
    two.restart();
    for node in [&one, &two] {
        assert!(first.is_locked_out(node) && second.is_locked_out(node));
    }
    assert_eq!(states(&two, "shop"), "revoked revoked");
    one.fails("cert renew shop --dir m", "not a renewable certificate");
    one.ok("cert issue shop --out again --dir m");
    one.identity("again")
        .put(&one, "/shop/a")
        .expect("a new key");
}

/// `scripts/make-managed-fixture.sh` has written the fixture. The expected states follow the clock.
#[test]
fn a_released_managed_directory_still_opens() {
    let mut one = Member::at(1);
    programs::unpack_fixture("managed-1", &one.path(""));
    let home = one.path("").canonicalize().expect("a directory");
    for name in ["m/etcd.conf", "m/etcdctl.conf"] {
        let text = read(one.path(name))
            .replace("/FIXTURE", home.to_str().expect("UTF-8"))
            .replace("127.0.0.1:12379", &one.socket().to_string())
            .replace("127.0.0.1:12380", &one.peer_socket().to_string());
        one.write(name, text);
    }
    one.start("init");
    assert_eq!(one.ctl("get /shop/a"), "/shop/a\nb\n");
    assert_eq!(states(&one, "revoked"), "revoked");
    assert!(one.identity("revoked").is_locked_out(&one));
    let rows = one.list("cert");
    let shop = rows
        .iter()
        .find(|row| row["name"] == "shop")
        .expect("a row");
    let is_valid = shop["expires"].as_u64() >= Some(now());
    assert_eq!(shop["state"], if is_valid { "valid" } else { "expired" });
    assert_eq!(one.identity("shop").put(&one, "/shop/a").is_ok(), is_valid);
    // Before any addition, which deletes the records that have long expired.
    assert_eq!(one.list("token").len(), 2);
    one.ok(&format!(
        "token revoke {} --dir m",
        read(one.path("token.txt")).trim()
    ));
    one.ok("cert renew shop --dir m");
    one.identity("shop")
        .put(&one, "/shop/a")
        .expect("the stored CA signs");
}
