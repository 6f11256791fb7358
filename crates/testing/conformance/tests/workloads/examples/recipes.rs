//! Runs each recipe with a restricted certificate, and kills the leader of its three members.

use super::fixture::{Language, signal};
use super::{SUITE, TIMEOUT, go, java, node, python, rust, wait};
use conformance::cluster::{Cluster, Parameters, Plan};
use conformance::need;
use conformance::process::{Process, ok};
use conformance::programs::repository;
use conformance::wait::for_answer;
use rustix::process::Signal;
use serde_json::Value;
use std::io::Write;
use std::process::{Command, Stdio};

#[test]
fn the_python_recipes_survive_a_leader_failure() {
    run_all(python);
}

#[test]
#[ignore = "needs a client that is slow to compile"]
fn the_go_recipes_survive_a_leader_failure() {
    run_all(go);
}

#[test]
#[ignore = "needs a client that is slow to compile"]
fn java_connects_after_a_leader_failure() {
    hello(&mut Recipes::new(java));
}

#[test]
#[ignore = "CI runs the Python recipes"]
fn node_connects_after_a_leader_failure() {
    hello(&mut Recipes::new(node));
}

#[test]
#[ignore = "needs a client that is slow to compile"]
fn the_rust_registration_survives_a_leader_failure() {
    registration(&mut Recipes::new(rust));
}

fn run_all(program: Language) {
    let mut recipes = Recipes::new(program);
    for recipe in [hello, counter, cache, registration, election, lock] {
        recipes.restart_killed();
        recipe(&mut recipes);
    }
}

/// The examples of one language, and their cluster.
struct Recipes {
    cluster: Cluster,
    program: Language,
}

impl Recipes {
    fn new(program: Language) -> Recipes {
        let cluster = need!(SUITE, Plan::with(Parameters::managed(3)).start());
        cluster.members[0].ok("cert issue app --readwrite /app/ --readwrite services/ --dir m");
        Recipes { cluster, program }
    }

    /// The leader is the first endpoint, so that its failure breaks the client's connection.
    fn command(&self, name: &str, args: &[&str]) -> Command {
        let members = &self.cluster.members;
        let mut endpoints: Vec<_> = members.iter().map(|member| member.client_url()).collect();
        endpoints.rotate_left(self.leader());
        let mut command = (self.program)(name);
        command
            .args(args)
            .current_dir(members[0].path("app"))
            .env("ETCDCTL_ENDPOINTS", endpoints.join(","))
            .env("ETCDCTL_CACERT", "ca.crt")
            .env("ETCDCTL_CERT", "client.crt")
            .env("ETCDCTL_KEY", "client.key");
        command
    }

    fn start(&self, name: &str, args: &[&str]) -> Process {
        Process::spawn(&mut self.command(name, args))
    }

    /// [`Cluster::leader`] connects without TLS.
    fn leader(&self) -> usize {
        let leads = |&member: &usize| {
            let metrics = self.cluster.get(member, "/metrics");
            metrics.is_ok_and(|reply| reply.body.contains("\netcd_server_is_leader 1\n"))
        };
        for_answer(TIMEOUT, "a leader", || {
            self.cluster.running().into_iter().find(leads)
        })
    }

    fn kill_leader(&mut self) {
        self.cluster.kill(self.leader());
    }

    fn restart_killed(&mut self) {
        for member in self.cluster.present() {
            if !self.cluster.running().contains(&member) {
                self.cluster.start_again(member).unwrap();
            }
        }
    }

    fn etcdctl(&self, line: &str) -> String {
        self.cluster.etcdctl(self.leader(), line)
    }

    fn json(&self, line: &str) -> Value {
        self.etcdctl(&format!("{line} -w json")).parse().unwrap()
    }

    fn compact(&self) {
        let response = self.json("put /other value");
        self.etcdctl(&format!("compact {}", response["header"]["revision"]));
    }

    /// Waits for `count` keys with this prefix, and returns the lease of the oldest.
    fn oldest_lease(&self, prefix: &str, count: u64) -> String {
        let line = format!("get --prefix {prefix} --sort-by CREATE --order ASCEND");
        wait(prefix, || self.json(&line)["count"] == count);
        format!(
            "{:x}",
            self.json(&line)["kvs"][0]["lease"].as_i64().unwrap()
        )
    }
}

fn hello(recipes: &mut Recipes) {
    let mut command = recipes.command("hello", &[]);
    recipes.kill_leader();
    assert_eq!(ok(&mut command), "hello\n");
}

