//! A revocation either takes full effect, or fails and changes nothing.

use super::access::enroll;
use super::*;

#[test]
fn a_revocation_returns_when_connections_instances_and_the_token_are_gone() {
    let [one, two] = cluster("");
    let token = agent_token(&one, "apps --read /secret");
    let host = Host::join(11, &token);
    (host.home).write(
        "a/services.d/web.yaml",
        "name: web\nid: a\nport: 80\nttl: 1h\n",
    );
    host.until_resolved("web", "127.0.0.11");
    ok(&mut host.command("service drain web a"));
    ok(&mut host.command("etcdctl put services/web/static 10.0.0.1:80"));
    ok(&mut host.command("host drain --command-timeout 60s"));
    one.ctl("put services/web/other 10.0.0.2:80");
    let mut watchers = [&one, &two].map(|node| {
        let mut watch = host.command("etcdctl watch /secret/password --rev 1");
        Process::spawn(watch.env("ETCDCTL_ENDPOINTS", node.client_url()))
    });
    one.ctl("put /secret/password first");
    for watcher in &mut watchers {
        watcher.until("first").expect("it watches");
    }

    one.ok("cert revoke --host app11 --dir m");
    one.ctl("put /secret/password second");
    let left = one.ctl("get services/ --prefix --keys-only");
    assert_eq!(left.trim(), "services/web/other");
    assert_eq!(one.ctl("lease list").trim(), "found 0 leases");
    let listed = until_listed(&one, "app11", "state", "revoked");
    assert_eq!(listed["drain"], Value::Null);
    assert_has(
        &enroll(&one, &token, "alias").err().expect("a refusal"),
        "revoked",
    );
    host.until_status("was revoked");
    assert!(watchers.iter().all(|one| !one.log().contains("second")));
}

#[test]
fn an_unknown_or_ambiguous_name_and_a_shared_token_need_a_decision() {
    let [one] = cluster("");
    let [apps, db] = ["apps", "db"].map(|group| agent_token(&one, group));
    let hosts = [(&apps, "ubuntu"), (&db, "ubuntu"), (&apps, "app7")];
    let hosts = hosts.map(|(token, name)| enroll(&one, token, name).expect(name));
    let locked_out = || hosts.each_ref().map(|host| host.is_locked_out(&one));
    let tokens = one.list("token");
    for (flags, cause) in [
        ("--host app7.example.org", "Did you mean apps/app7?"),
        ("--host db/app7", "knows no host"),
        ("--group ap", "knows no group"),
        ("--host ubuntu", "apps/ubuntu, db/ubuntu"),
        ("--host apps/ubuntu", "serves 1 other host."),
        ("--host a/b/c", "invalid name"),
        ("--host app7 --keep-token --revoke-token", "only one of"),
        ("--group apps --keep-token", "require --host"),
    ] {
        one.fails(&format!("cert revoke {flags} --dir m"), cause);
    }
    assert_eq!((locked_out(), one.list("token")), ([false; 3], tokens));

    one.ok("cert revoke --host apps/ubuntu --keep-token --dir m");
    assert_eq!(locked_out(), [true, false, false]);
    one.ok("cert revoke --host later --force --dir m");
    assert!(enroll(&one, &apps, "later").is_err());
    let new = enroll(&one, &apps, "new").expect("the token was kept");

    one.ok("cert revoke --host app7 --revoke-token --dir m");
    assert_eq!(locked_out(), [true, false, true]);
    assert!(enroll(&one, &apps, "newer").is_err() && !new.is_locked_out(&one));
    one.ok("cert revoke --group db --dir m");
    until_listed(&one, "db/ubuntu", "state", "revoked");
}
