//! Follows `docs/operate/upgrading.md` on machines with systemd, while each application host writes,
//! looks up services and renders a template.
//!
//! The test repeats no request. Only the clients themselves do, as they would for any user.

use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use conformance::dns::{Resolved, resolve};
use conformance::process::LIMIT;
use conformance::server::http_get;
use conformance::suite::note;
use conformance::{programs, releases, wait};
use serde_json::Value;

use super::under_load::until_leases_are_renewed;
use super::{current, previous};
use crate::machine::{LOG, Machine, address};

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The numbers of the application hosts. The machines before them are members.
const HOSTS: [usize; 2] = [3, 4];
const PAUSE: Duration = Duration::from_millis(20);
const TEMPLATE: &str = r#"{{ key("/shop/step") }}
{% for i in service("web") %}server {{ i.address }} weight={{ i.weight }};
{% endfor %}{% for i in service("db") %}db {{ i.host }}
{% endfor %}"#;
/// The file `versions` gets each version that a program would have loaded.
const DEFINITION: &str = "source: web.j2
dest: /srv/web.conf
check: test -s \"$STAGED_FILE\"
reload: cat /srv/web.conf >>/srv/versions
";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Client {
    /// etcd's `etcdctl`, with the addresses of all members.
    GoWriter,
    /// The installed `etcdctl`, with the agent's connection.
    HostWriter,
    /// The C library, through dnsmasq without a cache.
    Resolver,
    /// One UDP query to the agent.
    Dns,
    /// One request to the agent's catalog.
    Http,
    /// Reads the rendered file.
    File,
}

const CLIENTS: [Client; 6] = [
    Client::GoWriter,
    Client::HostWriter,
    Client::Resolver,
    Client::Dns,
    Client::Http,
    Client::File,
];

#[derive(Debug)]
enum Failure {
    /// The agent's port gave no response.
    Unanswered(String),
    Wrong(String),
}

#[derive(Debug)]
struct Request {
    host: usize,
    client: Client,
    number: usize,
    time: Range<Instant>,
    failure: Option<Failure>,
}

/// The requests of all clients.
#[derive(Default)]
struct Load {
    requests: Mutex<Vec<Request>>,
    is_over: AtomicBool,
}

/// Ends the load, also if the test fails.
struct Ending<'a>(&'a Load);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "slow; CI upgrades one cluster"]
fn a_cluster_with_hosts_and_templates_is_upgraded_under_load() {
    let machines = Machine::connected::<5>(None).unwrap();
    let (members, hosts) = machines.split_at(HOSTS[0]);
    create_cluster(&machines);
    let first = &members[0];
    let mut steps = Vec::new();
    let mut settle = |step: String| {
        render(first, hosts, &step);
        steps.push(step);
    };
    settle("before".to_owned());

    let load = Load::default();
    let mut restarts = Vec::new();
    std::thread::scope(|scope| {
        let _ending = Ending(&load);
        for host in hosts {
            for client in CLIENTS {
                let load = &load;
                scope.spawn(move || load.run(host, client));
            }
        }
        load.until_all_have_sent();

        check_first(members, hosts);
        for member in leader_last(members) {
            member.insist("./quorate install");
            until_upgraded(member);
            settle(format!("member-{}", member.number));
            load.until_all_have_sent();
        }

        for (upgraded, host) in hosts.iter().enumerate() {
            until_remaining(first, hosts.len() - upgraded);
            let began = Instant::now();
            let said = host.insist("./quorate install");
            restarts.push(began..Instant::now());
            for unit in ["agent", "template"] {
                assert!(said.contains(&format!("restart quorate-{unit}")), "{said}");
            }
            host.wait_for("quorate status");
            assert_runs_new_binary(host, "quorate-agent");
            settle(format!("host-{}", host.number));
            load.until_all_have_sent();
        }
        until_remaining(first, 0);

        // The instances must outlive the last renewals of the former agents.
        until_leases_are_renewed(|line| first.insist(&format!("etcdctl {line}")));
        settle("after".to_owned());
        load.until_all_have_sent();
    });

    let requests = load.requests.into_inner().unwrap();
    for (host, restart) in hosts.iter().zip(&restarts) {
        for client in CLIENTS {
            let is_own = |it: &&Request| it.host == host.number && it.client == client;
            judge(&Vec::from_iter(requests.iter().filter(is_own)), restart);
        }
        let expected: String = steps.iter().map(|step| rendered(step)).collect();
        assert_eq!(host.insist("cat /srv/versions"), expected);
    }
    assert_stored(first, &requests);
    assert_no_instance_was_deleted(first);
}