/// A lost update repeats a number, and an increment that is applied twice skips one.
fn counter(recipes: &mut Recipes) {
    let clients = [(); 2].map(|()| recipes.start("counter", &["/app/n", "1000000"]));
    let numbers =
        |client: &Process| -> Vec<u64> { client.log().lines().flat_map(str::parse).collect() };
    let wait_beyond = |limit: u64| {
        for client in &clients {
            wait("the client counts", || {
                numbers(client).last() > Some(&limit)
            });
        }
    };
    wait_beyond(20);
    recipes.kill_leader();
    let current = recipes.etcdctl("get /app/n --print-value-only");
    let limit = current.trim().parse::<u64>().unwrap() + 20;
    wait_beyond(limit);
    let mut taken: Vec<_> = clients.iter().flat_map(numbers).collect();
    taken.retain(|&number| number <= limit);
    taken.sort_unstable();
    assert_eq!(taken, Vec::from_iter(1..=limit));
}

fn cache(recipes: &mut Recipes) {
    recipes.etcdctl("put /app/c/a 1");
    let mut cache = recipes.start("cache", &["/app/c/"]);
    cache.until(r#"{"/app/c/a":"1"}"#).unwrap();
    recipes.kill_leader();
    recipes.etcdctl("put /app/c/b 2");
    recipes.etcdctl("del /app/c/a");
    cache.until(r#"{"/app/c/b":"2"}"#).unwrap();

    // Break the watch on whichever member has it, and compact the events that it misses.
    signal(&cache, Signal::STOP);
    for member in recipes.cluster.running() {
        recipes.restart_killed();
        recipes.cluster.kill(member);
    }
    recipes.etcdctl("del /app/c/b");
    recipes.etcdctl("put /app/c/c 3");
    recipes.compact();
    signal(&cache, Signal::CONT);
    cache.until("has been compacted").unwrap();
    cache.until(r#"{"/app/c/c":"3"}"#).unwrap();
    recipes.etcdctl("put /app/c/c 4");
    cache.until(r#"{"/app/c/c":"4"}"#).unwrap();
}

fn registration(recipes: &mut Recipes) {
    let _instance = recipes.start("register", &["web", "10.0.0.7:80"]);
    let mut look_up = recipes.command("register", &["web"]);
    recipes.oldest_lease("services/web/", 1);
    recipes.kill_leader();
    assert_eq!(ok(&mut look_up), "10.0.0.7:80\n");

    let mut previous = i64::MAX;
    wait("a renewal raises the remaining time", || {
        let lease = recipes.oldest_lease("services/web/", 1);
        let response = recipes.json(&format!("lease timetolive {lease}"));
        let remaining = response["ttl"].as_i64().unwrap();
        remaining > std::mem::replace(&mut previous, remaining)
    });
    let lease = recipes.oldest_lease("services/web/", 1);
    recipes.etcdctl(&format!("lease revoke {lease}"));
    assert_ne!(recipes.oldest_lease("services/web/", 1), lease);
}

fn election(recipes: &mut Recipes) {
    let mut one = recipes.start("elect", &["/app/e", "one"]);
    one.until("one leads").unwrap();
    let mut two = recipes.start("elect", &["/app/e", "two"]);
    let lease = recipes.oldest_lease("/app/e/", 2);
    recipes.kill_leader();
    recipes.compact();
    let steps = |process: &Process| process.log().matches(" leads").count();
    let before = steps(&one);
    wait("the leader keeps working", || steps(&one) > before);
    assert_eq!(steps(&two), 0);

    // The lease stays valid, so only the comparison can stop the former leader.
    recipes.oldest_lease("/app/e/", 2);
    recipes.etcdctl(&format!("del /app/e/{lease}"));
    two.until("two leads").unwrap();
    one.until("campaigning again").unwrap();
    assert_ne!(recipes.oldest_lease("/app/e/", 2), lease);
    assert_eq!(
        recipes.etcdctl("get /app/e-result --print-value-only"),
        "two\n"
    );
}

/// The first holder is paused and loses the lock, while its command goes on to write.
fn lock(recipes: &mut Recipes) {
    let resource = repository().join("examples/python/fenced_write.py");
    let resource = resource.to_str().unwrap();
    let late = r#"echo holding; read -r _ && python3 "$0" db one; echo finished"#;
    let mut command = recipes.command("lock", &["/app/l", "sh", "-c", late, resource]);
    let mut one = Process::spawn(command.stdin(Stdio::piped()));
    one.until("holding").unwrap();
    let mut two = recipes.start("lock", &["/app/l", "python3", resource, "db", "two"]);
    let lease = recipes.oldest_lease("/app/l/", 2);
    recipes.kill_leader();
    recipes.compact();
    assert_eq!(recipes.oldest_lease("/app/l/", 2), lease);
    assert!(!two.log().contains("stored"));

    signal(&one, Signal::STOP);
    recipes.etcdctl(&format!("lease revoke {lease}"));
    two.until("stored two").unwrap();
    writeln!(one.child.stdin.as_mut().unwrap()).unwrap();
    assert!(one.until("finished").unwrap().contains("stale token"));
    wait("the second holder exits", || two.status() == Some(0));
    assert_eq!(recipes.etcdctl("get --prefix /app/l/"), "");
}
