//! A cluster of server processes: Quorate, etcd, or a mix. Each member has its own directory, and
//! listens on loopback ports or in its own network namespace.
//!
//! [`Plan`] is the builder, and [`Parameters`] are its features. With [`Cluster::unstarted`] the
//! test starts each member itself, with flags of its choice.
//!
//! Dropping a [`Cluster`] kills its processes by their ids, then removes its disks and namespaces,
//! also after a panic. If the test is failing, it also prints the end of each member's log.

pub mod admin;
mod clients;
pub mod disk;
mod managed;
mod member;
pub mod network;
pub mod packet_faults;
mod parameters;
mod plan;

pub use clients::ROOT_USER;
pub use member::Member;
pub use parameters::{Bootstrap, Parameters};
pub use plan::{ETCD, Plan};

use crate::certs::{Authority, Folder};
use crate::cluster::disk::Disk;
use crate::cluster::network::Network;
use crate::ctl::{CommandOutput, Ctl};
use crate::grpc;
use crate::programs::Program;
use crate::server::free_ports;
use crate::witness::Store;
use rustix::process::Signal;
use std::net::SocketAddr;
use std::ops::{Index, IndexMut};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Time limit for a member to serve or to end, and for a cluster to accept a change of membership.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between two checks.
const LOOK: Duration = Duration::from_millis(10);
/// Time in which a member of etcd ends a compaction that it has answered.
const ETCD_COMPACTS: Duration = Duration::from_secs(5);
/// Ports in a namespace, where every member has its own address.
const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;

/// Flags of a member that was added to this cluster.
pub fn joining(cluster: &str) -> [&str; 4] {
    [
        "--initial-cluster",
        cluster,
        "--initial-cluster-state",
        "existing",
    ]
}

/// A cluster of processes. A member is named by its index. A removed member keeps its index, which
/// is never used again.
pub struct Cluster {
    pub members: Vec<Member>,
    /// The store of the witness.
    pub store: Option<Store>,
    /// The backup repository. A change takes effect at a member's next start.
    pub backup_url: Option<String>,
    /// Certificates, backups, and files of the test.
    pub files: Folder,
    parameters: Parameters,
    flags: Vec<String>,
    quorate_flags: Vec<String>,
    init_arguments: String,
    environment: Vec<(&'static str, String)>,
    serves_dns: bool,
    authority: Option<Authority>,
    disk: Disk,
    network: Option<Network>,
    /// The number in the next member's name.
    next_number: usize,
}

impl Cluster {
    /// Members `m0`, `m1`, and so on, on free loopback ports. Starts none of them.
    pub fn unstarted(program: &Program, count: usize) -> Cluster {
        let mut cluster = Cluster::empty(Parameters::plain(count));
        cluster.next_number = 0;
        for _ in 0..count {
            let member = cluster.new_member(program).expect("a member");
            cluster.members.push(member);
        }
        cluster
    }

    /// Allocates a name, ports and a directory for another member, which runs the first member's
    /// program. Makes no membership change.
    pub fn add_unstarted(&mut self) -> usize {
        let program = self.program(0).clone();
        let member = self.new_member(&program).expect("a member");
        self.members.push(member);
        self.members.len() - 1
    }

    /// Starts a member with additional flags, which apply to this start only. Does not wait.
    pub fn start_with(&mut self, member: usize, flags: &[&str]) {
        self.spawn(member, flags).expect("the member starts");
    }

    /// Starts all members as a new cluster and waits until each serves.
    pub fn bootstrap(&mut self, flags: &[&str]) {
        let initial = self.initial_cluster();
        for member in self.present() {
            self.start_with(member, &[&["--initial-cluster", &initial], flags].concat());
        }
        for member in self.present() {
            self.wait_ready(member).expect("the member serves");
        }
    }

    /// Whether `/health` returns 200.
    pub fn is_healthy(&self, member: usize) -> bool {
        let reply = self.get(member, "/health");
        reply.is_ok_and(|reply| reply.status == 200)
    }

