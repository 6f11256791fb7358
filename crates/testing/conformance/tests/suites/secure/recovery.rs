//! `recover`, `rejoin`, restores and the rollback to etcd, with managed certificates.

use super::*;

pub fn backup_url(node: &Member) -> String {
    fs::create_dir_all(node.path("backups")).expect("a directory");
    format!("file://{}", node.path("backups").display())
}

/// Restores as soon as the node's repository has the requested point.
pub fn restore(node: &Member, flags: &str) {
    let line = format!("backup restore --from {} {flags}", backup_url(node));
    wait::until(LIMIT, &line, || {
        run(node.quorate(&line).arg("--dry-run")).code == 0
    });
    node.ok(&line);
}

/// Recovers and starts a stopped member. Returns the printed command for the others.
fn recover(node: &mut Member) -> String {
    let said = node.ok("recover --yes --dir m");
    assert_has(&said, "What may be lost");
    assert_has(&node.restart(), "1 voter");
    let mut commands = said
        .lines()
        .filter_map(|line| line.strip_prefix("  on ")?.split_once(": quorate "));
    commands.next().expect(&said).1.to_owned()
}

#[test]
fn the_printed_commands_rebuild_a_cluster_that_has_lost_its_quorum() {
    let [mut one, mut two, mut three] = cluster("");
    let (shop, revoked) = (two.issue("shop"), two.issue("revoked"));
    two.ok("cert revoke revoked --dir m");
    two.ctl("put a b");
    two.fails("recover --yes --dir m", "a quorum is alive");
    [&mut one, &mut two, &mut three]
        .into_iter()
        .for_each(Member::kill);
    let (data, conf) = (files(&two.path("m/data")), read(two.path("m/etcd.conf")));
    assert_has(&two.ok("recover --dry-run --dir m"), "from its own data");
    two.fails("recover --dir m", "--yes");
    assert!(files(&two.path("m/data")) == data);
    let join = recover(&mut two);
    assert_eq!(join, "join --set-aside");
    assert_eq!(read(two.path("m/etcd.conf")), conf);

    // The old members return with valid certificates, and would form a quorum of their own.
    for old in [&mut one, &mut three] {
        old.refuses("join", "was replaced by cluster");
    }
    assert_eq!(two.ctl("get a"), "a\nb\n");
    assert_eq!(two.member_count(), 1);
    let former = Identity::peer(&one);
    assert_eq!(
        former.status(two.peer_socket(), "POST /members/promote/1"),
        Some(412)
    );

    three.kill();
    one.kill();
    one.start(&join);
    three.delete("m/data");
    three.start("join");
    assert_eq!(two.member_count(), 3);
    two.until_healthy();
    for node in [&one, &two, &three] {
        assert_eq!(node.ctl("get a"), "a\nb\n");
        shop.put(node, "/shop/a").expect("its files still work");
        wait::until(LIMIT, "the revocation", || revoked.is_locked_out(node));
    }
}

#[test]
fn a_backup_is_restored_into_a_cluster_with_new_cas() {
    let [mut one, mut two] = [1, 2].map(Member::at);
    one.start(&format!("init --set ETCD_BACKUP_URL={}", backup_url(&one)));
    let (shop, token) = (one.issue("shop"), one.token());
    one.ctl("put /shop/a b");
    restore(&one, "--revision 2 --data-dir new/data");
    one.kill();
    one.delete("m");
    fs::rename(one.path("new"), one.path("m")).expect("a directory");
    one.refuses("init", "--use-existing-data");
    one.start("init --use-existing-data");
    assert!(shop.is_locked_out(&one) && one.list("cert").is_empty());
    two.refuses(&format!("join {token}"), "another CA");
    two.join(&one);
    two.ok("cert issue shop --dir m");
    assert_eq!(
        two.ok(&format!("etcdctl get /shop/a {}", two.client_flags("shop"))),
        "/shop/a\nb\n"
    );
}

#[test]
fn etcd_runs_with_the_same_configuration_and_certificates_after_a_rollback() {
    let etcd = need!(SUITE, programs::etcd_reference());
    // This saves the downgrade steps from 3.7.
    let version = "--set ETCD_VERSION_FOR_PEERS=3.5";
    let ([one], mut two) = (cluster(version), Member::at(2));
    two.start(&format!("join {} {version}", one.token()));
    let (shop, revoked) = (two.issue("shop"), two.issue("revoked"));
    two.ok("cert revoke revoked --dir m");
    two.ctl("put a b");
    let mut nodes = [one, two];
    wait::until(LIMIT, "the CRL", || {
        read(nodes[0].path("m/pki/revoked.json")) != "{}"
    });
    nodes.iter_mut().for_each(Member::kill);
    for node in &mut nodes {
        assert_has(
            &node.ok("migrate back --data-dir m/data --to 3.5"),
            "does not renew",
        );
        let mut shell = node.wrapped("", "sh".as_ref(), "-ac");
        shell.arg(r#". m/etcd.conf; exec "$0""#).arg(&etcd.path);
        node.spawn_command(&mut shell).expect("etcd starts");
    }
    for node in &nodes {
        wait::until(LIMIT, "etcd", || shop.put(node, "/shop/a").is_ok());
        assert_eq!(node.ctl("get a"), "a\nb\n");
        assert_has(
            shop.put(node, "a").expect_err("another prefix").message(),
            "permission denied",
        );
        assert!(revoked.is_locked_out(node));
    }
    nodes.iter_mut().for_each(Member::respawn);
    for node in &mut nodes {
        node.ready();
        assert_eq!(node.list("cert").len(), 2, "etcd has kept the records");
    }
}

#[test]
fn a_member_that_missed_a_revocation_keeps_it_when_it_returns_to_an_earlier_point() {
    let storage = Member::at(9);
    let url = backup_url(&storage);
    let [mut one, mut two, mut three] = cluster(&format!("--set ETCD_BACKUP_URL={url}"));
    let shop = one.issue("shop");
    three.ctl("put a b");
    three.kill();
    one.ctl("get a");
    one.ok("cert revoke shop --dir m");
    one.ctl("put a c");
    restore(&storage, "--revision 3 --dry-run");
    one.kill();
    two.kill();

    three.ok("recover --revision 2 --yes --dir m");
    three.restart();
    assert_eq!(three.ctl("get a"), "a\nb\n");
    assert!(shop.is_locked_out(&three));
}
