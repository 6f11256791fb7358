//! The agent's lookups, its age and metrics, and its way between the members.

use conformance::cluster::disk::Disk;
use conformance::cluster::{Parameters, Plan};
use conformance::server::{HttpReply, metric};
use serde_json::{Value, json};

use super::*;

pub(super) struct Agent {
    pub process: Process,
    pub line: String,
    catalog: SocketAddr,
    _folder: tempfile::TempDir,
}

impl Agent {
    /// `services` is the YAML of its own instances.
    pub fn start(flags: &str, services: &str) -> Agent {
        let (folder, [catalog]) = (tempfile::tempdir().expect("a folder"), free_ports());
        std::fs::write(folder.path().join("all.yaml"), services).expect("written");
        let line = format!(
            "agent {flags} --services-dir {0} --data-dir {0}/data --enable-consul-catalog \
             --listen-dns= --listen-gateway= --listen-catalog {1}",
            folder.path().display(),
            local(catalog)
        );
        let agent = Agent {
            process: Process::start(&need!("services", programs::quorate()), &line),
            line,
            catalog: local(catalog),
            _folder: folder,
        };
        agent.wait_healthy();
        agent
    }

    /// Kills it if it runs, and starts it with the same cache.
    pub fn restart(&mut self) {
        let _ = self.process.0.kill();
        self.process.0.wait().expect("it ends");
        self.process = Process::start(&need!("services", programs::quorate()), &self.line);
        self.wait_healthy();
    }

    fn wait_healthy(&self) {
        until("the agent is healthy", || {
            http_get(self.catalog, "/health").is_ok_and(|reply| reply.status == 200)
        });
    }

    pub fn get(&self, path: &str) -> HttpReply {
        http_get(self.catalog, path).expect("a response")
    }

    pub fn json(&self, path: &str) -> Value {
        serde_json::from_str(&self.get(path).body).expect("JSON")
    }

    pub fn addresses(&self, path: &str) -> Vec<String> {
        let lookup = self.json(path);
        let instances = lookup["instances"].as_array().expect("instances").iter();
        let address = |one: &Value| one["address"].as_str().expect("an address").to_owned();
        instances.map(address).collect()
    }

    pub fn metric(&self, name: &str) -> u64 {
        metric(self.catalog, name)
    }
}

fn endpoints(cluster: &Cluster) -> String {
    let addresses = cluster.addresses().into_iter().map(|one| one.to_string());
    format!("--endpoints {}", addresses.collect::<Vec<_>>().join(","))
}

#[test]
fn a_lookup_filters_and_waits_for_a_change_of_its_service() {
    let server = Server::start(&need!("services", programs::quorate()));
    let tagged = json!({ "Addr": "10.0.0.1:80", "Tags": ["blue"] });
    let failing = json!({ "Failing": { "Addr": "10.0.0.3:80", "Reason": "down" } });
    put(&server, "services/web/1", &tagged.to_string());
    put(&server, "services/web/2", "10.0.0.2:80");
    put(&server, "services/web/3", &failing.to_string());
    let agent = Agent::start(&format!("--endpoints {}", server.address()), "[]");

    let passing = ["10.0.0.1:80", "10.0.0.2:80"];
    assert_eq!(agent.addresses("/services/Web"), passing);
    assert_eq!(agent.addresses("/services/web?tag=blue"), passing[..1]);
    assert_eq!(agent.addresses("/services/web?failing").len(), 3);
    assert!(agent.addresses("/services/unknown").is_empty());
    assert_eq!(agent.get("/services/web?index=x").status, 400);
    assert_eq!(agent.get("/services/web?tags=blue").status, 400);

    let index = agent.json("/services/web")["index"].clone();
    put(&server, "services/db/1", "10.0.1.1:80");
    until("the other service is known", || {
        agent.addresses("/services/db").len() == 1
    });
    let unchanged = agent.json(&format!("/services/web?index={index}&wait=200ms"));
    assert_eq!(unchanged["index"], index);

    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| agent.addresses(&format!("/services/web?index={index}")));
        std::thread::sleep(Duration::from_millis(300));
        assert!(!waiting.is_finished());
        put(&server, "services/web/4", "10.0.0.4:80");
        assert_eq!(waiting.join().expect("a response").len(), 3);
    });
}

#[test]
fn a_crash_loop_does_not_renew_a_grace_period() {
    let quorate = need!("services", programs::quorate());
    let server = Server::start(&quorate);
    let at = server.address();
    let granted = Ctl::ours(&quorate, &at).run(&["lease", "grant", "600"]).out;
    let lease = granted.split(' ').nth(1).expect("an ID");
    ctl(
        &quorate,
        &at,
        &format!("put services/web/1 10.0.0.1:80 --lease {lease}"),
    );
    let mut agent = Agent::start(&format!("--endpoints {at}"), "[]");

    assert_eq!(agent.process.stop(), Some(0));
    ctl(&quorate, &at, &format!("lease revoke {lease}"));
    agent.restart();
    until("the instance is unconfirmed", || {
        agent.json("/services/web")["instances"][0]["unconfirmed"] == true
    });

    until("the instance is withdrawn", || {
        // The lifetime of each process, well below the grace period.
        std::thread::sleep(Duration::from_secs(2));
        agent.restart();
        agent.addresses("/services/web").is_empty()
    });
}