/// Sets everything up with the last release, and leaves the new binary as `./quorate`.
fn create_cluster(machines: &[Machine]) {
    let (members, hosts) = machines.split_at(HOSTS[0]);
    for machine in machines {
        machine.bring(&previous().path, "/quorate");
        machine.edit_service("test", LOG);
        machine.insist("./quorate install && rm quorate");
        machine.bring(&current().path, "/quorate");
    }
    let first = &members[0];
    first.quorate(&format!("init --address {}", address(0)));
    for member in &members[1..] {
        member.join(first, &format!("--address {}", address(member.number)));
    }

    first.insist("etcdctl put /shop/step none");
    first.quorate("cert issue shop --readwrite /shop/ --out /srv/shop");
    let permissions = "--service web --service db --read /shop/";
    let token = first.insist(&format!("quorate token create --agent apps {permissions}"));
    first.insist("etcdctl role grant-permission agent/apps readwrite /shop/writes/ --prefix");
    for host in hosts {
        host.quorate(&format!("join {} --name app{}", token.trim(), host.number));
        host.bring(&first.path("/srv/shop"), "/srv/shop");
        start_programs(host);
    }

    // A drain must last too.
    let drained = format!("{}:5432", address(HOSTS[0]));
    first.wait_for("test $(quorate service list | grep -c passing) = 4");
    first.quorate(&format!("service drain db {drained}"));
    for host in hosts {
        wait::until(LIMIT, "the instances", || {
            send(host, Client::Resolver, 0).is_ok()
                && host.insist("quorate service list db").contains("drained")
        });
        host.insist("systemctl enable --now quorate-template");
    }
}

fn start_programs(host: &Machine) {
    let own = address(host.number);
    let server = "python3 -m http.server 8080";
    host.insist(&format!("systemd-run -p WorkingDirectory=/srv {server}"));
    let web = format!("name: web\naddress: {own}:8080\ncheck: /\n");
    host.write("/etc/etcd/services.d/web.yaml", web.as_bytes());
    let db = format!("name: db\naddress: {own}:5432\n");
    host.write("/etc/etcd/services.d/db.yaml", db.as_bytes());
    host.write("/etc/etcd/templates.d/web.j2", TEMPLATE.as_bytes());
    host.write("/etc/etcd/templates.d/web.yaml", DEFINITION.as_bytes());

    let etcdctl = programs::peer("etcd-3.5.1", "etcdctl").unwrap();
    host.bring(&etcdctl.path, "/opt/etcdctl");
    host.bring_peer("dnsmasq");
    host.insist(
        "rm -f /etc/resolv.conf && echo nameserver 127.0.0.1 >/etc/resolv.conf && systemd-run \
         /opt/dnsmasq/bin/dnsmasq --keep-in-foreground --conf-file=/dev/null --no-resolv \
         --user=root --cache-size=0 --server=/quorate/127.0.0.1#8600",
    );
}

/// Steps 1 and 2, and a check of the templates.
fn check_first(members: &[Machine], hosts: &[Machine]) {
    for machine in members.iter().chain(hosts) {
        machine.insist("./quorate check-config");
    }
    for host in hosts {
        host.insist("./quorate template --templates-dir /etc/etcd/templates.d --dry-run");
    }
    let status = members[0].insist("./quorate status");
    assert!(status.contains("The cluster is healthy"), "{status}");
    members[0].insist("etcdctl snapshot save before-upgrade.db");
}

