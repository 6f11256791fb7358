//! `quorate rejoin` and `member add --auto-promote`, among our members and among those of etcd.

use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::{Command, Stdio};

use conformance::cluster::{Cluster, TIMEOUT, admin, joining};
use conformance::ctl::{CommandOutput, Ctl};
use conformance::programs::{self, Program};
use conformance::server::{free_ports, metric};
use conformance::tls::World;
use conformance::{need, wait};
use proto::etcdserverpb::Member;
use rustix::process::{Pid, Signal, kill_process};

use crate::machine::{LOG, Machine, packages};

const SUITE: &str = "rejoin";
/// The user `nobody`.
const OTHER_USER: u32 = 65534;

/// A cluster with one key, whose last member is the one to bring back.
struct Scene {
    ours: Program,
    cluster: Cluster,
    last: usize,
    /// The options of that member, but for those that [`Cluster::start_with`] adds.
    flags: Vec<String>,
}

impl Scene {
    fn new(ours: &Program, cluster: Cluster) -> Scene {
        let initial = format!("--initial-cluster={}", cluster.initial_cluster());
        Scene {
            ours: ours.clone(),
            last: cluster.members.len() - 1,
            cluster,
            flags: vec![initial, "--initial-cluster-state=new".to_owned()],
        }
    }

    fn founded(ours: &Program, program: &Program, count: usize) -> Scene {
        let mut scene = Scene::new(ours, Cluster::unstarted(program, count));
        // On a busy machine, the default cost takes longer than a login may. etcd 3.3 lacks the flag.
        let cost = std::ptr::eq(ours, program).then_some("--bcrypt-cost=4");
        scene.cluster.bootstrap(cost.as_slice());
        scene.cluster.etcdctl(0, "put before loss");
        scene.wait_published();
        scene
    }

    /// Waits for every founder's client URLs, after which the member list is stable.
    fn wait_published(&self) {
        wait::until(TIMEOUT, "published client URLs", || {
            self.members().iter().all(|m| !m.client_ur_ls.is_empty())
        });
    }

    /// All options of the last member.
    fn options(&self) -> Vec<String> {
        let own = self.cluster[self.last].basic_flags();
        [&own[..], &self.flags].concat()
    }

    fn bare_command(&self) -> Command {
        let mut command = Command::new(&self.ours.path);
        command.env_clear().env("QUORATE_ETCDCTL_CONF", "");
        command.arg("rejoin").stdin(Stdio::null());
        command
    }

    fn command(&self, more: &[&str]) -> Command {
        let mut command = self.bare_command();
        command.args(self.options()).args(more);
        command
    }

    fn rejoin(&self, more: &[&str], code: i32, text: &str) {
        ends(&mut self.command(more), code, text);
    }

    /// Expects a refusal that leaves the members as they are.
    fn refuses(&self, more: &[&str], text: &str) {
        let before = self.members();
        self.rejoin(more, 1, text);
        assert_eq!(self.members(), before, "{text}");
    }

    /// Sends `signal` as soon as the command has printed `text`.
    fn interrupt(&self, text: &str, signal: Signal) {
        let mut command = self.command(&[]);
        let child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
        let mut child = child.expect("it starts");
        let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        let has_printed = lines.any(|line| line.is_ok_and(|line| line.contains(text)));
        kill_process(Pid::from_child(&child), signal).expect("it is ours");
        child.wait().expect("it ends");
        assert!(has_printed, "{text}");
    }

    fn members(&self) -> Vec<Member> {
        let list = || admin::member_list(self.cluster.members[0].socket());
        admin::persist(TIMEOUT, list).expect("the members")
    }

    fn own(&self) -> Member {
        let urls = [self.cluster.members[self.last].peer_url()];
        let mut members = self.members().into_iter();
        members
            .find(|m| m.peer_ur_ls == urls)
            .expect("it is listed")
    }

    fn lose(&mut self) {
        self.cluster.kill(self.last);
        self.cluster.wipe(self.last).expect("wiped");
    }

    /// Starts our program with the unchanged options.
    fn start(&mut self) {
        let flags: Vec<_> = self.flags.iter().map(String::as_str).collect();
        self.cluster.members[self.last].program = self.ours.clone();
        self.cluster.start_with(self.last, &flags);
    }

