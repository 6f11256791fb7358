//! Three members from `quorate init` and two joined hosts are upgraded while clients write and look
//! up services. One host goes before the members and one after them, so each release meets the other.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use conformance::cluster::{Cluster, Member, Parameters, Plan, TIMEOUT};
use conformance::dns::{Resolved, resolve};
use conformance::process::Process;
use conformance::suite::note;
use conformance::{grpc, wait};
use serde_json::Value;

use super::{current, previous};

const MEMBERS: [usize; 3] = [0, 1, 2];
/// The last bytes of the hosts' addresses.
const HOSTS: [u8; 2] = [11, 12];
const PAUSE: Duration = Duration::from_millis(25);

/// A client that sends numbered requests in a thread, until it is finished or dropped.
struct Client {
    requests: Arc<Mutex<Vec<Request>>>,
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Clone, Debug)]
struct Request {
    number: usize,
    time: Range<Instant>,
    outcome: Result<(), Failure>,
}

#[derive(Clone, Debug)]
enum Failure {
    Unanswered(String),
    Wrong(String),
}

impl Client {
    fn start(send: impl Fn(usize) -> Result<(), Failure> + Send + 'static) -> Client {
        let requests = Arc::<Mutex<Vec<Request>>>::default();
        let is_over = Arc::<AtomicBool>::default();
        let shared = (requests.clone(), is_over.clone());
        let thread = thread::spawn(move || {
            let (requests, is_over) = shared;
            for number in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                let began = Instant::now();
                let outcome = send(number);
                requests.lock().unwrap().push(Request {
                    number,
                    time: began..Instant::now(),
                    outcome,
                });
                thread::sleep(PAUSE);
            }
        });
        Client {
            requests,
            is_over,
            thread: Some(thread),
        }
    }

    /// Waits until a request that begins after this call has succeeded.
    fn until_served(&self) {
        let now = Instant::now();
        wait::until(TIMEOUT, "a further request of a client", || {
            let requests = self.requests.lock().unwrap();
            let mut recent = requests.iter().filter(|it| it.time.start > now);
            recent.any(|it| it.outcome.is_ok())
        });
    }

    fn finish(mut self) -> Vec<Request> {
        self.is_over.store(true, Ordering::Relaxed);
        self.thread.take().unwrap().join().unwrap();
        self.requests.lock().unwrap().clone()
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

/// A host with one instance each of `web` and `db`.
struct Host {
    number: u8,
    home: Member,
    agent: Process,
}

impl Host {
    fn join(number: u8, token: &str) -> Host {
        let mut home = Member::at(number);
        home.program = previous();
        let line = format!("join {token} --dir a --name app{number} --address 127.0.0.{number}");
        let mut agent = Process::spawn(&mut home.quorate(&line));
        agent.until("To use the agent").expect("it joins");

        let host = Host {
            number,
            home,
            agent,
        };
        host.define("web");
        host.define("db");
        host
    }

    fn define(&self, service: &str) {
        let address = address(self.number);
        let text = format!("name: {service}\naddress: {address}:80\nttl: 20s\n");
        let path = format!("a/services.d/{service}.yaml");
        self.home.write(&path, text);
    }

    /// Returns the time in which its ports may be closed.
    fn upgrade(&mut self) -> Range<Instant> {
        let began = Instant::now();
        self.agent.terminate();
        let status = wait::for_answer(TIMEOUT, "the exit", || self.agent.status());
        assert_eq!(status, 0, "{}", self.agent.log());

        self.home.program = current();
        self.agent = Process::spawn(&mut self.home.quorate("join --dir a"));
        wait::until(TIMEOUT, "the agent's port", || {
            resolve(dns(self.number), "web").is_ok()
        });
        began..Instant::now()
    }
}

fn address(host: u8) -> String {
    format!("10.0.0.{host}")
}

fn dns(host: u8) -> SocketAddr {
    ([127, 0, 0, host], 8600).into()
}

/// Asks the agent of `host`, which must answer with the instances of the hosts `serving`.
fn look_up(host: u8, service: &str, serving: &[u8]) -> Result<(), Failure> {
    let mut answer = resolve(dns(host), service);
    // A busy machine can delay a response, so the query is repeated once, as by a resolver.
    if answer
        .as_ref()
        .is_err_and(|why| why.contains("os error 11)"))
    {
        answer = resolve(dns(host), service);
    }
    if let Ok(Resolved::Addresses(found)) = &mut answer {
        found.sort();
    }

    let expected = Vec::from_iter(serving.iter().copied().map(address));
    match answer {
        Ok(Resolved::Addresses(found)) if found == expected => Ok(()),
        Err(why) if why.contains("os error") => Err(Failure::Unanswered(why)),
        other => Err(Failure::Wrong(format!("{service}: {other:?}"))),
    }
}

fn until_all_resolve(service: &str, serving: &[u8]) {
    for host in HOSTS {
        wait::until(TIMEOUT, service, || look_up(host, service, serving).is_ok());
    }
}

/// Alternates between a service of both hosts, and one whose first instance is drained.
fn start_reader(host: u8) -> Client {
    Client::start(move |number| match number % 2 {
        0 => look_up(host, "web", &HOSTS),
        _ => look_up(host, "db", &HOSTS[1..]),
    })
}

fn key(member: usize, number: usize) -> String {
    format!("writes/{member}/{number}")
}

/// Writes only through `member`. Each value equals its key.
fn start_writer(cluster: &Cluster, member: usize) -> Client {
    let root = cluster.identity(member, "root").unwrap();
    let address = cluster.address(member);
    Client::start(move |number| {
        let key = key(member, number);
        let put = async { root.connect(address).await?.put(&key, &key).await };
        let outcome = grpc::block_on(put).map(drop);
        outcome.map_err(|why| Failure::Unanswered(why.to_string()))
    })
}

/// The revision at which each instance of `service` was created.
fn creations(cluster: &Cluster, service: &str) -> Vec<u64> {
    let said = cluster.etcdctl(0, &format!("get --prefix services/{service}/ -w json"));
    let said: Value = serde_json::from_str(&said).unwrap();
    let pairs = said["kvs"].as_array().unwrap().iter();
    Vec::from_iter(pairs.map(|pair| pair["create_revision"].as_u64().unwrap()))
}

/// Waits until each lease of an agent has ended, or has more time left than at an earlier look.
pub(super) fn until_leases_are_renewed(etcdctl: impl Fn(&str) -> String) {
    let time_left = |id: &str| {
        let said = etcdctl(&format!("lease timetolive {id} -w json"));
        let said: Value = serde_json::from_str(&said).unwrap();
        said["ttl"].as_i64().expect("a TTL")
    };
    let leases = etcdctl("lease list");
    let mut waiting = BTreeMap::from_iter(leases.lines().skip(1).map(|id| (id, time_left(id))));
    // A host's permanent lease needs no renewal.
    waiting.retain(|_, left| *left < 3_600);
    assert!(!waiting.is_empty(), "{leases}");

    wait::until(TIMEOUT, "the renewals", || {
        waiting.retain(|id, earlier| {
            let left = time_left(id);
            left >= 0 && left <= std::mem::replace(earlier, left)
        });
        waiting.is_empty()
    });
}

fn upgrade_members(cluster: &mut Cluster, writers: &[Client]) {
    let is_leader = |member: &usize| {
        let metrics = cluster.get(*member, "/metrics").unwrap();
        metrics.body.contains("\netcd_server_is_leader 1")
    };
    let mut order = MEMBERS;
    order.sort_by_cached_key(is_leader);

    for member in order {
        cluster.stop(member).unwrap();
        for other in MEMBERS.into_iter().filter(|other| *other != member) {
            writers[other].until_served();
        }
        cluster.switch_to(member, &current());
        cluster.start_again(member).unwrap();
        cluster.wait_status(member, "Tolerates 1");
        writers.iter().for_each(Client::until_served);
    }
}

fn assert_stored(cluster: &Cluster, writes: &[Vec<Request>]) {
    for member in MEMBERS {
        let said = cluster.etcdctl(member, "get --prefix writes/");
        let lines = Vec::from_iter(said.lines());
        let stored = BTreeSet::from_iter(lines.chunks(2).map(|pair| (pair[0], pair[1])));
        for (through, requests) in writes.iter().enumerate() {
            for request in requests.iter().filter(|it| it.outcome.is_ok()) {
                let key = key(through, request.number);
                let pair = (key.as_str(), key.as_str());
                assert!(stored.contains(&pair), "m{member} has lost {key}");
            }
        }
    }
}

fn assert_answered(lookups: &[Request], restart: &Range<Instant>) {
    for request in lookups {
        let is_in_restart = request.time.start < restart.end && request.time.end > restart.start;
        match &request.outcome {
            Err(Failure::Unanswered(why)) => assert!(is_in_restart, "{why}: {request:?}"),
            Err(Failure::Wrong(what)) => panic!("{what}: {request:?}"),
            Ok(()) => {}
        }
    }
}

#[test]
fn no_write_is_lost_and_lookups_fail_only_while_their_agent_restarts() {
    let mut cluster = Plan::with(Parameters::managed(3)).prepare().unwrap();
    for member in MEMBERS {
        cluster.switch_to(member, &previous());
    }
    cluster.form().unwrap();
    let token = cluster[0].ok("token create --dir m --agent apps --service *");
    let mut hosts = HOSTS.map(|number| Host::join(number, token.trim()));
    until_all_resolve("web", &HOSTS);
    until_all_resolve("db", &HOSTS);
    let instance = format!("{}:80", address(HOSTS[0]));
    let drained = cluster.run(0, &["service", "drain", "db", &instance]);
    assert_eq!(drained.code, 0, "{drained:?}");
    until_all_resolve("db", &HOSTS[1..]);
    let created = ["web", "db"].map(|service| creations(&cluster, service));

    let writers = MEMBERS.map(|member| start_writer(&cluster, member));
    let readers = HOSTS.map(start_reader);
    let all_clients = || writers.iter().chain(&readers);
    all_clients().for_each(Client::until_served);
    // The cache alone could answer the readers. A new service shows that each agent is connected.
    let register = |hosts: &[Host], service| {
        hosts.iter().for_each(|host| host.define(service));
        until_all_resolve(service, &HOSTS);
        all_clients().for_each(Client::until_served);
    };

    let first_restart = hosts[0].upgrade();
    register(&hosts, "with-old-members");
    upgrade_members(&mut cluster, &writers);
    register(&hosts, "with-new-members");
    let second_restart = hosts[1].upgrade();
    register(&hosts, "with-new-agents");
    until_leases_are_renewed(|line| cluster.etcdctl(0, line));

    let writes = writers.map(Client::finish);
    let lookups = readers.map(Client::finish);
    assert_stored(&cluster, &writes);
    assert_answered(&lookups[0], &first_restart);
    assert_answered(&lookups[1], &second_restart);
    let now = ["web", "db"].map(|service| creations(&cluster, service));
    assert_eq!(now, created, "no instance may be deleted meanwhile");

    for (what, requests) in [("writes", writes.concat()), ("lookups", lookups.concat())] {
        let failed = requests.iter().filter(|it| it.outcome.is_err()).count();
        note(&format!(
            "upgrade: {failed} of {} {what} failed",
            requests.len()
        ));
    }
}
