//! Hosts that run `--initial-cluster-state=auto`, and the writes that they have acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use conformance::certs::Folder;
use conformance::cluster::admin;
use conformance::programs::Program;
use conformance::server::{Launch, Server, free_ports, http_get};
use conformance::wait;
use rustix::process::{Pid, Signal, kill_process};

pub const LIMIT: Duration = Duration::from_secs(90);

#[derive(Clone, Copy)]
pub struct Addresses {
    pub client: SocketAddr,
    pub peer: SocketAddr,
    pub metrics: SocketAddr,
}

pub struct Hosts {
    pub program: Program,
    pub at: [Addresses; 5],
    /// The hosts in `--initial-cluster`, and further settings, for the next starts.
    pub listed: Range<usize>,
    pub state: &'static str,
    pub flags: Vec<String>,
    pub environment: Vec<(&'static str, String)>,
    pub running: BTreeMap<usize, Server>,
    pub files: Folder,
    writes: usize,
}

impl Hosts {
    pub fn new(program: Program, listed: Range<usize>) -> Hosts {
        let at = std::array::from_fn(|_| {
            let [client, peer, metrics] =
                free_ports().map(|port| (Ipv4Addr::LOCALHOST, port).into());
            Addresses {
                client,
                peer,
                metrics,
            }
        });
        Hosts {
            program,
            at,
            listed,
            state: "auto",
            flags: Vec::new(),
            environment: Vec::new(),
            running: BTreeMap::new(),
            files: Folder::default(),
            writes: 0,
        }
    }

    pub fn data_dir(&self, host: usize) -> PathBuf {
        self.files.path(&format!("db-{host}"))
    }

    pub fn peer_url(&self, host: usize) -> String {
        format!("http://{}", self.at[host].peer)
    }

    /// The host's command line, after the words of `command`.
    pub fn launch(&self, host: usize, command: &[&str]) -> Launch {
        let Addresses {
            client,
            peer,
            metrics,
        } = self.at[host];
        let entry = |host| format!("db-{host}={}", self.peer_url(host));
        let cluster: Vec<_> = self.listed.clone().map(entry).collect();
        let launch = Launch::new(&self.program)
            .bare()
            .flags(command.iter().copied())
            .flags([
                format!("--name=db-{host}"),
                format!("--data-dir={}", self.data_dir(host).display()),
                format!("--listen-client-urls=http://{client}"),
                format!("--advertise-client-urls=http://{client}"),
                format!("--listen-peer-urls=http://{peer}"),
                format!("--initial-advertise-peer-urls=http://{peer}"),
                format!("--listen-metrics-urls=http://{metrics}"),
                format!("--initial-cluster={}", cluster.join(",")),
                format!("--initial-cluster-state={}", self.state),
                "--heartbeat-interval=50".into(),
                "--election-timeout=500".into(),
                "--bcrypt-cost=4".into(),
            ]);
        let variables = self.environment.iter();
        variables.fold(launch.flags(&self.flags), |launch, (name, value)| {
            launch.environment(name, value)
        })
    }

    pub fn start(&mut self, hosts: Range<usize>) {
        for host in hosts {
            assert!(
                self.running
                    .insert(host, self.launch(host, &[]).spawn())
                    .is_none()
            );
        }
    }

    pub fn kill(&mut self, hosts: Range<usize>) {
        self.running.retain(|host, _| !hosts.contains(host));
    }

    pub fn wipe(&mut self, hosts: Range<usize>) {
        self.kill(hosts.clone());
        hosts.for_each(|host| std::fs::remove_dir_all(self.data_dir(host)).expect("a directory"));
    }

    /// Sends SIGTERM to all at once.
    pub fn terminate(&self, hosts: Range<usize>) {
        for host in hosts {
            let pid = self.running[&host]
                .pid()
                .and_then(|pid| Pid::from_raw(pid as i32));
            kill_process(pid.expect("it runs"), Signal::TERM).expect("a signal");
        }
    }

    pub fn await_exit(&mut self, hosts: Range<usize>) {
        for host in hosts {
            let mut server = self.running.remove(&host).expect("it was started");
            wait::until(LIMIT, "the exit", || !server.is_running());
        }
    }

    pub fn await_log(&self, host: usize, text: &str) {
        wait::until(LIMIT, text, || self.running[&host].log().contains(text));
    }

    /// Waits until the host is alive, but not ready for this reason.
    pub fn await_reason(&self, host: usize, reason: &str) {
        let get = |path| http_get(self.at[host].metrics, path);
        wait::until(LIMIT, reason, || {
            get("/readyz").is_ok_and(|reply| reply.status == 503 && reply.body.contains(reason))
                && get("/livez").is_ok_and(|reply| reply.status == 200)
        });
    }

    /// Waits until the hosts vote. Needs no credentials.
    pub fn await_ready(&self, hosts: Range<usize>) {
        for host in hosts {
            wait::until(LIMIT, &format!("db-{host} is ready"), || {
                http_get(self.at[host].client, "/readyz").is_ok_and(|reply| reply.status == 200)
            });
        }
    }

    /// Waits until exactly the first `count` hosts are members and vote. Writes a key, checks all
    /// acknowledged keys on each, and returns the member IDs.
    pub fn verify(&mut self, count: usize) -> Vec<u64> {
        self.await_ready(0..count);
        let mut members = wait::for_answer(LIMIT, "the member count", || {
            admin::member_list(self.at[0].client)
                .ok()
                .filter(|members| members.len() == count)
        });
        self.writes += 1;
        let put = || admin::put(self.at[0].client, &self.writes.to_string(), Vec::new());
        admin::persist(LIMIT, put).expect("a write");
        let expected: BTreeSet<_> = (1..=self.writes)
            .map(|key| key.to_string().into_bytes())
            .collect();
        for Addresses { client, .. } in &self.at[..count] {
            let keys = admin::persist(LIMIT, || admin::keys_at(*client, admin::revision(*client)?));
            let keys = keys.expect("a read").into_iter().map(|kv| kv.key.to_vec());
            assert_eq!(keys.collect::<BTreeSet<_>>(), expected);
        }
        members.sort_by_key(|member| member.name.clone());
        members.iter().map(|member| member.id).collect()
    }
}
