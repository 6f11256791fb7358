//! `--initial-cluster-state=auto`: members bootstrap, join and replace themselves.

pub(crate) mod api_server;
pub(crate) mod hosts;
mod listeners;
mod neighbors;
mod repairs;
mod scaling;

use conformance::cluster::admin;
use conformance::server::{Launch, http, http_get};
use conformance::{need, programs, wait};
use serde_json::json;

use hosts::{Hosts, LIMIT};

const SUITE: &str = "auto";

/// Runs a tool, and returns its output if it succeeds.
fn tool(launch: Launch) -> Option<String> {
    let ended = launch.run_to_end();
    (ended.shell_status() == 0).then_some(ended.output)
}

/// The body of `POST /members/join`, from a voter whose options give no reason to refuse it.
pub fn applicant(id: u64, peer_url: &str, is_pristine: bool) -> serde_json::Value {
    json!({
        "id": id, "peer_urls": [peer_url], "founders": [], "is_pristine": is_pristine,
        "is_read_replica": false, "has_repository": false, "token_hash": null,
        "accepts_any_client": false, "accepts_any_peer": false,
        "plaintext": { "clients": "none", "peers": "none" },
    })
}

#[test]
fn founders_wait_for_each_other_and_a_lost_volume_needs_no_command() {
    let mut hosts = Hosts::new(need!(SUITE, programs::quorate()), 0..3);
    hosts.start(0..2);
    hosts.await_reason(
        0,
        &format!("{} does not respond", hosts.cluster[2].peer_url()),
    );
    hosts.listed = 1..3;
    hosts.start(2..3);
    hosts.await_reason(0, "a different --initial-cluster");
    hosts.kill(2..3);
    hosts.listed = 0..3;
    hosts.start(2..3);
    let old = hosts.verify(3);

    hosts.kill(0..3);
    hosts.wipe(0..1);
    hosts.start(0..1);
    hosts.await_reason(0, "does not respond");
    hosts.start(1..3);
    let new = hosts.verify(3);
    assert!(new[0] != old[0] && new[1..] == old[1..]);
}

#[test]
fn an_unknown_member_joins_despite_crashes_and_stays_out_once_removed() {
    let mut hosts = Hosts::new(need!(SUITE, programs::quorate()), 0..1);
    hosts.start(0..1);
    hosts.verify(1);
    for step in [
        "joining as a learner",
        "serving peer traffic",
        "published local member",
    ] {
        hosts.start(1..2);
        hosts.await_log(1, step);
        hosts.kill(1..2);
    }
    hosts.start(1..3);
    let ids = hosts.verify(3);
    admin::persist(LIMIT, || {
        admin::member_remove(hosts.cluster.address(0), ids[2])
    })
    .expect("a removal");
    hosts.await_exit(2..3);
    hosts.start(2..3);
    hosts.await_log(2, "permanently removed");
    hosts.await_exit(2..3);
    assert_eq!(hosts.verify(2), ids[..2]);

    hosts.wipe(1..2);
    hosts.start(1..2);
    hosts.await_reason(1, "has no quorum");
    hosts.kill(0..2);
    hosts.listed = 1..2;
    hosts.start(1..2);
    hosts.await_reason(1, "an existing cluster");
}

#[test]
fn a_running_member_that_is_not_listed_prevents_a_bootstrap_and_is_joined() {
    let mut hosts = Hosts::new(need!(SUITE, programs::quorate()), 0..2);
    hosts.start(0..3);
    hosts.verify(3);
    hosts.wipe(0..2);
    hosts.start(1..2);
    hosts.await_reason(1, "has no quorum");
    hosts.kill(2..3);
    hosts.start(0..1);
    hosts.await_reason(0, "contacted by an existing cluster");
    hosts.kill(0..2);
    hosts.start(0..2);
    hosts.await_reason(0, "contacted by an existing cluster");

    hosts.start(2..3);
    (0..2).for_each(|host| hosts.await_reason(host, "has no quorum"));
    hosts.kill(2..3);
    hosts.recover(2);
    hosts.start(2..3);
    hosts.verify(3);
}

#[test]
fn two_lost_volumes_of_three_wait_for_recover_and_former_members_stay_out() {
    let mut hosts = Hosts::new(need!(SUITE, programs::quorate()), 0..3);
    hosts.start(0..3);
    hosts.verify(3);
    hosts.kill(0..2);
    let old_volume = hosts.cluster.files.path("old");
    std::fs::rename(hosts.cluster.data_dir(0), &old_volume).expect("a directory");
    hosts.wipe(1..2);
    hosts.start(0..2);
    hosts.await_reason(0, "quorate recover");
    hosts.await_log(1, "quorate recover");
    hosts.kill(2..3);
    hosts.recover(2);
    hosts.start(2..3);
    hosts.verify(3);

    hosts.wipe(0..1);
    std::fs::rename(old_volume, hosts.cluster.data_dir(0)).expect("a directory");
    wait::until(LIMIT, "the old member sees the new leader", || {
        hosts.await_ready(1..3);
        hosts.kill(0..1);
        hosts.start(0..1);
        wait::for_answer(LIMIT, "a decision", || {
            let log = hosts.cluster[0].last_log();
            let waits = log.contains("this member's data is of cluster");
            (waits || log.contains("serving peer traffic")).then_some(waits)
        })
    });
}