fn leader_last(members: &[Machine]) -> Vec<&Machine> {
    let status = members[0].insist("./quorate status");
    let leader = status.lines().find(|row| row.contains(" leader "));
    let leader = leader.expect(&status);
    let mut order = Vec::from_iter(members);
    order.sort_by_key(|member| leader.contains(&address(member.number)));
    order
}

/// Step 4.
fn until_upgraded(member: &Machine) {
    let own = address(member.number);
    member.wait_for(&format!(
        "quorate status >/srv/status && grep 'is healthy' /srv/status && \
         grep -F {own} /srv/status | grep -F {VERSION}"
    ));
    assert_runs_new_binary(member, "etcd");
}

/// The version does not show this, because it changes only shortly before a release.
fn assert_runs_new_binary(machine: &Machine, unit: &str) {
    machine.insist(&format!(
        "cmp quorate /proc/$(systemctl show --property MainPID --value {unit})/exe"
    ));
}

fn until_remaining(member: &Machine, old_hosts: usize) {
    let has_new_version = VERSION != releases::last();
    let count = if has_new_version { old_hosts } else { 0 };
    let list = format!("quorate host list --version-below {VERSION} >/srv/hosts");
    member.wait_for(&format!(
        "{list} && test $(grep -c '^app' /srv/hosts) = {count}"
    ));
}

/// Changes the key of the template, and waits for each host's file.
fn render(member: &Machine, hosts: &[Machine], step: &str) {
    member.insist(&format!("etcdctl put /shop/step {step}"));
    for host in hosts {
        host.wait_for(&format!("grep -x {step} /srv/versions"));
        assert_eq!(host.insist("cat /srv/web.conf"), rendered(step));
    }
}

fn rendered(step: &str) -> String {
    let [one, two] = HOSTS.map(address);
    format!("{step}\nserver {one}:8080 weight=1;\nserver {two}:8080 weight=1;\ndb {two}\n")
}

impl Load {
    fn run(&self, host: &Machine, client: Client) {
        host.enter_network();
        for number in (0..).take_while(|_| !self.is_over.load(Ordering::Relaxed)) {
            let began = Instant::now();
            let failure = send(host, client, number).err();
            self.requests.lock().unwrap().push(Request {
                host: host.number,
                client,
                number,
                time: began..Instant::now(),
                failure,
            });
            std::thread::sleep(PAUSE);
        }
    }

    /// Waits until each client of each host has completed a further request.
    fn until_all_have_sent(&self) {
        let now = Instant::now();
        wait::until(LIMIT, "a request of each client", || {
            let requests = self.requests.lock().unwrap();
            let recent = Vec::from_iter(requests.iter().filter(|it| it.time.start > now));
            let has_sent = |host, client| {
                let mut recent = recent.iter();
                recent.any(|it| it.host == host && it.client == client)
            };
            let is_busy = |host| CLIENTS.into_iter().all(|client| has_sent(host, client));
            HOSTS.into_iter().all(is_busy)
        });
    }
}

fn key(host: usize, client: Client, number: usize) -> String {
    format!("/shop/writes/{host}/{client:?}/{number}")
}

