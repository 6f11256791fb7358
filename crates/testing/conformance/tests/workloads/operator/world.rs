//! The processes and files of one run, and the operator's basic moves.

use std::collections::BTreeSet;
use std::fmt::{Display, Write as _};
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use conformance::certs::{Ask, Authority, Folder};
use conformance::grpc::{self, Failure};
use conformance::programs::Program;
use conformance::server::{free_ports, shell_status};
use conformance::tls;
use proto::etcdserverpb as pb;
use rustix::process::{Pid, Signal, kill_process};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::client::User;
use super::data::{Data, Keys, Writer};
use super::plan::{Origin, Settings};

/// The folder of the etcd that members migrate from and to.
pub const ETCD: &str = "etcd-3.5.1";
pub const ROOT_USER: &str = "root:secret";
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

#[derive(Clone, Copy)]
pub struct Addresses {
    pub client: SocketAddr,
    pub peer: SocketAddr,
    pub dns: SocketAddr,
}

impl Addresses {
    pub fn free() -> Addresses {
        let [client, peer, dns] = free_ports().map(|port| (Ipv4Addr::LOCALHOST, port).into());
        Addresses { client, peer, dns }
    }
}

/// A machine with its configuration and at most one process.
pub struct Host {
    pub name: String,
    pub at: Addresses,
    folder: PathBuf,
    pub runs_etcd: bool,
    /// The hosts in `--initial-cluster`. As in real life, it is not updated when members change.
    pub initial_cluster: Vec<usize>,
    pub joins: bool,
    /// Further flags, until the next [`World::take_down`].
    pub flags: Vec<&'static str>,
    /// A trial cluster of one member, without backups.
    is_trial: bool,
    child: Option<Child>,
    /// Where the log of the last start begins.
    log_start: usize,
}

impl Host {
    pub fn data_dir(&self) -> PathBuf {
        self.folder.join("disk/data")
    }

    /// Where the operator keeps a copy of the data directory.
    pub fn old_copy(&self) -> PathBuf {
        self.folder.join("copy")
    }

    pub fn peer_url(&self) -> String {
        format!("https://{}", self.at.peer)
    }