#[test]
fn empty_founders_never_bootstrap_over_backups_and_can_restore_them() {
    let mut hosts = Hosts::new(need!(SUITE, programs::quorate()), 0..3);
    let keygen = need!(SUITE, programs::peer("age", "age-keygen"));
    let key_file = hosts.cluster.files.text("key");
    let output = tool(Launch::new(&keygen).bare().flags(["-o", &key_file])).expect("a key");
    let recipient = output
        .split_whitespace()
        .find(|word| word.starts_with("age1"));
    // A file in place of the repository.
    let repository = hosts.cluster.files.put("backups", "");
    hosts.flags = vec![
        format!("--backup-url=file://{repository}"),
        format!("--backup-recipients={}", recipient.expect("a public key")),
    ];
    hosts.start(0..3);
    hosts.await_reason(0, "cannot check for existing backups");
    std::fs::remove_file(repository).expect("a file");
    hosts.verify(3);
    let revision = await_backup(&hosts);

    hosts.wipe(0..3);
    hosts.start(0..3);
    for (reason, remedy) in [
        ("Set --auto-restore", "--auto-restore".to_owned()),
        (
            "they are encrypted",
            format!("--auto-restore-identity-file={key_file}"),
        ),
    ] {
        hosts.await_reason(0, reason);
        hosts.kill(0..1);
        hosts.flags.push(remedy);
        hosts.start(0..1);
    }
    hosts.verify(3);
    assert!(await_backup(&hosts) > revision + 1_000_000_000);
}

/// Waits until the current revision is restorable, and returns it.
fn await_backup(hosts: &Hosts) -> i64 {
    let revision =
        admin::persist(LIMIT, || admin::revision(hosts.cluster.address(0))).expect("a read");
    let name = "quorate_backup_restorable_revision ";
    wait::until(LIMIT, name, || {
        let mut pages = hosts.metrics[..3]
            .iter()
            .flat_map(|at| http_get(*at, "/metrics"));
        pages.any(|page| {
            let value = page
                .body
                .lines()
                .find_map(|line| line.strip_prefix(name)?.parse().ok());
            value >= Some(revision as f64)
        })
    });
    revision
}

#[test]
fn with_authentication_only_declared_and_confirmed_addresses_join() {
    let mut hosts = Hosts::new(need!(SUITE, programs::quorate()), 0..3);
    hosts
        .environment
        .push(("ETCD_ROOT_PASSWORD", "secret".into()));
    hosts.start(0..3);
    hosts.await_ready(0..3);
    hosts.environment.clear();
    hosts.wipe(1..2);
    hosts.start(1..2);
    hosts.await_ready(0..3);
    assert!(admin::put(hosts.cluster.address(1), "anonymous", Vec::new()).is_err());

    let body = applicant(7, &hosts.cluster[2].peer_url(), true);
    wait::until(LIMIT, "a request for a running member is rejected", || {
        let post = |host: usize| {
            http(
                hosts.cluster[host].peer_socket(),
                "POST",
                "/members/join",
                &body.to_string(),
            )
        };
        let mut replies = (0..3)
            .flat_map(post)
            .inspect(|reply| assert_ne!(reply.status, 200));
        replies.any(|reply| reply.body.contains("another member responds there"))
    });

    hosts.start(3..4);
    let peer_urls = format!("--peer-urls={}", hosts.cluster[3].peer_url());
    hosts.await_reason(3, &format!("etcdctl member add NAME --learner {peer_urls}"));
    let add = format!("--user=root:secret member add db-3 --learner {peer_urls}");
    wait::until(LIMIT, "member add", || {
        hosts.cluster.try_etcdctl(0, &add).code == 0
            || hosts.cluster.data_dir(3).join("member").exists()
    });
    hosts.await_ready(0..4);
}

#[test]
fn a_member_added_to_an_etcd_cluster_joins_and_gets_promoted() {
    let quorate = need!(SUITE, programs::quorate());
    let mut hosts = Hosts::new(need!(SUITE, programs::etcd("etcd-3.5.1")), 0..1);
    hosts.start(0..1);
    hosts.cluster.switch_to(1, &quorate);
    hosts.start(1..2);
    hosts.await_reason(1, "`etcdctl member add`");
    let add = || admin::member_add(hosts.cluster.address(0), &hosts.cluster[1].peer_url(), true);
    admin::persist(LIMIT, add).expect("a learner");
    hosts.await_ready(1..2);
}

#[test]
fn contradictory_options_stop_the_start_with_their_remedy() {
    let mut hosts = Hosts::new(need!(SUITE, programs::quorate()), 0..1);
    for (flags, remedy) in [
        ("--auto-restore", "requires --backup-url"),
        ("--name=db0", "make the entry match --name"),
    ] {
        let ended = hosts.run_to_end(0, &Vec::from_iter(flags.split(' ')));
        assert!(
            ended.code == 1 && ended.err.contains(remedy),
            "{flags}: {ended:?}"
        );
        assert!(!hosts.cluster.data_dir(0).exists());
    }
}

#[test]
fn a_read_replica_joins_stays_a_learner_and_blocks_no_voter() {
    let mut hosts = Hosts::new(need!(SUITE, programs::quorate()), 0..1);
    hosts.flags = vec!["--read-replica".into()];
    let refusal = hosts.run_to_end(0, &[]).err;
    assert!(refusal.contains("list only the voters"), "{refusal}");
    hosts.start(1..2);
    hosts.flags.clear();
    hosts.start(0..1);
    let replica = hosts.verify(2)[1];
    hosts.start(2..3);
    hosts.verify(3);
    let members = admin::persist(LIMIT, || admin::member_list(hosts.cluster.address(1)));
    for member in members.expect("the members") {
        assert_eq!(member.is_learner, member.id == replica, "{member:?}");
    }
}
