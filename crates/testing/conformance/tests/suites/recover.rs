//! `quorate recover` and `quorate leave`. The suite `operator` runs both with TLS and users.

mod drills;
mod histories;
mod managed;
mod point_in_time;

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Instant;

use conformance::cluster::{Cluster, TIMEOUT, admin};
use conformance::ctl::CommandOutput;
use conformance::programs::{self, Program};
use conformance::server::{free_ports, http_get};
use conformance::tls::World;
use conformance::{need, wait};

use crate::machine::{LOG, Machine, packages};

const SUITE: &str = "recover";

struct Scene {
    ours: Program,
    cluster: Cluster,
    /// Flags of all members. `HOME` stands for the parent of a member's data directory.
    flags: Vec<String>,
    scratch: tempfile::TempDir,
}

impl Scene {
    /// A running cluster in which every member has the key `before`.
    fn new(ours: &Program, program: &Program, count: usize, more: &[&str]) -> Scene {
        let cluster = Cluster::unstarted(program, count);
        let scratch = tempfile::tempdir().expect("a directory");
        let mut flags = vec![
            format!("--initial-cluster={}", cluster.initial_cluster()),
            "--heartbeat-interval=50".into(),
            "--strict-reconfig-check=false".into(),
        ];
        if !more.concat().contains("--election-timeout") {
            flags.push("--election-timeout=500".into());
        }
        let shared = scratch.path().to_string_lossy();
        flags.extend(more.iter().map(|flag| flag.replace("SHARED", &shared)));
        let mut scene = Scene {
            ours: ours.clone(),
            cluster,
            flags,
            scratch,
        };
        (0..count).for_each(|member| scene.start(member));
        scene.cluster.etcdctl(0, "put before loss");
        (0..count).for_each(|member| scene.has(member, "before"));
        scene
    }

    fn home(&self, member: usize) -> PathBuf {
        self.cluster
            .data_dir(member)
            .parent()
            .expect("a parent")
            .into()
    }

    fn flags(&self, member: usize) -> Vec<String> {
        let home = format!("={}", self.home(member).display());
        self.flags
            .iter()
            .map(|flag| flag.replace("=HOME", &home))
            .collect()
    }

    fn start(&mut self, member: usize) {
        let flags = self.flags(member);
        self.cluster.start_with(
            member,
            &flags.iter().map(String::as_str).collect::<Vec<_>>(),
        );
    }

    fn kill(&mut self, members: &[usize]) {
        members.iter().for_each(|member| self.cluster.kill(*member));
    }

    fn wait_replaced(&mut self, member: usize) {
        assert_eq!(self.cluster.wait_end(member), Ok(1));
        self.cluster.wait_log(member, "was replaced by cluster");
    }

    fn has(&self, member: usize, key: &str) {
        assert!(
            self.cluster
                .etcdctl(member, &format!("get {key}"))
                .starts_with(key),
            "{key}"
        );
    }

    /// Waits until a member reports its log position, and returns the index.
    fn last_index(&self, member: usize) -> u64 {
        wait::for_answer(
            TIMEOUT,
            "the log position of a member without a leader",
            || {
                let reply =
                    http_get(self.cluster.members[member].peer_socket(), "/members").ok()?;
                let (_, rest) = reply.header("x-quorate-log")?.split_once("index=")?;
                rest.split_once(" leader=0")?.0.parse().ok()
            },
        )
    }

    /// Writes the member's current options to a file, and returns a command that reads them.
    fn command(&self, member: usize, line: &str) -> Command {
        let own = self.cluster[member].basic_flags();
        let variable = |flag: String| {
            let (name, value) = flag[2..].split_once('=').expect("a value");
            format!("ETCD_{}={value}\n", name.to_uppercase().replace('-', "_"))
        };
        let lines: String = own
            .into_iter()
            .chain(self.flags(member))
            .map(variable)
            .collect();
        std::fs::write(self.home(member).join("etcd.conf"), lines).expect("written");
        let mut command = self.tool(line);
        command.arg("--dir").arg(self.home(member));
        command
    }

