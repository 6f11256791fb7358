//! The names and keys that particular clients need, and warnings about surprising input.

use super::*;

#[test]
fn certificates_have_the_names_and_keys_that_clients_need() {
    let [mut one, mut two] = [1, 2].map(Member::at);
    two.refuses(
        "init --set ETCD_MANAGED_CERT_HOSTS=lb.example:2379",
        "omit the scheme and the port",
    );
    one.write("password", "secret \n");
    let said = one.start(&format!(
        "init --name one --set ETCD_MANAGED_CERT_HOSTS=LB.example,127.0.0.9 --set ETCD_ROOT_PASSWORD_FILE={}",
        one.path("password").display()
    ));
    assert_has(&said, "disables the v2 API");
    assert_has(&said, "ends with white space");
    // OpenResty checks even an address as a host name.
    for check in [
        "host 127.0.0.1",
        "host one",
        "host lb.example",
        "ip 127.0.0.9",
    ] {
        let line = format!("x509 -in m/pki/server.pem -noout -check{check}");
        assert_has(&ok(&mut one.tool("openssl", &line)), "does match");
    }

    one.ok("cert issue shop --readwrite /shop/ --rsa --dir m");
    one.ok("cert renew shop --dir m");
    assert_has(&read(one.path("shop/client.key")), "BEGIN RSA");
    one.identity("shop")
        .put(&one, "/shop/a")
        .expect("an RSA key");
    for (name, prefix, warns) in [
        ("a", "/a/*", true),
        ("b", "/a/,/b/", true),
        ("c", "/c/", false),
    ] {
        let answer = run(&mut one.quorate(&format!("cert issue {name} --read {prefix} --dir m")));
        assert_eq!(
            (answer.code, answer.err.contains("no wildcards")),
            (0, warns),
            "{answer:?}"
        );
    }
    one.fails("cert renew c --rsa --dir m", "not an RSA key");
    one.fails(
        "cert issue edge --proxy --role root --dir m",
        "no permissions",
    );
    one.ok("cert issue edge --proxy --dir m");
    one.ok("cert revoke edge --dir m");
    assert!(one.identity("edge").is_locked_out(&one));
    for verb in ["issue", "renew"] {
        assert_has(&one.ok(&format!("cert {verb} --help")), "--out DIR");
    }
}

#[test]
fn files_renewed_during_a_rotation_do_not_trust_the_old_ca() {
    let [one] = cluster("");
    one.ok("cert issue shop --readwrite /shop/ --dir m");
    one.write("former.pem", read(one.path("m/pki/server.pem")));
    let trusts_former =
        || run(&mut one.tool("openssl", "verify -CAfile shop/ca.crt former.pem")).code == 0;
    assert!(trusts_former());

    one.ok("cert rotate-ca --dir m");
    one.ok("cert renew shop --dir m");
    assert!(!trusts_former());
    one.identity("shop").put(&one, "/shop/during").unwrap();

    one.ok("cert rotate-ca --finish --force --dir m");
    one.identity("shop").put(&one, "/shop/after").unwrap();
}

#[test]
fn a_deleted_users_certificates_never_work_again() {
    let [one] = cluster("");
    one.ok("cert issue bob --role root --dir m");
    one.ok("cert issue bob --proxy --out proxy --dir m");
    one.ctl("user delete bob");

    one.ctl("user add bob --no-password");
    one.ctl("user grant-role bob root");
    assert!(one.identity("bob").is_locked_out(&one));
    one.ok("cert issue bob --out second --dir m");
    one.identity("second").put(&one, "a").unwrap();
    let states = || {
        let rows = one.list("cert");
        let count = |state: &str| rows.iter().filter(|row| row["state"] == state).count();
        (count("valid"), count("revoked"))
    };
    assert_eq!(states(), (2, 1), "a proxy's certificate names no user");

    // Neither a refused deletion nor one by a user without the right revokes anything.
    one.ok("cert issue monitor --dir m");
    let flags = one.client_flags("monitor");
    one.fails(
        &format!("etcdctl user delete bob {flags}"),
        "permission denied",
    );
    assert_eq!(states(), (3, 1));

    let flags = one.client_flags("second");
    one.ok(&format!("etcdctl user delete bob {flags}"));
    assert_eq!(states(), (2, 2), "a user may delete itself");
}

#[test]
fn a_user_without_permissions_reads_metrics_but_no_keys() {
    let [one] = cluster("");
    one.ok("cert issue monitor --dir m");
    let monitor = one.identity("monitor");
    assert_eq!(monitor.status(one.socket(), "GET /metrics"), Some(200));
    let read = format!("etcdctl get a {}", one.client_flags("monitor"));
    one.fails(&read, "permission denied");
}
