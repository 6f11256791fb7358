//! Founders whose options differ only in `--initial-cluster-token`.

use super::*;

const KIND: &[&str] = &["token-differs"];

fn start_with_token(cluster: &mut Cluster, member: usize, token: &str, flags: &[&str]) {
    let initial = cluster.initial_cluster();
    let own = [
        "--initial-cluster",
        &initial,
        "--initial-cluster-token",
        token,
    ];
    cluster.start_with(member, &[&own, flags].concat());
}

/// Waits until `status` blames the token of `member`, when it asks the members `asked`.
fn expect_blamed(ours: &Program, cluster: &Cluster, asked: &[usize], code: i32, member: usize) {
    let addresses = Vec::from_iter(asked.iter().map(|it| cluster.address(*it).to_string()));
    let report = expect(ours, &addresses.join(","), code, KIND);
    let finding = &report["findings"][0];
    assert_eq!(finding["values"][0], cluster.members[member].peer_url());
    let message = finding["message"].as_str().unwrap();
    assert!(message.contains("--initial-cluster-token"), "{message}");
}

fn follow_advice(cluster: &mut Cluster, member: usize, token: &str) {
    cluster.kill(member);
    let dir = cluster.data_dir(member);
    std::fs::rename(&dir, dir.with_extension("old")).unwrap();
    start_with_token(cluster, member, token, &[]);
    cluster.wait_ready(member).unwrap();
}

#[test]
fn both_sides_name_the_token_of_the_member_that_is_left_out() {
    let ours = &need!(SUITE, programs::quorate());
    let mut cluster = Cluster::unstarted(ours, 3);
    for (member, token) in ["a", "a", "b"].into_iter().enumerate() {
        start_with_token(&mut cluster, member, token, &[]);
    }
    expect_blamed(ours, &cluster, &[0], 1, 2);
    expect_blamed(ours, &cluster, &[2], 2, 2);
    expect_blamed(ours, &cluster, &[2, 1, 0], 1, 2);

    // The stored IDs still come from the old token.
    cluster.kill(2);
    start_with_token(&mut cluster, 2, "a", &[]);
    expect_blamed(ours, &cluster, &[2], 2, 2);

    follow_advice(&mut cluster, 2, "a");
    expect(ours, &cluster.address(2).to_string(), 0, &[]);
}

#[test]
fn founders_without_a_quorum_name_the_token() {
    let ours = &need!(SUITE, programs::quorate());
    let mut cluster = Cluster::unstarted(ours, 2);
    start_with_token(&mut cluster, 0, "etcd-cluster", &[]);
    start_with_token(&mut cluster, 1, "b", &[]);
    for member in 0..2 {
        expect_blamed(ours, &cluster, &[member], 2, member);
        cluster.wait_log(member, "another --initial-cluster-token");
    }

    follow_advice(&mut cluster, 1, "etcd-cluster");
    cluster.wait_ready(0).unwrap();
}

#[test]
fn members_that_were_restored_with_different_tokens_name_them() {
    let ours = &need!(SUITE, programs::quorate());
    let dir = tempfile::tempdir().unwrap();
    let snapshot = dir.path().join("snapshot").display().to_string();
    let source = Launch::new(ours).start();
    let ctl = format!(
        "quorate etcdctl --command-timeout 60s --endpoints {}",
        source.address()
    );
    let saved = shell(
        ours,
        &format!("{ctl} put k v && {ctl} snapshot save {snapshot}"),
    );
    assert_eq!(saved.code, 0, "{saved:?}");

    let restore = |cluster: &mut Cluster, member: usize, token: &str| {
        let line = format!(
            "quorate etcdutl snapshot restore {snapshot} --name m{member} --data-dir {} \
             --initial-advertise-peer-urls {} --initial-cluster {} --initial-cluster-token {token}",
            cluster.data_dir(member).display(),
            cluster.members[member].peer_url(),
            cluster.initial_cluster(),
        );
        let restored = shell(ours, &line);
        assert_eq!(restored.code, 0, "{restored:?}");
        // The server's own token does not matter after a restore.
        start_with_token(cluster, member, "etcd-cluster", &[]);
    };
    let mut cluster = Cluster::unstarted(ours, 3);
    for (member, token) in ["a", "a", "b"].into_iter().enumerate() {
        restore(&mut cluster, member, token);
    }
    expect_blamed(ours, &cluster, &[0], 1, 2);
    expect_blamed(ours, &cluster, &[2], 2, 2);
    expect_blamed(ours, &cluster, &[2, 1, 0], 1, 2);

    cluster.kill(2);
    std::fs::rename(cluster.data_dir(2), dir.path().join("old")).unwrap();
    restore(&mut cluster, 2, "a");
    expect(ours, &cluster.address(2).to_string(), 0, &[]);
}

#[test]
fn automatic_founders_name_the_token_and_need_only_a_restart() {
    const AUTO: &[&str] = &["--initial-cluster-state=auto"];
    let ours = &need!(SUITE, programs::quorate());
    let mut cluster = Cluster::unstarted(ours, 2);
    start_with_token(&mut cluster, 0, "a", AUTO);
    start_with_token(&mut cluster, 1, "b", AUTO);
    let status = format!("quorate status --endpoints {}", cluster.address(1));
    wait::until(TIMEOUT, "the token is named", || {
        shell(ours, &status).out.contains("--initial-cluster-token")
    });

    cluster.kill(1);
    start_with_token(&mut cluster, 1, "a", AUTO);
    cluster.wait_ready(1).unwrap();
}