    fn tool(&self, line: &str) -> Command {
        let mut command = Command::new(&self.ours.path);
        command.env_clear().env("QUORATE_ETCDCTL_CONF", "");
        command.args(line.split(' ')).stdin(Stdio::null());
        command
    }

    #[track_caller]
    fn run(&self, member: usize, line: &str, code: i32, text: &str) -> String {
        let answer = CommandOutput::from(self.command(member, line).output().expect("it starts"));
        let said = answer.out + &answer.err;
        assert!(
            answer.code == code && said.contains(text),
            "{line}: {text}: {}\n{said}",
            answer.code
        );
        said
    }

    /// Waits until a restore without further flags would reach the member's current revision.
    fn await_backup(&self, member: usize) {
        self.await_backup_with(member, &[]);
    }

    fn await_backup_with(&self, member: usize, flags: &[&str]) {
        let revision = admin::persist(TIMEOUT, || admin::revision(self.cluster.address(member)));
        let wanted = format!("revision {},", revision.expect("a revision"));
        wait::until(TIMEOUT, &wanted, || {
            let mut plan = self.tool("backup restore --dry-run --from");
            let plan = plan
                .arg(self.scratch.path().join("backups"))
                .args(flags)
                .output();
            CommandOutput::from(plan.expect("it starts"))
                .out
                .contains(&wanted)
        });
    }
}

/// The arguments of the command that `recover` has printed for another member.
fn printed_command<'a>(said: &'a str, name: &str) -> &'a str {
    let prefix = format!("  on {name}: quorate ");
    said.lines()
        .find_map(|line| line.strip_prefix(&prefix))
        .expect(said)
}

const BACKUPS: [&str; 2] = [
    "--backup-url=SHARED/backups",
    "--backup-upload-interval=100ms",
];

#[test]
fn a_survivor_is_recovered_and_a_returning_majority_stops() {
    let ours = need!(SUITE, programs::quorate());
    let mut scene = Scene::new(&ours, &ours, 3, &BACKUPS);
    scene.await_backup(0);
    scene.run(0, "recover --yes", 1, "a quorum is alive");
    scene.kill(&[1, 2]);
    scene.run(
        1,
        "recover --yes",
        1,
        "starting this member restores the quorum",
    );
    scene.run(0, "recover --dry-run", 0, "What may be lost");
    scene.run(0, "recover --yes", 1, "this member is running");
    scene.kill(&[0]);
    scene.run(0, "recover", 1, "add --yes");
    scene.run(0, "recover --name=other", 2, "with --dir");
    let aside = scene.cluster.data_dir(0).join("aside.1");
    assert!(!aside.exists());

    let said = scene.run(0, "recover --yes", 0, "cluster of one");
    assert!(
        scene
            .tool("verify")
            .arg(aside)
            .output()
            .expect("it starts")
            .status
            .success()
    );
    scene.start(0);
    scene.has(0, "before");
    assert!(
        scene
            .cluster
            .try_etcdctl(0, "get before --rev=2")
            .err
            .contains("compacted")
    );
    scene.await_backup(0);
    scene.run(1, "recover --yes", 1, "If that is the recovered cluster");
    scene.kill(&[0]);
    let refusal = scene.run(1, "recover --dry-run", 1, "already recovered");
    let (_, mistake) = refusal.split_once("its writes: quorate ").expect(&refusal);
    let line = mistake.lines().next().expect("a command");
    conformance::process::ok(&mut scene.tool(line));
    scene.run(1, "recover --yes", 1, "already recovered");

    // While the recovered member is down, only the repository knows of it.
    (1..3).for_each(|member| scene.start(member));
    scene.cluster.etcdctl(1, "put stale write");
    wait::until(
        TIMEOUT,
        "the old cluster is refused by the repository",
        || (1..3).any(|member| scene.cluster.log(member).contains("backups of cluster")),
    );
    scene.start(0);
    (1..3).for_each(|member| scene.wait_replaced(member));
    scene.run(1, "recover --yes", 1, "was replaced by cluster");
    scene.cluster.etcdctl(0, "put after recovery");
    scene.await_backup(0);

    for (member, code) in [(1, 3), (2, 0)] {
        let line = printed_command(&said, &format!("m{member}"));
        scene.kill(&[member]);
        scene.run(member, line, code, "Start it");
        scene.start(member);
        if code == 3 {
            scene.cluster.etcdctl(member, "endpoint status");
            scene.run(member, line, 0, "Promoted");
        }
        scene.has(member, "after");
        assert_eq!(scene.cluster.etcdctl(member, "get stale"), "");
    }
}