    /// Expects that the member votes in the place of `old`, and has the data.
    fn is_back(&mut self, old: &Member) {
        self.cluster.wait_ready(self.last).expect("ready");
        let own = self.own();
        assert!(own.id != old.id && !own.is_learner, "{own:?}");
        assert_eq!(self.members().len(), self.cluster.members.len());
        assert_eq!(
            self.cluster.etcdctl(self.last, "get before"),
            "before\nloss\n"
        );
        self.cluster.etcdctl(self.last, "put after rejoin");
    }
}

fn ends(command: &mut Command, code: i32, text: &str) {
    let answer = CommandOutput::from(command.output().expect("it starts"));
    let has_text = answer.out.contains(text) || answer.err.contains(text);
    assert!(answer.code == code && has_text, "{text}: {answer:?}");
}

fn all_belong_to(path: &Path, user: u32) {
    assert_eq!(
        path.metadata().expect("it is there").uid(),
        user,
        "{path:?}"
    );
    for entry in std::fs::read_dir(path).into_iter().flatten() {
        all_belong_to(&entry.expect("an entry").path(), user);
    }
}

#[test]
fn a_member_with_data_is_replaced_only_on_request_and_its_data_stays() {
    let ours = need!(SUITE, programs::quorate());
    let mut scene = Scene::new(&ours, Cluster::unstarted(&ours, 3));
    let dir = scene.cluster.members[2].data_dir();
    let wal_dir = dir.with_file_name("wal");
    let initial = scene.flags[0].clone();
    scene.flags.push(format!("--wal-dir={}", wal_dir.display()));
    scene.cluster.start_with(0, &[&initial]);
    scene.cluster.start_with(1, &[&initial]);
    scene.start();
    scene.cluster.etcdctl(2, "put before loss");
    scene.wait_published();
    let old = scene.own();

    scene.refuses(&["--set-aside"], "the member is alive");
    scene.cluster.kill(2);
    scene.cluster.etcdctl(0, "put without it");
    scene.refuses(&[], "start it as usual");
    let other = format!(
        "--data-dir={}",
        scene.cluster.members[1].data_dir().display()
    );
    scene.refuses(&["--set-aside", &other, "--wal-dir="], "other peer URLs");
    let taken = format!(
        "--listen-client-urls=http://{}",
        scene.cluster.members[0].socket()
    );
    scene.refuses(&["--set-aside", &taken], "would not start");
    scene.refuses(&["--force-new-cluster"], "correct them first");
    let stranger = Scene::founded(&ours, &ours, 1);
    let elsewhere = format!("--endpoints={}", stranger.cluster.members[0].socket());
    scene.refuses(&["--set-aside", &elsewhere], "the endpoints belong to");
    scene.rejoin(&["--set-aside=maybe"], 2, "set-aside");

    scene.rejoin(&["--set-aside"], 0, "Start it as usual");
    let mut verify = Command::new(&ours.path);
    verify.arg("verify").arg(dir.join("aside.1"));
    verify.arg("--wal-dir").arg(wal_dir.join("aside.1"));
    ends(&mut verify, 0, &format!("member {:x}", old.id));
    scene.start();
    scene.is_back(&old);
}

#[test]
fn a_run_that_ends_at_any_step_is_finished_by_the_next_for_the_owner_of_the_directory() {
    let ours = need!(SUITE, programs::quorate());
    let mut scene = Scene::founded(&ours, &ours, 3);
    let old = scene.own();
    scene.lose();
    scene.start();
    assert_eq!(scene.cluster.wait_end(2).expect("an exit"), 1);
    scene.cluster.wait_log(2, "quorate rejoin");

    let dir = scene.cluster.members[2].data_dir();
    // The refused start has left its finding there, as root. The owner is then that of the parent.
    std::fs::remove_dir_all(&dir).expect("removed");
    let home = dir.parent().expect("the member's folder");
    let mut owner = rustix::process::geteuid().as_raw();
    if owner == 0 {
        owner = OTHER_USER;
        let open = std::fs::Permissions::from_mode(0o755);
        std::fs::set_permissions(home.join(".."), open).expect("it is ours");
        std::os::unix::fs::chown(home, Some(owner), Some(owner)).expect("root may");
    }
    scene.interrupt("Removed member", Signal::KILL);
    scene.interrupt("Added member", Signal::KILL);
    scene.interrupt("Started it", Signal::KILL);
    scene.cluster.etcdctl(0, "put with two");
    // On a busy machine the last signal may have come after the promotion.
    if scene.own().is_learner {
        let variable = |flag: &String| {
            let (name, value) = flag[2..].split_once('=').expect("a value");
            format!("ETCD_{}={value}\n", name.to_uppercase().replace('-', "_"))
        };
        let file = home.join("etcd.conf");
        let lines: String = scene.options().iter().map(variable).collect();
        std::fs::write(&file, lines).expect("written");
        let goes_on = format!("Resuming with learner {:x}", scene.own().id);
        ends(scene.bare_command().arg(file), 0, &goes_on);
    }
    scene.refuses(&[], "start it as usual");
    all_belong_to(&dir, owner);
    scene.start();
    scene.is_back(&old);
}

