//! The processes and files of one run, and the operator's basic moves.

use std::collections::BTreeSet;
use std::fmt::{Display, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use conformance::cluster::{Cluster, ROOT_USER};
use conformance::grpc::{self, Failure};
use conformance::identity::Identity;
use conformance::process::Process;
use conformance::programs::Program;
use proto::etcdserverpb as pb;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::client::User;
use super::data::{Data, Keys, Writer};
use super::rules::Outsider;
use super::settings::Settings;

pub const DNS_USER: &str = "dns:secret";
/// Time limit for anything that must happen. It is generous, because the machine may be busy.
pub const LIMIT: Duration = Duration::from_secs(60);

/// An error ends the run.
pub type Outcome<T = ()> = Result<T, String>;

/// Repeats an attempt until it succeeds, for at most [`LIMIT`].
pub fn retry<T, E: Display>(what: &str, attempt: impl FnMut() -> Result<T, E>) -> Outcome<T> {
    retry_for(LIMIT, what, attempt)
}

pub fn retry_for<T, E: Display>(
    limit: Duration,
    what: &str,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> Outcome<T> {
    let begun = Instant::now();
    loop {
        match attempt() {
            Ok(done) => return Ok(done),
            Err(why) if begun.elapsed() > limit => {
                return Err(format!("not within {limit:?}: {what}: {why}"));
            }
            Err(_) => std::thread::sleep(Duration::from_millis(10) + begun.elapsed() / 20),
        }
    }
}

/// For attempts that only test a condition.
pub fn require(is_true: bool, otherwise: impl Display) -> Outcome {
    is_true.then_some(()).ok_or_else(|| otherwise.to_string())
}

/// What was done, and which checks failed. A run continues after a violation, because its later
/// consequences often say more.
#[derive(Clone)]
pub struct Journal {
    begun: Instant,
    entries: Arc<Mutex<Entries>>,
}

#[derive(Default)]
struct Entries {
    lines: Vec<String>,
    steps: usize,
    violations: Vec<String>,
}

impl Journal {
    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().expect("no panic")
    }

    fn line(&self, text: String) {
        let seconds = self.begun.elapsed().as_secs_f32();
        self.entries().lines.push(format!("{seconds:6.2} {text}"));
    }

    pub fn step(&self, text: String) {
        let number = self.entries().steps;
        self.entries().steps += 1;
        self.line(format!("step {number}: {text}"));
    }

    pub fn note(&self, text: impl Display) {
        self.line(format!("    {text}"));
    }

    pub fn violation(&self, text: impl Display) {
        let line = format!("step {}: {text}", self.entries().steps - 1);
        if !self.entries().violations.contains(&line) {
            self.entries().violations.push(line);
            self.note(format!("VIOLATION: {text}"));
        }
    }

    pub fn violations(&self) -> Vec<String> {
        self.entries().violations.clone()
    }

    pub fn text(&self) -> String {
        self.entries().lines.join("\n")
    }
}

/// What a member's configuration says about its cluster.
pub struct Host {
    /// The hosts in `--initial-cluster`. As in real life, it is not updated when members change.
    pub initial_cluster: Vec<usize>,
    pub joins: bool,
    /// It does not belong to the cluster.
    pub is_trial: bool,
}

/// The exit status of a tool, and both of its outputs.
pub struct Done {
    pub code: i32,
    pub out: String,
}

pub struct World {
    pub settings: Settings,
    /// Indexed by the numbers of the plan. A host of [`World::with_trial_host`] comes last.
    pub cluster: Cluster,
    /// One for each member of `cluster`.
    pub hosts: Vec<Host>,
    /// The voters.
    pub members: BTreeSet<usize>,
    pub diverged: Option<usize>,
    pub has_witness: bool,
    /// `None` until the checks after a bootstrap, a recovery or a restore.
    pub cluster_id: Option<u64>,
    /// The IDs from before each recovery or restore.
    pub former_ids: Vec<u64>,
    /// The copies and neighbors that keep running.
    pub outsiders: Vec<Outsider>,
    /// A removed member that the voters of an `auto` cluster still have in `--initial-cluster`.
    pub still_listed: Option<usize>,
    /// The recommended commands that were compared with the help.
    pub checked_advice: BTreeSet<String>,
    /// The client certificates that no member may accept.
    pub revoked: Vec<Identity>,
    pub journal: Journal,
    pub root: User,
    /// May read and write `/app/`.
    pub app: User,
    /// Has a valid certificate, and no permission.
    pub guest: User,
    /// Whether a snapshot was restored under the same cluster ID, which can make timelines conflict.
    pub has_reused_id: bool,
    data: Arc<Mutex<Data>>,
    pub quorate: Program,
    pub etcd: Program,
    load: JoinSet<()>,
    runtime: Runtime,
    /// Takes the temporary files that killed processes leave behind.
    _scratch: tempfile::TempDir,
}

impl World {
    pub fn new(settings: Settings, quorate: &Program, etcd: &Program) -> World {
        let scratch = tempfile::tempdir().expect("a directory");
        let builder = settings
            .builder()
            .environment("TMPDIR", &scratch.path().to_string_lossy());
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a runtime");
        World {
            settings,
            cluster: builder.prepare().expect("supported parameters"),
            hosts: Vec::new(),
            has_witness: settings.cluster.witness,
            cluster_id: None,
            former_ids: Vec::new(),
            outsiders: Vec::new(),
            still_listed: None,
            checked_advice: BTreeSet::new(),
            revoked: Vec::new(),
            members: BTreeSet::new(),
            diverged: None,
            journal: Journal {
                begun: Instant::now(),
                entries: Arc::default(),
            },
            root: User::new("root", runtime.handle()),
            app: User::new("app", runtime.handle()),
            guest: User::new("guest", runtime.handle()),
            has_reused_id: false,
            data: Arc::default(),
            quorate: quorate.clone(),
            etcd: etcd.clone(),
            load: JoinSet::new(),
            runtime,
            _scratch: scratch,
        }
    }

    pub fn data(&self) -> MutexGuard<'_, Data> {
        self.data.lock().expect("no panic")
    }

    /// A path in the directory of this run.
    pub fn path(&self, name: &str) -> String {
        self.cluster.files.text(name)
    }

    /// Where the operator keeps a copy of a member's data directory.
    pub fn old_copy(&self, member: usize) -> PathBuf {
        self.cluster[member].path("copy")
    }

    /// A host with only itself in `--initial-cluster`.
    pub fn new_host(&mut self) -> usize {
        let number = self.cluster.add_unstarted();
        self.cluster.switch_to(number, &self.quorate);
        self.cluster[number].name = format!("n{}", self.cluster[number].peer);
        self.hosts.push(Host {
            initial_cluster: vec![number],
            joins: false,
            is_trial: false,
        });
        number
    }

    /// A host outside the cluster, without backups.
    pub fn new_trial_host(&mut self) -> usize {
        let host = self.new_host();
        self.hosts[host].is_trial = true;
        self.cluster[host].uploads_backups = false;
        host
    }

    /// Makes a trial host listen at the peer URL of a stopped member.
    pub fn take_peer_address(&mut self, host: usize, member: usize) {
        let listen = format!("--listen-peer-urls={}", self.cluster[member].peer_url());
        self.cluster[host].peer = self.cluster[member].peer;
        self.cluster[host].flags.push(listen);
    }

    /// Announces a recovery or a restore. No other step may change the cluster ID.
    pub fn expect_new_cluster(&mut self) {
        self.former_ids.extend(self.cluster_id.take());
    }

    /// Runs `trial` with a host that does not belong to the cluster. After an error the host stays,
    /// for its log.
    pub fn with_trial_host<T>(
        &mut self,
        trial: impl FnOnce(&mut World, usize) -> Outcome<T>,
    ) -> Outcome<T> {
        let host = self.new_trial_host();
        let result = trial(self, host)?;
        self.hosts.pop();
        self.cluster.members.pop();
        Ok(result)
    }

    /// The configuration of a host, as flags.
    pub fn options(&self, host: usize) -> Vec<String> {
        [self.cluster.options(host), self.bootstrap_flags(host)].concat()
    }

    /// With `auto`, each start lists the current voters.
    fn bootstrap_flags(&self, number: usize) -> Vec<String> {
        if self.cluster[number].is_managed() {
            return Vec::new();
        }
        let host = &self.hosts[number];
        let (state, listed) = if self.settings.is_auto() && !host.is_trial {
            (
                "auto",
                self.members
                    .iter()
                    .copied()
                    .chain(self.still_listed)
                    .collect(),
            )
        } else if host.joins {
            ("existing", host.initial_cluster.clone())
        } else {
            ("new", host.initial_cluster.clone())
        };
        vec![
            format!("--initial-cluster={}", self.cluster.cluster_of(&listed)),
            format!("--initial-cluster-state={state}"),
        ]
    }

    /// Starts the process. Does not wait.
    pub fn start(&mut self, host: usize) {
        assert!(!self.cluster[host].is_started(), "m{host} runs already");
        let program = self.cluster.program(host);
        if !self.hosts[host].is_trial {
            let flags = self.cluster[host].flags.join(" ");
            self.journal
                .note(format!("start m{host}: {} {flags}", program.name));
        }
        let flags = self.bootstrap_flags(host);
        let flags: Vec<_> = flags.iter().map(String::as_str).collect();
        self.cluster.start_with(host, &flags);
    }

    /// Starts the process as a reboot does, which runs neither `init` nor `join`.
    pub fn boot(&mut self, host: usize) {
        if !self.cluster[host].is_managed() {
            return self.start(host);
        }
        let flags = self.cluster[host].flags.join(" ");
        self.journal
            .note(format!("start m{host} as the service {flags}"));
        self.cluster[host].spawn_as_service(&flags);
    }

    /// Sends SIGKILL, if the process runs.
    pub fn kill(&mut self, host: usize) {
        self.cluster[host].kill();
    }

    /// Sends SIGTERM and waits, if the process runs.
    pub fn stop(&mut self, number: usize) -> Outcome {
        if !self.cluster.has_ended(number) {
            self.cluster.stop(number)?;
        }
        self.kill(number);
        Ok(())
    }

    /// Stops a member for maintenance, and removes its further flags. The others then commit a round,
    /// so they have every acknowledged write, and the member is behind.
    pub fn take_down(&mut self, member: usize) -> Outcome {
        self.stop(member)?;
        self.cluster[member].flags.clear();
        self.write_round().map(drop)
    }

    /// Starts members, and waits until each serves linearizable reads.
    pub fn bring_up(&mut self, members: &[usize]) -> Outcome {
        members.iter().for_each(|member| self.start(*member));
        let is_sound = |member: &usize| self.diverged != Some(*member);
        let sound: Vec<_> = members.iter().copied().filter(is_sound).collect();
        (sound.into_iter()).try_for_each(|member| self.await_keys(member).map(drop))
    }

    /// Runs the program under test as a tool.
    pub fn run(&self, arguments: &[String]) -> Outcome<Done> {
        let mut process = Process::spawn(self.cluster.tool(0, "").args(arguments));
        let exited = retry_for(2 * LIMIT, &format!("{:?} exits", &arguments[..2]), || {
            process.status().ok_or("it runs")
        });
        let out = process.log();
        let code = exited.map_err(|why| format!("{why}, and printed {out}"))?;
        let out = out.trim().to_owned();
        Ok(Done { code, out })
    }

    /// Like [`World::run`], for a command that must succeed. Returns what it printed.
    pub fn tool(&self, arguments: &[&str]) -> Outcome<String> {
        let done = self.run(&owned(arguments))?;
        let failed = format!(
            "`{}` exits {}: {}",
            arguments.join(" "),
            done.code,
            done.out
        );
        require(done.code == 0, failed).map(|()| done.out)
    }

    /// The flags that make a tool on this member the user root.
    pub fn credentials(&self, member: usize) -> Vec<String> {
        if !self.settings.uses_password {
            return self.cluster.tls_flags(member, "root");
        }
        let mut flags = self.cluster.tls_flags(member, "guest");
        flags.push(format!("--user={ROOT_USER}"));
        flags
    }

    /// `--endpoints` with these members.
    pub fn endpoints(&self, members: &[usize]) -> String {
        let url = |member: &usize| self.cluster[*member].client_url();
        let urls: Vec<_> = members.iter().map(url).collect();
        format!("--endpoints={}", urls.join(","))
    }

    /// Runs `etcdctl` through one member until it succeeds, or fails with the text `done`: then an
    /// earlier attempt has had its effect.
    pub fn etcdctl(&self, through: usize, arguments: &[&str], done: Option<&str>) -> Outcome {
        self.journal
            .note(format!("etcdctl {}", arguments.join(" ")));
        retry("etcdctl", || match self.try_etcdctl(through, arguments) {
            Err(why) if !done.is_some_and(|done| why.contains(done)) => Err(why),
            _ => Ok(()),
        })
    }

    /// One attempt of [`World::etcdctl`].
    pub fn try_etcdctl(&self, through: usize, arguments: &[&str]) -> Outcome {
        let (endpoints, credentials) = (self.endpoints(&[through]), self.credentials(through));
        let mut line = vec!["etcdctl", &endpoints];
        line.extend(credentials.iter().map(String::as_str));
        line.extend(arguments);
        self.tool(&line).map(drop)
    }

    /// The members that run and have the right data.
    pub fn sound(&self) -> Vec<usize> {
        let is_sound = |m: &usize| self.cluster[*m].is_started() && self.diverged != Some(*m);
        self.members.iter().copied().filter(is_sound).collect()
    }

    /// The sound voters and the read replicas.
    pub fn serving(&self) -> Vec<usize> {
        [self.sound(), self.settings.replicas()].concat()
    }

    /// One of [`World::sound`] that is not `member`.
    pub fn other_than(&self, member: usize) -> usize {
        let other = self.sound().into_iter().find(|other| *other != member);
        other.expect("another member runs")
    }

    /// One attempt of a call as root.
    pub fn call<Q: prost::Message, R: prost::Message + Default>(
        &self,
        host: usize,
        path: &str,
        request: &Q,
    ) -> Result<R, Failure> {
        self.root.call(&self.cluster, host, path, request)
    }

    /// Repeats a call, through the sound members in turn.
    pub fn insist<Q: prost::Message, R: prost::Message + Default>(
        &self,
        path: &str,
        request: &Q,
    ) -> Outcome<R> {
        self.insist_through(&self.sound(), path, request)
    }

    fn insist_through<Q: prost::Message, R: prost::Message + Default>(
        &self,
        members: &[usize],
        path: &str,
        request: &Q,
    ) -> Outcome<R> {
        let mut members = members.iter().copied().cycle();
        retry(path, || {
            self.call(members.next().expect("a member runs"), path, request)
        })
    }

    /// Commits the next round, and returns its revision or a later one.
    pub fn write_round(&self) -> Outcome<i64> {
        self.write_round_through(&self.sound())
    }

    pub fn write_round_through(&self, members: &[usize]) -> Outcome<i64> {
        let request = self.data().next_round();
        let response = self.insist_through(members, grpc::TXN, &request)?;
        self.data().round_done(&response)?;
        Ok(response.header.map_or(0, |header| header.revision))
    }

    /// Commits a key with an empty value.
    pub fn write_key(&self, through: usize, key: String) -> Outcome {
        let put = grpc::put_request(key.clone(), "");
        self.insist_through::<_, pb::PutResponse>(&[through], grpc::PUT, &put)?;
        self.data().keys.insert(key, String::new());
        Ok(())
    }

    /// Commits a log entry of about this size that changes no key.
    pub fn write_padding(&self, through: usize, bytes: usize) -> Outcome {
        let request = pb::DeleteRangeRequest {
            key: vec![b'x'; bytes].into(),
            ..Default::default()
        };
        self.insist_through::<_, pb::DeleteRangeResponse>(&[through], grpc::DELETE_RANGE, &request)
            .map(drop)
    }

    /// One attempt to write through a process that may belong to another cluster.
    pub fn acknowledges(&self, host: usize) -> bool {
        // A connection to an earlier process would fail the attempt.
        self.root.disconnect();
        let put = self.data().optional_put();
        self.call::<_, pb::PutResponse>(host, grpc::PUT, &put)
            .is_ok()
    }

    pub fn cluster_id_of(&self, host: usize) -> Outcome<u64> {
        let status = retry(&format!("the status of m{host}"), || self.status(host))?;
        Ok(status.header.map_or(0, |header| header.cluster_id))
    }

    /// One attempt to read all keys.
    pub fn keys(&self, host: usize, serializable: bool) -> Result<Keys, Failure> {
        let request = pb::RangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            serializable,
            ..Default::default()
        };
        let response: pb::RangeResponse = self.call(host, grpc::RANGE, &request)?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok((response
            .kvs
            .iter()
            .map(|kv| (text(&kv.key), text(&kv.value))))
        .collect())
    }

    /// All keys by a linearizable read, from a process that must not exit.
    pub fn await_keys(&mut self, host: usize) -> Outcome<Keys> {
        retry(&format!("m{host} serves"), || {
            match self.cluster[host].exit_status() {
                Some(status) => Ok(Err(format!("m{host} exited with status {status}"))),
                None => self.keys(host, false).map(Ok),
            }
        })?
    }

    pub fn status(&self, host: usize) -> Result<pb::StatusResponse, Failure> {
        self.call(host, grpc::STATUS, &pb::StatusRequest::default())
    }

    /// The id with which the cluster lists the peer URL of a host.
    pub fn id(&self, host: usize) -> Outcome<u64> {
        let url = self.cluster[host].peer_url();
        let listed = self.member_list()?;
        let found = listed
            .iter()
            .find(|member| member.peer_ur_ls.contains(&url));
        found
            .map(|member| member.id)
            .ok_or(format!("m{host} at {url} is not in {listed:?}"))
    }

    pub fn member_list(&self) -> Outcome<Vec<pb::Member>> {
        let request = pb::MemberListRequest { linearizable: true };
        let response: pb::MemberListResponse = self.insist(grpc::MEMBER_LIST, &request)?;
        Ok(response.members)
    }

    /// One attempt to find a peer URL in the list of one member, which needs no quorum for that.
    pub fn lists(&self, member: usize, url: &String) -> Outcome {
        let listed = self.call(member, grpc::MEMBER_LIST, &pb::MemberListRequest::default());
        let listed: pb::MemberListResponse = listed.map_err(|why| why.to_string())?;
        require(
            listed.members.iter().any(|m| m.peer_ur_ls.contains(url)),
            "it does not",
        )
    }

    /// The member that says that it leads.
    pub fn leader(&self) -> Outcome<usize> {
        let leads = |member: &usize| {
            let status = self.status(*member);
            status.is_ok_and(|status| status.header.is_some_and(|h| h.member_id == status.leader))
        };
        self.members
            .iter()
            .copied()
            .find(leads)
            .ok_or("no leader".into())
    }

    /// One attempt to make a member the leader.
    pub fn try_to_lead(&self, member: usize) -> Outcome {
        let leader = self.leader()?;
        if leader == member {
            return Ok(());
        }
        let target_id = self.id(member)?;
        let moved = self.call(
            leader,
            grpc::MOVE_LEADER,
            &pb::MoveLeaderRequest { target_id },
        );
        moved
            .map(|_: pb::MoveLeaderResponse| ())
            .map_err(|why| why.to_string())
    }

    /// Starts a client for each member, also for those that are down.
    pub fn start_load(&mut self) {
        for member in self.members.iter().copied().chain(self.settings.replicas()) {
            let writer = Writer {
                identity: self.cluster.identity(member, "app"),
                member,
                address: self.cluster[member].socket(),
                data: self.data.clone(),
                journal: self.journal.clone(),
            };
            self.load.spawn_on(writer.run(), self.runtime.handle());
        }
    }

    pub fn stop_load(&mut self) {
        self.runtime.block_on(self.load.shutdown());
    }

    /// Copies the logs to a directory, and returns their last lines.
    pub fn save_logs(&self, folder: &Path) -> String {
        let _ = std::fs::remove_dir_all(folder);
        std::fs::create_dir_all(folder).expect("a directory");
        let mut tails = String::new();
        for (number, host) in self.cluster.members.iter().enumerate() {
            let log = host.log();
            std::fs::write(folder.join(format!("m{number}.log")), &log).expect("a file");
            let _ = writeln!(tails, "--- m{number} ({}, {})", host.name, host.peer_url());
            let lines: Vec<_> = log.lines().collect();
            for line in &lines[lines.len().saturating_sub(12)..] {
                let _ = writeln!(tails, "{line:.500}");
            }
        }
        tails
    }
}

pub fn owned(words: &[&str]) -> Vec<String> {
    words.iter().map(ToString::to_string).collect()
}