#[test]
fn the_longest_log_wins_with_its_uncommitted_entries_and_at_new_addresses() {
    let ours = need!(SUITE, programs::quorate());
    let mut scene = Scene::new(&ours, &ours, 4, &[]);
    // On a busy machine the leader may step down before the write arrives.
    wait::until(TIMEOUT, "a write that only the leader has logged", || {
        scene.cluster.lead(0).expect("it leads");
        scene.kill(&[1, 2, 3]);
        assert_ne!(
            scene
                .cluster
                .try_etcdctl(0, "put uncommitted x --command-timeout=300ms")
                .code,
            0
        );
        let last = scene.last_index(0);
        let is_logged = admin::status(scene.cluster.address(0)).is_ok_and(|s| s.raft_index < last);
        let mut grep = Command::new("grep");
        let found = grep
            .args(["-rq", "uncommitted"])
            .arg(scene.cluster.data_dir(0))
            .status();
        let is_logged = is_logged && found.expect("grep runs").success();
        (1..4)
            .filter(|_| !is_logged)
            .for_each(|member| scene.start(member));
        is_logged
    });
    let last = scene.last_index(0);
    scene.kill(&[0]);
    scene.start(0);
    wait::until(TIMEOUT, "the same position after a restart", || {
        scene.last_index(0) == last
    });
    scene.run(1, "recover --yes", 1, "run `quorate recover` there");

    scene.kill(&[0]);
    let moved = &mut scene.cluster.members[0];
    [moved.client, moved.peer] = free_ports();
    scene.run(
        0,
        "recover --yes --bump-revision=0",
        0,
        "not known to be committed",
    );
    scene.start(0);
    scene.has(0, "uncommitted");
    scene.cluster.etcdctl(0, "get before --rev=2");
    let list = scene.cluster.etcdctl(0, "member list");
    assert!(list.lines().count() == 1 && list.contains(&scene.cluster.members[0].peer_url()));
}

#[test]
fn newer_backups_replace_outdated_missing_or_corrupt_data() {
    let ours = need!(SUITE, programs::quorate());
    let mut scene = Scene::new(&ours, &ours, 3, &BACKUPS);
    scene.cluster.stop(0).expect("it stops");
    scene.cluster.etcdctl(1, "put later write");
    scene.await_backup(1);

    // This member is empty, and only the backups list the others.
    let empty = scene.cluster.add_unstarted();
    scene.flags.remove(0);
    scene.run(empty, "recover --dry-run", 1, "a quorum is alive");
    scene.run(empty, "recover --yes", 1, "a quorum is alive");
    scene.kill(&[1, 2]);
    scene.run(empty, "recover --yes --skip-backups", 1, "no data");
    std::fs::remove_dir_all(scene.cluster.data_dir(1).join("member/wal")).expect("removed");
    scene.run(1, "recover --yes", 1, "add --from-backup");

    for (member, flag) in [(0, ""), (empty, ""), (1, " --from-backup")] {
        scene.run(
            member,
            &format!("recover --yes{flag}"),
            0,
            "from the backups",
        );
        let aside = scene.cluster.data_dir(member).join("aside.1/member/store");
        assert_eq!(aside.exists(), member != empty);
        scene.start(member);
        scene.has(member, "later");
        scene.await_backup(member);
        scene.kill(&[member]);
    }
}