#[test]
fn the_second_of_two_members_is_promoted_only_while_its_service_runs() {
    let ours = need!(SUITE, programs::quorate());
    let mut scene = Scene::founded(&ours, &ours, 2);
    let old = scene.own();
    scene.lose();
    scene.rejoin(&["--command-timeout=500ms"], 1, "have no quorum");
    assert!(!scene.cluster.members[1].data_dir().exists());
    scene.cluster.kill(0);
    scene.rejoin(&[], 1, "no member of --initial-cluster responds");

    scene.cluster.start_with(0, &["--force-new-cluster"]);
    scene.cluster.wait_ready(0).expect("ready");
    scene.rejoin(&[], 3, "still a learner");
    scene.cluster.etcdctl(0, "put still alone");
    let learner = scene.own();
    scene.rejoin(&[], 3, "Resuming with learner");
    scene.start();
    scene.cluster.etcdctl(1, "endpoint status");
    scene.rejoin(&[], 0, &format!("Promoted member {:x}", learner.id));
    scene.is_back(&old);
}

#[test]
fn a_member_of_etcd_comes_back_as_ours_among_members_of_etcd() {
    let ours = need!(SUITE, programs::quorate());
    let releases = ["etcd-3.4", "etcd-3.5.1"].map(programs::etcd);
    let releases = need!(SUITE, releases.into_iter().collect::<Result<Vec<_>, _>>());
    let replace = |etcd| {
        let mut scene = Scene::founded(&ours, etcd, 3);
        let old = scene.own();
        scene.cluster.kill(2);
        scene.refuses(&[], &format!("holds member {:x}", old.id));
        scene.rejoin(&["--set-aside"], 0, "Start it as usual");
        scene.start();
        scene.is_back(&old);
    };
    std::thread::scope(|scope| {
        for etcd in &releases {
            scope.spawn(|| replace(etcd));
        }
    });
}

#[test]
fn a_cluster_that_knows_no_learners_is_left_as_it_is() {
    let ours = need!(SUITE, programs::quorate());
    let mut scene = Scene::founded(&ours, &need!(SUITE, programs::etcd("etcd-3.3")), 3);
    scene.lose();
    scene.cluster.etcdctl(0, "put without it");
    scene.refuses(&[], "does not support learners");
}

#[test]
fn with_tls_and_users_a_member_comes_back_by_a_snapshot() {
    let ours = need!(SUITE, programs::quorate());
    let mut scene = Scene::new(&ours, Cluster::unstarted(&ours, 3));
    let world = World::default();
    scene.flags.extend(world.closed());
    scene.flags.push("--snapshot-catchup-entries=1".to_owned());
    // On a busy machine, the default cost takes longer than a login may.
    scene.flags.push("--bcrypt-cost=4".to_owned());
    let common = scene.flags.clone();
    for (member, port) in free_ports::<3>().into_iter().enumerate() {
        let plain = scene.cluster.members[member].socket();
        let urls = [
            format!("--listen-client-urls=http://{plain},https://127.0.0.1:{port}"),
            format!("--advertise-client-urls=https://127.0.0.1:{port}"),
        ];
        scene.flags = [&common[..], &urls].concat();
        let flags: Vec<_> = scene.flags.iter().map(String::as_str).collect();
        scene.cluster.start_with(member, &flags);
    }
    for member in 0..3 {
        scene.cluster.etcdctl(member, "put before loss");
    }
    // Only a checkpoint cuts the log, and a leader keeps what a lost member may lack.
    let checkpoints = |member: usize| {
        let name = "etcd_disk_backend_commit_duration_seconds_count";
        metric(scene.cluster.members[member].socket(), name)
    };
    let before = [0, 1].map(checkpoints);
    wait::until(TIMEOUT, "a checkpoint of the other two", || {
        scene.cluster.etcdctl(2, "put before loss");
        (0..2).all(|member| checkpoints(member) > before[member])
    });
    let old = scene.own();
    scene.cluster.etcdctl(0, "user add root:secret");
    scene.cluster.etcdctl(0, "user grant-role root root");
    scene.cluster.etcdctl(0, "auth enable");
    scene.lose();

    scene.rejoin(&[], 1, "specify a user");
    scene.rejoin(&["--user=root:wrong"], 1, "authentication failed");
    let mut command = scene.command(&["--user", "root", "--log-level=debug"]);
    command.env("ETCDCTL_PASSWORD", "secret");
    ends(&mut command, 0, "received and saved database snapshot");
    scene.cluster.etcdctl(0, "--user=root:secret auth disable");
    scene.start();
    scene.is_back(&old);
}