/// [`Client::Dns`] and [`Client::Http`] need a thread in the host's network.
fn send(host: &Machine, client: Client, number: usize) -> Result<(), Failure> {
    let shell = |line: &str| {
        let done = host.run(line);
        if !done.status.success() {
            return Err(Failure::Wrong(format!("{line}: {done:?}")));
        }
        Ok(String::from_utf8_lossy(&done.stdout).into_owned())
    };
    let put = format!("put {} v", key(host.number, client, number));

    // Lookups alternate between a service with checks, and one with a drained instance.
    let [web, db] = [("web", &HOSTS[..]), ("db", &HOSTS[1..])];
    let (service, serving) = if number.is_multiple_of(2) { web } else { db };
    let compare = |mut found: Vec<String>| {
        found.sort();
        found.dedup();
        if found != Vec::from_iter(serving.iter().copied().map(address)) {
            return Err(Failure::Wrong(format!("{service}: {found:?}")));
        }
        Ok(())
    };

    match client {
        Client::GoWriter => {
            let members = (0..HOSTS[0]).map(|number| format!("https://{}:2379", address(number)));
            let endpoints = Vec::from_iter(members).join(",");
            let files = "--cacert ca.crt --cert client.crt --key client.key";
            let line =
                format!("cd /srv/shop && /opt/etcdctl --endpoints {endpoints} {files} {put}");
            shell(&line).map(drop)
        }
        Client::HostWriter => shell(&format!("etcdctl {put}")).map(drop),
        Client::Resolver => {
            let said = shell(&format!("getent ahostsv4 {service}.service.quorate"))?;
            let addresses = said.lines().filter_map(|row| row.split(' ').next());
            compare(addresses.map(str::to_owned).collect())
        }
        Client::Dns => match resolve(([127, 0, 0, 1], 8600).into(), service) {
            Ok(Resolved::Addresses(found)) => compare(found),
            Err(why) if why.contains("os error") => Err(Failure::Unanswered(why)),
            other => Err(Failure::Wrong(format!("{other:?}"))),
        },
        Client::Http => {
            let path = format!("/services/{service}");
            let reply = http_get(([127, 0, 0, 1], 8500).into(), &path);
            let reply = reply.map_err(Failure::Unanswered)?;
            let body: Value = serde_json::from_str(&reply.body).unwrap_or_default();
            let instances = body["instances"].as_array().filter(|_| reply.status == 200);
            let instances = instances.ok_or_else(|| Failure::Wrong(format!("{reply:?}")))?;
            let ip = |it: &Value| Some(it["address"].as_str()?.split_once(':')?.0.to_owned());
            compare(instances.iter().filter_map(ip).collect())
        }
        Client::File => {
            let text = std::fs::read_to_string(host.path("/srv/web.conf"));
            let text = text.map_err(|why| Failure::Wrong(why.to_string()))?;
            if text != rendered(text.lines().next().unwrap_or_default()) {
                return Err(Failure::Wrong(text));
            }
            Ok(())
        }
    }
}

/// No request of one client may fail, except that the agent's ports are closed for one period of
/// its `restart`.
fn judge(requests: &[&Request], restart: &Range<Instant>) {
    let failed = Vec::from_iter(requests.iter().filter(|it| it.failure.is_some()));
    for request in &failed {
        let is_in_restart = request.time.start < restart.end && request.time.end > restart.start;
        match &request.failure {
            Some(Failure::Unanswered(why)) => assert!(is_in_restart, "{why}: {request:?}"),
            Some(Failure::Wrong(what)) => panic!("{what}: {request:?}"),
            None => {}
        }
    }

    let mut gap = Duration::ZERO;
    if let (Some(first), Some(last)) = (failed.first(), failed.last()) {
        assert_eq!(last.number - first.number + 1, failed.len(), "{failed:?}");
        gap = last.time.end - first.time.start;
    }
    let times = requests.iter().map(|it| it.time.end - it.time.start);
    note(&format!(
        "upgrade: {:?} on host {}: {} requests, {} unanswered within {gap:?}, the slowest took {:?}",
        requests[0].client,
        requests[0].host,
        requests.len(),
        failed.len(),
        times.max().unwrap(),
    ));
}

fn assert_stored(member: &Machine, requests: &[Request]) {
    let is_write = |it: &&Request| [Client::GoWriter, Client::HostWriter].contains(&it.client);
    let writes = requests.iter().filter(is_write);
    let mut expected = Vec::from_iter(writes.map(|it| key(it.host, it.client, it.number)));
    expected.sort();
    let stored = member.insist("etcdctl get --prefix --keys-only /shop/writes/");
    assert_eq!(Vec::from_iter(stored.split_whitespace()), expected);
}

/// Replays the history of the instances, up to a last key.
fn assert_no_instance_was_deleted(member: &Machine) {
    member.insist("etcdctl put services/last/1 10.0.0.1:1");
    member.insist("systemd-run sh -c 'etcdctl watch --rev 1 --prefix services/ >/srv/changes'");
    member.wait_for("grep services/last/1 /srv/changes");
    let changes = member.insist("cat /srv/changes");
    assert!(changes.contains("services/web/"), "{changes}");
    assert!(!changes.contains("DELETE"), "{changes}");
}