#[test]
fn encrypted_backups_need_their_key() {
    let ours = need!(SUITE, programs::quorate());
    let keygen = need!(SUITE, programs::peer("age", "age-keygen"));
    let secret = CommandOutput::from(Command::new(&keygen.path).output().expect("it starts")).out;
    let public = secret
        .split_whitespace()
        .find(|word| word.starts_with("age1"));
    let recipient = format!("--backup-recipients={}", public.expect("a public key"));
    let mut scene = Scene::new(&ours, &ours, 1, &[BACKUPS[0], &recipient]);
    let key = scene.scratch.path().join("key");
    std::fs::write(&key, &secret).expect("written");
    let identity = format!("--identity={}", key.display());
    scene.await_backup_with(0, &[&identity]);
    scene.kill(&[0]);
    scene.cluster.wipe(0).expect("removed");
    scene.run(0, "recover --dry-run", 1, "--identity");
    scene.run(
        0,
        &format!("recover --yes {identity}"),
        0,
        "from the backups",
    );
    scene.start(0);
    scene.has(0, "before");
}

#[test]
fn corrupt_data_is_not_recovered() {
    let ours = need!(SUITE, programs::quorate());
    let mut scene = Scene::new(&ours, &ours, 2, &[]);
    scene.cluster.stop(0).expect("it stops");
    scene.kill(&[1]);
    let dir = scene.cluster.data_dir(0);
    for file in dir
        .join("member/store")
        .read_dir()
        .expect("a store")
        .flatten()
    {
        let mut bytes = std::fs::read(file.path()).expect("a file");
        if let Some(at) = bytes.windows(4).position(|text| text == b"loss") {
            bytes[at] ^= 1;
            std::fs::write(file.path(), bytes).expect("written");
        }
    }
    scene.run(0, "recover --yes", 1, "The old data is unchanged");
    assert!(!dir.join("recover.tmp").exists() && !dir.join("aside.1").exists());
}

#[test]
fn members_that_fail_the_tls_handshake_do_not_count_as_lost() {
    let ours = need!(SUITE, programs::quorate());
    let (world, [port]) = (World::default(), free_ports());
    let url = format!("https://127.0.0.1:{port}");
    let mut scene = Scene::new(&ours, &ours, 1, &[]);
    scene.kill(&[0]);
    scene.flags = world
        .closed()
        .iter()
        .map(|flag| flag.replacen("--", "--peer-", 1))
        .collect();
    scene.flags.push(format!("--listen-peer-urls={url}"));
    scene.start(0);
    scene.has(0, "before");
    let other = scene.cluster.add_unstarted();
    scene.flags = vec![format!("--initial-cluster=m0={url}")];
    scene.run(other, "recover --yes", 1, "a quorum may be alive");
}

#[test]
fn a_killed_recovery_is_completed_by_the_next_run() {
    let ours = need!(SUITE, programs::quorate());
    let mut scene = Scene::new(&ours, &ours, 5, &["--wal-dir=HOME/wal"]);
    scene.kill(&[0, 1, 2, 3, 4]);
    let steps = [
        "recover.tmp",
        "recover.ready",
        "aside.1/member",
        "recover.install",
        "member/wal",
    ];
    for (member, step) in steps.into_iter().enumerate() {
        let (dir, begun) = (scene.cluster.data_dir(member), Instant::now());
        let child = scene
            .command(member, "recover --yes")
            .stdout(Stdio::null())
            .spawn();
        let mut child = child.expect("it starts");
        while !dir.join(step).exists() && child.try_wait().expect("a child").is_none() {
            assert!(begun.elapsed() < TIMEOUT, "{step}");
        }
        let _ = child.kill();
        child.wait().expect("it ends");
        if dir.join("recover.ready").exists() || dir.join("recover.install").exists() {
            scene.start(member);
            assert_eq!(scene.cluster.wait_end(member), Ok(1));
            scene
                .cluster
                .wait_log(member, "again to finish it. Run `quorate recover`");
        }
        for _ in 0..2 {
            scene.run(member, "recover --yes", 0, "quorate rejoin");
        }
        assert!(dir.join("aside.1/member").exists() || dir.join("aside.2/member").exists());
        scene.start(member);
        scene.has(member, "before");
        scene.kill(&[member]);
    }
}