#[test]
fn without_a_quorum_every_response_is_marked_as_stale() {
    let mut cluster = need!("services", Plan::with(Parameters::plain(2)).start());
    let flags = format!("--endpoints {}", cluster.address(0));
    let agent = Agent::start(&flags, "{name: web, address: '10.0.0.1:80'}");
    until("it is registered", || {
        agent.addresses("/services/web").len() == 1
    });
    let list = |cluster: &Cluster| cluster.run(0, &["service", "list", "-w", "json"]).out;
    assert!(!list(&cluster).contains("stale"));

    cluster.kill(1);
    until("the agent is stale", || agent.get("/health").status == 503);
    assert_eq!(agent.metric("quorate_services_healthy"), 0);
    let consul = "/v1/health/service/web";
    for path in ["/services", "/services/web", "/prometheus", consul] {
        let reply = agent.get(path);
        assert!(reply.body.contains("10.0.0.1"), "{reply:?}");
        assert_eq!(reply.header("x-quorate-stale"), Some("true"));
        let age_ms = reply.header("x-quorate-age-ms").expect("an age");
        assert!(age_ms.parse::<u64>().expect("a number") > 6_000);
    }
    let reply = agent.get(consul);
    assert_eq!(reply.header("x-consul-knownleader"), Some("false"));
    assert_ne!(reply.header("x-consul-lastcontact"), Some("0"));
    assert!(agent.json("/services/web")["stale"]["age_ms"].is_u64());
    until("the list has an age", || {
        list(&cluster).contains("\"stale\":{\"age_ms\":")
    });

    cluster.start_again(1).expect("it starts");
    until("the agent is fresh", || {
        agent.get("/services").header("x-quorate-stale") == Some("false")
    });
}

#[test]
fn a_restart_of_the_member_resumes_the_watch_and_lookups_cause_no_calls() {
    let mut server = Server::start(&need!("services", programs::quorate()));
    let services = "[{name: web, address: '10.0.0.1:80'}, {name: web, address: '10.0.0.2:80'}]";
    let agent = Agent::start(&format!("--endpoints {}", server.address()), services);
    until("they are registered", || {
        agent.addresses("/services/web").len() == 2
    });
    let calls = |server: &Server, method: &str| -> u64 {
        let page = http_get(server.socket(), "/metrics").expect("a page").body;
        let start = format!("grpc_server_started_total{{grpc_method=\"{method}\"");
        let line = page.lines().find(|line| line.starts_with(&start));
        let count = line.and_then(|line| line.rsplit(' ').next()?.parse().ok());
        count.expect(method)
    };
    assert_eq!(calls(&server, "LeaseGrant"), 1);
    assert_eq!(calls(&server, "LeaseTimeToLive"), 0);

    let loads = agent.metric("quorate_services_syncs_total{kind=\"load\"}");
    server.kill();
    server.start_again().expect("it starts");
    put(&server, "services/web/3", "10.0.0.3:80");
    until("the new instance arrives", || {
        agent.addresses("/services/web").len() == 3
    });
    assert_eq!(
        agent.metric("quorate_services_syncs_total{kind=\"load\"}"),
        loads
    );
}

#[test]
fn an_agent_with_a_password_leaves_a_member_whose_disk_hangs() {
    let plan = Plan::with(Parameters {
        users: true,
        ..Parameters::plain(3)
    });
    let plan = plan.disk(Disk::Ext4(256));
    let mut cluster = need!(
        "services",
        plan.quorate_flag("--disk-stall-timeout=0").start()
    );
    // Without the timeout, a leader would not give up its role.
    let (leader, followers): (Vec<_>, Vec<_>) =
        (0..3).partition(|member| cluster.metrics(*member, ["etcd_server_is_leader"]) == Ok([1.0]));
    let [first, second] = [0, 1].map(|index| cluster.address(followers[index]));
    let agent = Agent::start(
        &format!("--endpoints {first},{second} --user root:secret"),
        "[]",
    );
    let member = agents_member(&cluster);

    let frozen = cluster.freeze_disk(member).expect("a frozen disk");
    cluster.etcdctl(leader[0], "put services/web/1 10.0.0.1:80");
    until("the instance arrives", || {
        agent.addresses("/services/web").len() == 1
    });
    drop(frozen);
    cluster.kill(member);
}

/// The member that has the only watches: of the services, and of the agent's host.
fn agents_member(cluster: &Cluster) -> usize {
    let streams = "etcd_debugging_mvcc_watch_stream_total";
    wait::for_answer(Duration::from_secs(90), "a watch", || {
        let mut running = cluster.running().into_iter();
        running.find(|member| cluster.metrics(*member, [streams]) == Ok([2.0]))
    })
}