#[test]
fn auto_promote_prints_the_variables_and_then_waits_for_the_learner() {
    let ours = need!(SUITE, programs::quorate());
    let mut scene = Scene::founded(&ours, &ours, 1);
    scene.cluster.etcdctl(0, "user add root:secret");
    scene.cluster.etcdctl(0, "user grant-role root root");
    scene.cluster.etcdctl(0, "auth enable");
    scene.last = scene.cluster.add_unstarted();
    let ctl = Ctl::ours(&ours, scene.cluster.members[0].socket().to_string());
    let url = format!("--peer-urls={}", scene.cluster.members[1].peer_url());
    let add = [
        "--user=root:secret",
        "member",
        "add",
        "m1",
        &url,
        "--auto-promote",
    ];
    assert!(ctl.run(&add).err.contains("needs --learner"));

    let adding = ctl.follow(&[&add[..], &["--learner"]].concat());
    let lines = adding.lines(6);
    assert_eq!(lines[5], "ETCD_INITIAL_CLUSTER_STATE=\"existing\"");
    let members = |scene: &Scene| scene.cluster.etcdctl(0, "--user=root:secret member list");
    assert!(members(&scene).contains("true"), "it is a learner");
    let initial = scene.cluster.initial_cluster();
    scene.cluster.start_with(1, &joining(&initial));
    let rest = adding.rest();
    assert!(rest.concat().contains("promoted in cluster"), "{rest:?}");
    assert!(!members(&scene).contains("true"));
}

#[test]
fn root_brings_back_the_member_of_the_service_without_an_option() {
    let package = need!(SUITE, packages::debs());
    let machine = need!(SUITE, Machine::one());
    package.put_on(&machine);
    machine.insist("dpkg -i quorate_*.deb && systemctl stop etcd && rm -rf /var/lib/etcd/*");
    let initial = (1..=3).map(|number| format!("m{number}=http://127.0.0.{number}:2380"));
    let initial = initial.collect::<Vec<_>>().join(",");
    let variables = |number: u8| {
        let host = format!("http://127.0.0.{number}");
        format!(
            "ETCD_NAME=m{number}\nETCD_INITIAL_CLUSTER={initial}\nETCD_INITIAL_CLUSTER_STATE=new\n\
             ETCD_LISTEN_PEER_URLS={host}:2380\nETCD_INITIAL_ADVERTISE_PEER_URLS={host}:2380\n\
             ETCD_LISTEN_CLIENT_URLS={host}:2379\nETCD_ADVERTISE_CLIENT_URLS={host}:2379\n"
        )
    };
    for number in [2, 3] {
        machine.write(&format!("/m{number}.conf"), variables(number).as_bytes());
        machine.insist(&format!(
            "systemd-run -p EnvironmentFile=/m{number}.conf /usr/bin/etcd"
        ));
    }
    machine.write("/etc/etcd/etcd.conf", variables(1).as_bytes());
    machine.edit_service("log", LOG);
    machine.insist("systemctl start etcd");
    machine.wait_for("etcdctl put before loss");

    // The service fails, and systemd would start it again in the middle of the work.
    machine.insist("systemctl stop etcd && rm -rf /var/lib/etcd");
    machine.refuse("systemctl start etcd");
    let refusal = machine.refuse("quorate rejoin");
    assert!(refusal.contains("systemctl stop etcd"), "{refusal}");
    machine.insist("systemctl stop etcd && rm -rf /var/lib/etcd");
    let done = machine.insist("quorate rejoin");
    assert!(done.contains("systemctl start etcd"), "{done}");
    machine.insist("test -d /var/lib/etcd/m1.etcd/member");
    assert_eq!(machine.insist("find /var/lib/etcd ! -user etcd"), "");
    machine.insist("systemctl start etcd");
    machine.wait_for("etcdctl get before | grep loss");
}