    pub fn whole_log(&self) -> String {
        let bytes = std::fs::read(self.folder.join("log")).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// The log since the last start.
    pub fn log(&self) -> String {
        let log = self.whole_log();
        log.get(self.log_start..).unwrap_or_default().to_owned()
    }

    /// Whether it was started, and neither stopped nor killed since.
    pub fn is_started(&self) -> bool {
        self.child.is_some()
    }

    /// The status, if the process has exited by itself.
    pub fn exit_status(&mut self) -> Option<i32> {
        let status = self.child.as_mut()?.try_wait().expect("a child");
        status.map(shell_status)
    }

    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The exit status of a tool, and both of its outputs.
pub struct Done {
    pub code: i32,
    pub out: String,
}

pub struct World {
    pub settings: Settings,
    /// Indexed by the numbers of the plan. Trial hosts come last, and leave within their step.
    pub hosts: Vec<Host>,
    pub members: BTreeSet<usize>,
    pub diverged: Option<usize>,
    pub journal: Journal,
    pub root: User,
    /// May read and write `/app/`.
    pub app: User,
    /// Has a valid certificate, and no permission.
    pub guest: User,
    /// Counts the backup repositories. The last one is in use.
    pub repositories: usize,
    /// Whether a snapshot was restored under the same cluster ID, which can make timelines conflict.
    pub has_reused_id: bool,
    data: Arc<Mutex<Data>>,
    https: tls::Client,
    quorate: Program,
    etcd: Program,
    load: JoinSet<()>,
    runtime: Runtime,
    files: Folder,
}

impl World {
    pub fn new(settings: Settings, quorate: &Program, etcd: &Program) -> World {
        let (files, authority) = (Folder::default(), Authority::new("the CA"));
        files.put("ca.pem", authority.pem());
        let lasting = Ask {
            until: 365,
            ..Ask::default()
        };
        files.put_pair("member", &authority.issue(&lasting));
        let tls_of = |common_name: &str| {
            let issued = authority.issue(&Ask {
                common_name,
                hosts: &[],
                for_servers: false,
                ..Ask::default()
            });
            files.put_pair(common_name, &issued);
            tls::Client::trusting(&authority).showing(&issued)
        };
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a runtime");
        let https = tls_of("root");
        World {
            settings,
            hosts: Vec::new(),
            members: BTreeSet::new(),
            diverged: None,
            journal: Journal {
                begun: Instant::now(),
                entries: Arc::default(),
            },
            root: User::new(https.clone(), runtime.handle()),
            app: User::new(tls_of("app"), runtime.handle()),
            guest: User::new(tls_of("guest"), runtime.handle()),
            repositories: 1,
            has_reused_id: false,
            data: Arc::default(),
            https,
            quorate: quorate.clone(),
            etcd: etcd.clone(),
            load: JoinSet::new(),
            runtime,
            files,
        }
    }

    pub fn data(&self) -> MutexGuard<'_, Data> {
        self.data.lock().expect("no panic")
    }

    /// A path in the directory of this run.
    pub fn path(&self, name: &str) -> String {
        self.files.text(name)
    }

    pub fn backup_url(&self) -> String {
        format!("file://{}-{}", self.path("backups"), self.repositories)
    }

    /// A host with only itself in `--initial-cluster`.
    pub fn new_host(&mut self) -> usize {
        let (number, at) = (self.hosts.len(), Addresses::free());
        let name = format!("n{}", at.peer.port());
        let folder = self.files.path(&name);
        std::fs::create_dir_all(folder.join("disk")).expect("a directory");
        self.hosts.push(Host {
            name,
            at,
            folder,
            runs_etcd: false,
            initial_cluster: vec![number],
            joins: false,
            flags: Vec::new(),
            is_trial: false,
            child: None,
            log_start: 0,
        });
        number
    }

    /// Runs `trial` with a host that does not belong to the cluster. After an error the host stays,
    /// for its log.
    pub fn with_trial_host<T>(
        &mut self,
        trial: impl FnOnce(&mut World, usize) -> Outcome<T>,
    ) -> Outcome<T> {
        let host = self.new_host();
        self.hosts[host].is_trial = true;
        let result = trial(self, host)?;
        self.hosts.pop();
        Ok(result)
    }

    /// The value of `--initial-cluster` for these hosts.
    pub fn cluster_of(&self, hosts: &[usize]) -> String {
        let entry = |host: &usize| {
            let host = &self.hosts[*host];
            format!("{}={}", host.name, host.peer_url())
        };
        hosts.iter().map(entry).collect::<Vec<_>>().join(",")
    }

    /// The configuration of a host, as flags.
    pub fn options(&self, host: usize) -> Vec<String> {
        let (host, settings) = (&self.hosts[host], self.settings);
        let (client, peer) = (format!("https://{}", host.at.client), host.peer_url());
        let (state, listed) = match settings.origin {
            Origin::Auto if !host.is_trial => ("auto", self.members.iter().copied().collect()),
            _ if host.joins => ("existing", host.initial_cluster.clone()),
            _ => ("new", host.initial_cluster.clone()),
        };
        let mut flags = vec![
            format!("--name={}", host.name),
            format!("--data-dir={}", host.data_dir().display()),
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster={}", self.cluster_of(&listed)),
            format!("--initial-cluster-state={state}"),
            format!("--strict-reconfig-check={}", settings.is_strict),
            "--heartbeat-interval=50".into(),
            "--election-timeout=500".into(),
            "--bcrypt-cost=4".into(),
        ];
        for side in ["", "peer-"] {
            flags.extend([
                format!("--{side}cert-file={}", self.path("member.pem")),
                format!("--{side}key-file={}", self.path("member-key.pem")),
                format!("--{side}trusted-ca-file={}", self.path("ca.pem")),
                format!("--{side}client-cert-auth"),
            ]);
        }
        if !host.runs_etcd {
            flags.push(format!("--listen-dns={}", host.at.dns));
            flags.push(format!("--services-user={DNS_USER}"));
            let optional = [
                (
                    !host.is_trial,
                    format!("--backup-url={}", self.backup_url()),
                ),
                (settings.stays_at_3_5, "--version-for-peers=3.5".into()),
                (settings.compares_often, "--corrupt-check-time=1s".into()),
                (
                    settings.has_short_log,
                    "--snapshot-catchup-entries=10".into(),
                ),
            ];
            flags.extend(
                optional
                    .into_iter()
                    .filter_map(|(is_on, flag)| is_on.then_some(flag)),
            );
        }
        flags.extend(host.flags.iter().map(ToString::to_string));
        flags
    }

    fn spawn(&self, program: &Program, arguments: &[String], output: &Path) -> Child {
        let output = File::options().create(true).append(true).open(output);
        let output = output.expect("a file");
        let mut command = Command::new(&program.path);
        command.args(arguments).current_dir(self.path(""));
        command.env_clear().env("TMPDIR", self.path(""));
        command.stdin(Stdio::null());
        command
            .stdout(output.try_clone().expect("a file"))
            .stderr(output);
        command.spawn().expect("the program starts")
    }

    /// Starts the process. Does not wait.
    pub fn start(&mut self, host: usize) {
        assert!(!self.hosts[host].is_started(), "m{host} runs already");
        let program = match self.hosts[host].runs_etcd {
            true => &self.etcd,
            false => &self.quorate,
        };
        if !self.hosts[host].is_trial {
            let flags = self.hosts[host].flags.join(" ");
            self.journal
                .note(format!("start m{host}: {} {flags}", program.name));
        }
        let log_start = self.hosts[host].whole_log().len();
        let log = self.hosts[host].folder.join("log");
        let child = self.spawn(program, &self.options(host), &log);
        let host = &mut self.hosts[host];
        (host.child, host.log_start) = (Some(child), log_start);
    }

    /// Sends SIGKILL, if the process runs.
    pub fn kill(&mut self, host: usize) {
        self.hosts[host].kill();
    }

    /// Sends SIGTERM and waits, if the process runs.
    pub fn stop(&mut self, number: usize) -> Outcome {
        let host = &mut self.hosts[number];
        if let (None, Some(child)) = (host.exit_status(), &host.child) {
            kill_process(Pid::from_child(child), Signal::TERM).map_err(|why| why.to_string())?;
            retry(&format!("m{number} stops"), || {
                host.exit_status().ok_or("it runs")
            })?;
        }
        host.kill();
        Ok(())
    }

    /// Stops a member for maintenance, and removes its further flags. The others then commit a round,
    /// so they have every acknowledged write, and the member is behind.
    pub fn take_down(&mut self, member: usize) -> Outcome {
        self.stop(member)?;
        self.hosts[member].flags.clear();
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
        let output = self.files.path("output");
        let _ = std::fs::remove_file(&output);
        let mut child = self.spawn(&self.quorate, arguments, &output);
        let exited = retry_for(2 * LIMIT, &format!("{:?} exits", &arguments[..2]), || {
            child.try_wait().expect("a child").ok_or("it runs")
        });
        let _ = child.kill();
        let _ = child.wait();
        let out = std::fs::read_to_string(output).unwrap_or_default();
        let code = shell_status(exited.map_err(|why| format!("{why}, and printed {out}"))?);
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

    /// The flags that make a tool the user root.
    pub fn credentials(&self) -> Vec<String> {
        let holder = if self.settings.uses_password {
            "guest"
        } else {
            "root"
        };
        let mut flags = vec![
            format!("--cacert={}", self.path("ca.pem")),
            format!("--cert={}", self.path(&format!("{holder}.pem"))),
            format!("--key={}", self.path(&format!("{holder}-key.pem"))),
        ];
        flags.extend(
            self.settings
                .uses_password
                .then(|| format!("--user={ROOT_USER}")),
        );
        flags
    }

    /// `--endpoints` with these members.
    pub fn endpoints(&self, members: &[usize]) -> String {
        let url = |member: &usize| format!("https://{}", self.hosts[*member].at.client);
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
        let (endpoints, credentials) = (self.endpoints(&[through]), self.credentials());
        let mut line = vec!["etcdctl", &endpoints];
        line.extend(credentials.iter().map(String::as_str));
        line.extend(arguments);
        self.tool(&line).map(drop)
    }

    /// The members that run and have the right data.
    pub fn sound(&self) -> Vec<usize> {
        let is_sound = |m: &usize| self.hosts[*m].is_started() && self.diverged != Some(*m);
        self.members.iter().copied().filter(is_sound).collect()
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
        self.root.call(self.hosts[host].at.client, path, request)
    }

    /// Repeats a call, through the sound members in turn.
    pub fn insist<Q: prost::Message, R: prost::Message + Default>(
        &self,
        path: &str,
        request: &Q,
    ) -> Outcome<R> {
        let mut members = self.sound().into_iter().cycle();
        retry(path, || {
            self.call(members.next().expect("a member runs"), path, request)
        })
    }

    /// Commits the next round, and returns its revision or a later one.
    pub fn write_round(&self) -> Outcome<i64> {
        let request = self.data().next_round();
        let response = self.insist(grpc::TXN, &request)?;
        self.data().round_done(&response)?;
        Ok(response.header.map_or(0, |header| header.revision))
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
            match self.hosts[host].exit_status() {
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
        let url = self.hosts[host].peer_url();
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

    /// One attempt to read metrics.
    pub fn metrics<const N: usize>(&self, host: usize, names: [&str; N]) -> Outcome<[f64; N]> {
        let page = self.https.get(self.hosts[host].at.client, "/metrics")?.body;
        let mut values = [0.0; N];
        for (value, name) in values.iter_mut().zip(names) {
            let text = page
                .lines()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            *value = text
                .and_then(|text| text.parse().ok())
                .ok_or(format!("no {name}"))?;
        }
        Ok(values)
    }

    /// Starts a client for each member, also for those that are down.
    pub fn start_load(&mut self) {
        for &member in &self.members {
            let writer = Writer {
                user: self.app.clone(),
                member,
                address: self.hosts[member].at.client,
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
        for (number, host) in self.hosts.iter().enumerate() {
            let log = host.whole_log();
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