#[test]
fn a_cluster_of_etcd_is_recovered_and_rolled_back() {
    let ours = need!(SUITE, programs::quorate());
    let etcd = need!(SUITE, programs::etcd("etcd-3.5.1"));
    let mut scene = Scene::new(&ours, &etcd, 4, &[]);
    scene.run(0, "recover --yes", 1, "a quorum is alive");
    scene.kill(&[0, 2, 3]);
    scene.run(0, "recover --yes", 0, "may have newer data");
    scene.cluster.switch_to(0, &ours);
    scene.flags.push("--version-for-peers=3.5".into());
    scene.start(0);
    scene.has(0, "before");

    scene.cluster.stop(0).expect("it stops");
    scene.flags.pop();
    let dir = scene.cluster.data_dir(0);
    assert!(dir.join("member/ancestry").exists());
    conformance::process::ok(scene.tool("migrate back --to=3.5 --data-dir").arg(dir));
    scene.cluster.switch_to(0, &etcd);
    scene.start(0);
    scene.has(0, "before");
}

#[test]
fn members_leave_as_long_as_a_quorum_remains() {
    let ours = need!(SUITE, programs::quorate());
    let mut scene = Scene::new(&ours, &ours, 3, &["--election-timeout=2000"]);
    scene.cluster.stop(2).expect("it stops");
    scene.cluster.etcdctl(0, "put with two");
    scene.run(0, "leave", 1, "would have no quorum");
    scene.run(2, "leave", 0, "2 voters and tolerates no failure");
    scene.run(2, "leave", 0, "already removed");

    let leader = scene.cluster.leader().expect("a leader");
    let said = scene.run(leader, "leave", 0, "1 voter");
    assert!(said.contains("Transferred the leadership"), "{said}");
    scene.cluster.wait_end(leader).expect("it exits");
    for dir in [leader, 2].map(|member| scene.cluster.data_dir(member)) {
        assert!(dir.join("aside.1/member").exists() && !dir.join("member").exists());
    }
    scene.run(1 - leader, "leave", 1, "last voter");
    assert_eq!(
        scene
            .cluster
            .etcdctl(1 - leader, "member list")
            .lines()
            .count(),
        1
    );
}

#[test]
fn root_recovers_and_then_retires_the_member_of_the_service() {
    let package = need!(SUITE, packages::debs());
    let machine = need!(SUITE, Machine::one());
    package.put_on(&machine);
    machine.insist("dpkg -i quorate_*.deb");
    machine.write("/etc/etcd/etcd.conf", b"ETCD_STRICT_RECONFIG_CHECK=false\n");
    machine.edit_service("log", LOG);
    machine.insist("systemctl enable etcd && systemctl restart etcd");
    machine.wait_for("etcdctl put before loss");
    let add = "etcdctl member add two --peer-urls=http://127.0.0.2:2380";
    machine.insist(add);

    let done = machine.insist("quorate recover --yes");
    assert!(done.contains("Started etcd.service"), "{done}");
    assert_eq!(machine.insist("find /var/lib/etcd ! -user etcd"), "");
    machine.wait_for("etcdctl get before | grep loss");

    machine.insist(&format!(
        "{add} | grep ^ETCD_ > /two.conf && systemd-run -p EnvironmentFile=/two.conf /usr/bin/etcd \
         --strict-reconfig-check=false --listen-peer-urls=http://127.0.0.2:2380 \
         --listen-client-urls=http://127.0.0.2:2379 --advertise-client-urls=http://127.0.0.2:2379"
    ));
    let read = "etcdctl --endpoints=127.0.0.2:2379 get before | grep loss";
    machine.wait_for(read);
    machine.insist("quorate leave && quorate leave");
    machine.refuse("systemctl is-active etcd || systemctl is-enabled etcd");
    machine.wait_for(read);
}