    /// Waits for a log line that contains `part`, and returns the first one.
    pub fn wait_log(&self, member: usize, part: &str) -> String {
        let until = Instant::now() + TIMEOUT;
        loop {
            let log = self.log(member);
            if let Some(line) = log.lines().find(|line| line.contains(part)) {
                return line.to_owned();
            }
            assert!(
                Instant::now() < until,
                "no {part:?} in the log:\n{}",
                self.tail(member)
            );
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// The last lines of a member's log.
    pub fn tail(&self, member: usize) -> String {
        self.members[member].log_tail()
    }

    /// Peak resident memory of a running member, in KiB.
    #[must_use]
    pub fn peak_kib(&self, member: usize) -> u64 {
        crate::server::memory_kib(self[member].pid(), "VmHWM:").expect("it runs")
    }

    /// `etcdctl` for one member.
    pub fn ctl(&self, program: &Program, member: usize) -> Ctl {
        Ctl::new(program, self.members[member].socket().to_string())
    }

    /// Repeats a command until it succeeds.
    pub fn insist(&self, program: &Program, member: usize, args: &[&str]) -> CommandOutput {
        let until = Instant::now() + TIMEOUT;
        loop {
            let answer = self.ctl(program, member).run(args);
            if answer.code == 0 {
                return answer;
            }
            assert!(Instant::now() < until, "{args:?}: {answer:?}");
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// Indices of the members that belong to the cluster, running or not.
    pub fn present(&self) -> Vec<usize> {
        (0..self.members.len())
            .filter(|index| !self.members[*index].removed)
            .collect()
    }

    /// Indices of the members whose process runs.
    pub fn running(&self) -> Vec<usize> {
        let present = self.present().into_iter();
        present
            .filter(|index| self.members[*index].child.is_some())
            .collect()
    }

    /// The address on which a member serves clients.
    pub fn address(&self, member: usize) -> SocketAddr {
        self.members[member].socket()
    }

    /// `host:port` of every member that belongs to the cluster.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.present()
            .into_iter()
            .map(|index| self.address(index))
            .collect()
    }

    /// The program that a member runs.
    pub fn program(&self, member: usize) -> &Program {
        &self.members[member].program
    }

    /// The network, if the members have namespaces.
    pub fn network(&self) -> Option<&Network> {
        self.network.as_ref()
    }

    /// Adds a namespace for programs other than members, and returns its host number.
    pub fn add_host(&mut self) -> Result<usize, String> {
        self.network.as_mut().ok_or("no network")?.add_host()
    }

    /// Everything that a member has printed.
    pub fn log(&self, member: usize) -> String {
        self.members[member].log()
    }

    /// Ends a member with SIGKILL.
    pub fn kill(&mut self, member: usize) {
        self.members[member].kill();
    }

    /// Ends a member with SIGTERM and waits. Returns the exit status as a shell shows it.
    pub fn stop(&mut self, member: usize) -> Result<i32, String> {
        self.signal(member, Signal::TERM)?;
        self.wait_end(member)
    }

    /// Waits until a member has ended by itself. Returns the exit status as a shell shows it.
    pub fn wait_end(&mut self, member: usize) -> Result<i32, String> {
        let until = Instant::now() + TIMEOUT;
        let member = &mut self.members[member];
        while Instant::now() < until {
            let child = member.child.as_mut().ok_or("it is not running")?;
            if let Some(status) = child.try_wait().map_err(|e| e.to_string())? {
                member.child = None;
                return Ok(crate::server::shell_status(status));
            }
            std::thread::sleep(LOOK);
        }
        Err(format!(
            "{} still runs after {TIMEOUT:?}:\n{}",
            member.name,
            member.log_tail()
        ))
    }

    /// Pauses the process with SIGSTOP until [`Cluster::resume`].
    pub fn pause(&self, member: usize) -> Result<(), String> {
        self.signal(member, Signal::STOP)
    }

    /// Continues a paused process.
    pub fn resume(&self, member: usize) -> Result<(), String> {
        self.signal(member, Signal::CONT)
    }

    /// Starts a member again on its own data. Does not wait.
    pub fn start(&mut self, member: usize) -> Result<(), String> {
        self.spawn(member, &[])
    }

    fn spawn(&mut self, member: usize, flags: &[&str]) -> Result<(), String> {
        let mut command = self[member].command();
        if !self[member].is_managed() {
            command.args(self.options(member));
        }
        self[member].spawn_command(command.args(flags))
    }

    /// Later starts of the member run another program, with the same flags.
    pub fn switch_to(&mut self, member: usize, program: &Program) {
        self.members[member].program = program.clone();
    }

    /// The data directory of a member.
    pub fn data_dir(&self, member: usize) -> PathBuf {
        self.members[member].data_dir()
    }

    /// Starts it again and waits until it serves.
    pub fn start_again(&mut self, member: usize) -> Result<(), String> {
        self.start(member)?;
        self.wait_ready(member)
    }

    /// Removes all data of a member that is not running.
    pub fn wipe(&mut self, member: usize) -> Result<(), String> {
        let member = &self.members[member];
        assert!(member.child.is_none(), "stop it first");
        let folder = member.data_dir();
        std::fs::remove_dir_all(&folder).map_err(|e| format!("{}: {e}", folder.display()))
    }

    /// Whether the process has ended, by itself or by a signal.
    pub fn has_ended(&mut self, member: usize) -> bool {
        self.members[member].has_ended()
    }

    /// Waits until `/health` answers 200. Then there is a leader, and reads work.
    pub fn wait_ready(&mut self, member: usize) -> Result<(), String> {
        let until = Instant::now() + TIMEOUT;
        while Instant::now() < until {
            if self.is_healthy(member) {
                return Ok(());
            }
            let member = &mut self.members[member];
            if member.has_ended() {
                return Err(format!(
                    "{} ended before it served:\n{}",
                    member.name,
                    member.log_tail()
                ));
            }
            std::thread::sleep(LOOK);
        }
        let member = &self.members[member];
        Err(format!(
            "{} did not serve within {TIMEOUT:?}:\n{}",
            member.name,
            member.log_tail()
        ))
    }

    /// Adds a voter or a learner that runs `program`, by a request to member `through`, and starts
    /// it. Does not wait, because a learner is not healthy before it is promoted.
    pub fn add(
        &mut self,
        program: &Program,
        learner: bool,
        through: usize,
    ) -> Result<usize, String> {
        let mut member = self.new_member(program)?;
        let url = member.peer_url();
        admin::persist(TIMEOUT, || {
            admin::member_add(self.address(through), &url, learner)
        })
        .map_err(|failure| format!("adding {url}: {failure}"))?;
        let initial = format!("{},{}={url}", self.initial_cluster(), member.name);
        member.set_initial_cluster(&initial, "existing");
        self.members.push(member);
        let added = self.members.len() - 1;
        self.start(added)?;
        Ok(added)
    }

    /// Promotes a learner as soon as the leader finds that it has caught up, and waits until it
    /// serves.
    pub fn promote(&mut self, member: usize, through: usize) -> Result<(), String> {
        let id = self.id(member)?;
        admin::persist(TIMEOUT, || admin::member_promote(self.address(through), id))
            .map_err(|failure| format!("promoting {}: {failure}", self.members[member].name))?;
        self.wait_ready(member)
    }

    /// Removes a member, by a request to member `through`. If its process is running, it ends by
    /// itself.
    pub fn remove(&mut self, member: usize, through: usize) -> Result<(), String> {
        let id = self.id_by(member, through)?;
        admin::persist(TIMEOUT, || admin::member_remove(self.address(through), id))
            .map_err(|failure| format!("removing {}: {failure}", self.members[member].name))?;
        self.members[member].removed = true;
        Ok(())
    }

    /// The id that a running member has.
    pub fn id(&self, member: usize) -> Result<u64, String> {
        let status = admin::persist(TIMEOUT, || admin::status(self.address(member)))
            .map_err(|failure| format!("status of {}: {failure}", self.members[member].name))?;
        Ok(status.header.map_or(0, |header| header.member_id))
    }

    /// The id of a member, as listed by another one.
    pub fn id_by(&self, member: usize, through: usize) -> Result<u64, String> {
        let url = self.members[member].peer_url();
        let list = admin::persist(TIMEOUT, || admin::member_list(self.address(through)))
            .map_err(|failure| format!("member list: {failure}"))?;
        let found = list.iter().find(|known| known.peer_ur_ls.contains(&url));
        found
            .map(|known| known.id)
            .ok_or_else(|| format!("{url} is not in {list:?}"))
    }

    /// Waits until all running members agree on a leader, and returns it.
    pub fn leader(&self) -> Result<usize, String> {
        let until = Instant::now() + TIMEOUT;
        let running = self.running();
        loop {
            let views: Vec<_> = running
                .iter()
                .map(|index| admin::status(self.address(*index)))
                .collect();
            let known: Vec<(u64, u64)> = views
                .iter()
                .flatten()
                .map(|s| (s.leader, s.header.as_ref().map_or(0, |h| h.member_id)))
                .collect();
            let agreed =
                known.len() == views.len() && known.iter().all(|k| k.0 != 0 && k.0 == known[0].0);
            if let (true, Some(place)) = (agreed, known.iter().position(|k| k.1 == known[0].0)) {
                return Ok(running[place]);
            }
            if Instant::now() > until {
                return Err(format!("no leader that all agree on: {views:?}"));
            }
            std::thread::sleep(LOOK * 5);
        }
    }

    /// Transfers the leadership to a member and waits until all agree.
    pub fn lead(&self, member: usize) -> Result<(), String> {
        let until = Instant::now() + TIMEOUT;
        let id = self.id(member)?;
        loop {
            let leader = self.leader()?;
            if leader == member {
                return Ok(());
            }
            let moved = admin::move_leader(self.address(leader), id);
            if Instant::now() > until {
                return Err(format!("the lead does not move to {id:x}: {moved:?}"));
            }
            std::thread::sleep(LOOK * 5);
        }
    }

    /// Compares the hashes of these members at one revision: the newest of the first member. Waits
    /// until all have reached it. No compaction may run meanwhile. Learners reject this request.
    pub fn compare_hashes(&self, members: &[usize]) -> Result<(i64, u32), String> {
        let through = *members.first().ok_or("nobody to compare")?;
        let revision = admin::persist(TIMEOUT, || admin::revision(self.address(through)))
            .map_err(|failure| format!("reading the revision: {failure}"))?;
        let ask = |member: usize| {
            // A member that has not reached this revision calls it a future revision.
            let hash = admin::persist(TIMEOUT, || admin::hash_kv(self.address(member), revision));
            let name = &self.members[member].name;
            let hash = hash.map_err(|why| format!("HashKV of {name} at {revision}: {why}"))?;
            Ok::<_, String>((member, hash))
        };
        let hashes = members.iter().copied().map(ask);
        let mut hashes = hashes.collect::<Result<Vec<_>, _>>()?;
        // A member that was compacted further hashes fewer records. That is no difference.
        let are_same = |hashes: &[(usize, (u32, i64))]| {
            let first = hashes[0].1;
            (hashes.iter()).all(|(_, hash)| hash.1 != first.1 || *hash == first)
        };
        // etcd 3.5.1 can give a wrong hash while it compacts. Ours are asked only once.
        let until = Instant::now() + ETCD_COMPACTS;
        while !are_same(&hashes) && Instant::now() < until {
            std::thread::sleep(LOOK * 10);
            for hash in &mut hashes {
                if self.program(hash.0).name != "quorate" {
                    *hash = ask(hash.0)?;
                }
            }
        }
        let first = hashes[0].1;
        if !are_same(&hashes) {
            let odd = hashes.iter().find(|(_, hash)| *hash != first);
            let odd = odd.map_or(through, |(member, _)| *member);
            return Err(format!(
                "members differ at revision {revision}: (member, (hash, compacted)): {hashes:?}; {}",
                self.first_difference(through, odd, first.1, revision)
            ));
        }
        Ok((revision, first.0))
    }

    /// Says where the stores of two members differ first, from the compacted revision on.
    fn first_difference(&self, a: usize, b: usize, compacted: i64, revision: i64) -> String {
        let ask = |member: usize| {
            let address = self.address(member);
            let keys = admin::keys_at(address, compacted.max(1))?;
            let changes = admin::changes(address, compacted, revision)?;
            let (hash, _) = admin::hash_kv(address, revision)?;
            Ok::<_, grpc::Failure>((keys, changes, hash))
        };
        let (one, other) = match (ask(a), ask(b)) {
            (Ok(one), Ok(other)) => (one, other),
            (one, other) => {
                let (one, other) = (one.err(), other.err());
                return format!("their records can't be compared: {one:?}, {other:?}");
            }
        };
        let key = (one.0.iter().zip(&other.0)).find(|(one, other)| one != other);
        let change = (one.1.iter().zip(&other.1)).find(|(one, other)| one != other);
        format!(
            "{a} and {b} have {} and {} keys at revision {compacted}, first difference {key:?}; {} and {} \
             changes since then, first difference {change:?}; asked again, their hashes are {} and {}",
            one.0.len(),
            other.0.len(),
            one.1.len(),
            other.1.len(),
            one.2,
            other.2
        )
    }

    /// Waits until `member` has applied everything that `with` has applied now. Works for learners
    /// too.
    pub fn wait_in_step(&self, member: usize, with: usize) -> Result<(), String> {
        let ask = |index: usize| admin::persist(TIMEOUT, || admin::status(self.address(index)));
        let goal = ask(with).map_err(|failure| format!("status: {failure}"))?;
        let until = Instant::now() + TIMEOUT;
        loop {
            let reached = admin::status(self.address(member));
            if reached
                .as_ref()
                .is_ok_and(|status| status.raft_applied_index >= goal.raft_applied_index)
            {
                return Ok(());
            }
            if Instant::now() > until {
                return Err(format!(
                    "{} does not catch up with {goal:?}: {reached:?}\n{}",
                    self.members[member].name,
                    self.members[member].log_tail()
                ));
            }
            std::thread::sleep(LOOK);
        }
    }

    /// Compares the keys of two members; `member` must have caught up. Works for learners too,
    /// which reject requests for hashes. No compaction may run meanwhile.
    pub fn compare_keys(&self, member: usize, with: usize) -> Result<(), String> {
        let revision = admin::persist(TIMEOUT, || admin::revision(self.address(with)))
            .map_err(|failure| format!("reading the revision: {failure}"))?;
        let keys = |index: usize| {
            admin::persist(TIMEOUT, || admin::keys_at(self.address(index), revision))
                .map_err(|failure| format!("keys at {revision}: {failure}"))
        };
        if keys(member)? == keys(with)? {
            Ok(())
        } else {
            Err(format!(
                "{} shows other keys at revision {revision}",
                self.members[member].name
            ))
        }
    }

    /// Cuts the power of these members: data that was not synced is lost, and the processes end.
    pub fn cut_power(&mut self, members: &[usize]) -> Result<(), String> {
        let disks: Vec<&disk::Mounted> = members
            .iter()
            .filter_map(|index| self.members[*index].disk.as_ref())
            .collect();
        assert_eq!(
            disks.len(),
            members.len(),
            "these have no disk of their own"
        );
        disk::cut_power(&disks)?;
        for index in members {
            self.kill(*index);
            let disk = self.members[*index].disk.as_mut();
            disk.expect("checked above").power_again()?;
        }
        Ok(())
    }

    /// Fills a member's disk completely.
    pub fn fill_disk(&self, member: usize) -> Result<(), String> {
        let disk = self.members[member].disk.as_ref();
        disk.ok_or("it has no disk of its own")?.fill()
    }

    /// Stalls its ext4 disk.
    pub fn freeze_disk(&self, member: usize) -> Result<disk::Frozen, String> {
        let disk = self.members[member].disk.as_ref();
        disk.ok_or("it has no disk of its own")?.freeze()
    }

    /// Removes the filling again.
    pub fn free_disk(&self, member: usize) -> Result<(), String> {
        let disk = self.members[member].disk.as_ref();
        disk.ok_or("it has no disk of its own")?.free()
    }

    /// Sends a signal. After SIGSTOP, waits until all threads have stopped.
    pub fn signal(&self, member: usize, signal: Signal) -> Result<(), String> {
        self.members[member].signal(signal)
    }

    /// The value of `--initial-cluster` that lists all members.
    pub fn initial_cluster(&self) -> String {
        self.cluster_of(&self.present())
    }

    /// The value of `--initial-cluster` that lists these members.
    pub fn cluster_of(&self, members: &[usize]) -> String {
        let entry = |index: &usize| format!("{}={}", self[*index].name, self[*index].peer_url());
        members.iter().map(entry).collect::<Vec<_>>().join(",")
    }

    fn new_member(&mut self, program: &Program) -> Result<Member, String> {
        let mut member = Member::new(&format!("m{}", self.next_number), program);
        self.next_number += 1;
        if let Some(network) = &mut self.network {
            let host = network.add_host()?;
            member.namespace = Some(network.namespace(host));
            member.host = network.address(host);
            member.client = CLIENT_PORT;
            member.peer = PEER_PORT;
        }
        if self.parameters.tls {
            member.client_scheme = "https";
            member.peer_scheme = "https";
        }
        if self.serves_dns {
            let [port] = free_ports();
            member.dns = Some(port);
        }
        member.environment.clone_from(&self.environment);
        member.disk = self.disk.mount(&member.folder)?;
        Ok(member)
    }
}

impl Index<usize> for Cluster {
    type Output = Member;

    fn index(&self, member: usize) -> &Member {
        &self.members[member]
    }
}

impl IndexMut<usize> for Cluster {
    fn index_mut(&mut self, member: usize) -> &mut Member {
        &mut self.members[member]
    }
}

/// Runs a system tool. Returns its output, or its error message if it fails.
pub(crate) fn tool(program: &str, arguments: &[&str]) -> Result<String, String> {
    let done = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .map_err(|error| format!("{program}: {error}"))?;
    if done.status.success() {
        return Ok(String::from_utf8_lossy(&done.stdout).into_owned());
    }
    Err(format!(
        "{program} {}: {}",
        arguments.join(" "),
        String::from_utf8_lossy(&done.stderr).trim()
    ))
}

/// A path as an argument.
pub(crate) fn as_text(path: &Path) -> &str {
    path.to_str().expect("scratch folders have plain names")
}