#[test]
fn an_agent_returns_to_its_member_after_that_has_restarted() {
    let mut cluster = need!("services", Plan::with(Parameters::plain(3)).start());
    let agent = Agent::start(&endpoints(&cluster), "[]");
    let first = agents_member(&cluster);
    cluster.kill(first);
    assert_ne!(agents_member(&cluster), first);

    cluster.start_again(first).expect("it starts");
    wait::until(Duration::from_secs(180), "the agent returns", || {
        agents_member(&cluster) == first
    });
    assert!(!agent.process.log().contains("reloading"));
}

#[test]
fn a_member_that_does_not_respond_gets_few_new_connections() {
    let cluster = need!("services", Plan::with(Parameters::plain(1)).start());
    let agent = Agent::start(&endpoints(&cluster), "{name: web, address: '10.0.0.1:80'}");
    until("it is registered", || {
        agent.addresses("/services/web").len() == 1
    });
    // The kernel queues the connections that the paused member does not accept.
    let queued = || {
        let sockets = std::fs::read_to_string("/proc/net/tcp").expect("a table");
        let listener = format!(":{:04X} 00000000:0000 0A 00000000:", cluster[0].client);
        let (_, rest) = sockets.split_once(&listener).expect("the listener");
        u32::from_str_radix(&rest[..8], 16).expect("a length")
    };

    cluster.pause(0).expect("paused");
    until("it has waited for 20 s", || {
        agent.json("/health")["age_ms"].as_u64() > Some(20_000)
    });
    assert!((1..=12).contains(&queued()), "{} connections", queued());
    cluster.resume(0).expect("resumed");
    until("it is in sync", || agent.get("/health").status == 200);
    let lost = "quorate_agent_renewals_total{result=\"lost\"}";
    assert_eq!(agent.metric(lost), 0);
}

#[test]
fn the_log_names_the_reason_why_no_member_is_reached() {
    let (quorate, [port]) = (need!("services", programs::quorate()), free_ports());
    let folder = tempfile::tempdir().expect("a folder");
    let agent = format!(
        "agent --listen-dns= --listen-gateway= --listen-catalog=127.0.0.1:0 --data-dir {}",
        folder.path().display()
    );
    let processes = [&*agent, "service register web 10.0.0.1:80"]
        .map(|line| Process::start(&quorate, &format!("{line} --endpoints {}", local(port))));
    for process in processes {
        wait::until(Duration::from_secs(25), "the cause is logged", || {
            process.log().contains("connection refused")
        });
    }
}

#[test]
fn a_failing_instance_is_withdrawn_although_the_cluster_is_full() {
    let quorate = need!("services", programs::quorate());
    let server = Launch::new(&quorate)
        .flags(["--nospace-alarm=manual"])
        .start();
    let backend = Server::start(&quorate);
    let service = format!(
        "{{name: web, address: '{}', check: tcp, check-interval: 100ms}}",
        backend.address()
    );
    let _agent = Agent::start(&format!("--endpoints {}", server.address()), &service);
    let list = || {
        output(
            &quorate,
            &format!("service list --endpoints {}", server.address()),
        )
    };
    until("it passes", || list().contains("passing"));

    let alarm = json!({ "action": "ACTIVATE", "alarm": "NOSPACE", "memberID": "1" });
    let path = "/v3/maintenance/alarm";
    let reply = http(server.socket(), "POST", path, &alarm.to_string());
    assert_eq!(reply.expect("a response").status, 200);
    drop(backend);
    until("it is gone", || !list().contains("web"));
    ctl(&quorate, &server.address(), "alarm disarm");
    until("it is listed as failing", || list().contains("failing"));
}

#[test]
fn the_alert_rules_use_existing_metrics() {
    let server = Server::start(&need!("services", programs::quorate()));
    let agent = Agent::start(&format!("--endpoints {}", server.address()), "[]");
    let page = agent.get("/metrics").body;

    let rules = programs::repository().join("packaging/agent-alerts.yaml");
    let rules = std::fs::read_to_string(rules).expect("the rules");
    let series = rules.split([' ', '(', '[']);
    let series: Vec<_> = series.filter(|one| one.starts_with("quorate_")).collect();
    assert!(!series.is_empty());
    for one in series {
        let one = one.replace("{job='quorate-agent'}", "");
        let one = one.replace("job='quorate-agent',", "").replace('\'', "\"");
        let is_found = |end| page.contains(&format!("\n{one}{end}"));
        assert!(is_found(' ') || is_found('{'), "{one}");
    }
}

#[test]
fn a_go_zero_instance_is_drained_and_undrained() {
    let quorate = need!("services", programs::quorate());
    let server = Server::start(&quorate);
    put(&server, "user.rpc/7587751609866182051", "10.0.0.5:8080");
    let flags = format!(
        "--services-prefix user.rpc --endpoints {}",
        server.address()
    );
    let agent = Agent::start(&flags, "[]");

    for (verb, passing) in [("drain --force", 0), ("undrain", 1)] {
        let line = format!("service {verb} user.rpc 7587751609866182051 {flags}");
        let said = output(&quorate, &line);
        until(&said, || {
            agent.addresses("/services/user.rpc").len() == passing
        });
    }
    let keys = Ctl::ours(&quorate, server.address()).run(&["get", "--prefix", "user.rpc"]);
    assert!(!keys.out.contains("@drained"), "{keys:?}");
}
