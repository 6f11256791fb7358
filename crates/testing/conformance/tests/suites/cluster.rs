//! Clusters of several members, ours and real etcd's side by side: adding and removing members,
//! leadership, and requests that a member answers for the others.

use conformance::cluster::{Cluster, TIMEOUT, admin, joining};
use conformance::grpc::{self, Grpc};
use conformance::need;
use conformance::programs::{self, Program};
use conformance::server::{http, http_get};
use conformance::suite::note;
use proto::etcdserverpb as pb;
use rustix::process::Signal;
use std::time::{Duration, Instant};

const SUITE: &str = "cluster";
/// Members must be connected for 5 s before a change of membership counts as safe. This is a little
/// longer.
const SETTLED: Duration = Duration::from_millis(5_500);

/// Commands and their answers, without everything that differs from run to run.
struct Transcript<'a> {
    cluster: &'a Cluster,
    ctl: &'a Program,
    lines: Vec<String>,
    /// Ids, and the names that replace them.
    names: Vec<(String, String)>,
}

impl Transcript<'_> {
    /// Runs a command through one member.
    fn ask(&mut self, member: usize, command: &str) {
        let words: Vec<&str> = command.split(' ').collect();
        let answer = self.cluster.ctl(self.ctl, member).run(&words);
        // etcdctl prints retries there too, with their times.
        let errors = answer.err.lines().filter(|line| line.starts_with("Error:"));
        let mut lines: Vec<String> = answer
            .out
            .lines()
            .chain(errors)
            .map(|line| self.plain(line))
            .collect();
        if command.starts_with("member list") {
            lines.sort();
        }
        // Drop this variable: it lists all members by id. ETCD_NAME already has the name that the
        // operator chose.
        lines.retain(|line| !line.starts_with("ETCD_INITIAL_CLUSTER="));
        let name = &self.cluster.members[member].name;
        self.lines.push(self.plain(&format!("{name}> {command}")));
        self.lines.extend(lines);
    }

    /// From now on this id is replaced by a name.
    fn name(&mut self, id: &str, name: &str) {
        self.names.push((id.to_owned(), format!("<{name}>")));
    }

    fn plain(&self, line: &str) -> String {
        let mut line = line.to_owned();
        for (index, one) in self.cluster.members.iter().enumerate() {
            line = line.replace(&format!(", m{index}, "), &format!(", {}, ", one.name));
            line = line.replace(&one.peer_url(), &format!("<{}-peer>", one.name));
            line = line.replace(&one.socket().to_string(), &format!("<{}>", one.name));
        }
        for (id, name) in &self.names {
            line = line.replace(id, name);
        }
        // etcdctl pads ids that begin with a zero (one in sixteen) with blanks.
        let line = line.split(' ').filter(|word| !word.is_empty());
        let line = line.collect::<Vec<_>>().join(" ");
        conformance::ctl::normalised(&line, &[])
            .trim_end()
            .to_owned()
    }
}

/// The id of a member in hex, found by its index in `member list`.
fn id_of(cluster: &Cluster, ctl: &Program, asked: usize, member: usize) -> String {
    let list = cluster.insist(ctl, asked, &["member", "list"]).out;
    let url = cluster.members[member].peer_url();
    let line = list.lines().find(|line| line.contains(&url));
    let line = line.unwrap_or_else(|| panic!("{url} is not in {list}"));
    line.split(", ").next().expect("an id").to_owned()
}

/// A cluster of three adds a learner, promotes it, and removes members again.
///
/// Also returns the exit status of a removed member that is started again.
fn come_and_go(program: &Program, ctl: &Program) -> (Vec<String>, i32) {
    let mut cluster = Cluster::unstarted(program, 3);
    cluster.bootstrap(&[]);
    let leader = cluster.leader().expect("a leader");
    let (follower, other) = match leader {
        0 => (1, 2),
        1 => (0, 2),
        _ => (0, 1),
    };
    std::thread::sleep(SETTLED);
    // From here on, the name of a member is its role, not its index.
    cluster.members[leader].name = "leader".into();
    cluster.members[follower].name = "follower".into();
    cluster.members[other].name = "other".into();
    let url = cluster.members[leader].peer_url();
    let learner = cluster.add_unstarted();
    let learner_url = cluster.members[learner].peer_url();
    cluster.members[learner].name = "m3".into();
    let initial = format!("{},m3={learner_url}", founders(&cluster));
    let add = [
        "member",
        "add",
        "m3",
        "--learner",
        "--peer-urls",
        &learner_url,
    ];
    let added = cluster.insist(ctl, follower, &add);
    assert_eq!(added.code, 0);
    let ids: Vec<_> = (0..4).map(|m| id_of(&cluster, ctl, leader, m)).collect();
    let mut script = Transcript {
        cluster: &cluster,
        ctl,
        lines: Vec::new(),
        names: Vec::new(),
    };
    for (member, name) in [
        (leader, "leader"),
        (follower, "follower"),
        (other, "other"),
        (learner, "learner"),
    ] {
        script.name(&ids[member], name);
    }
    script.ask(follower, "member list");
    script.ask(leader, &format!("member add x --peer-urls {url}"));
    script.ask(leader, "member add x --peer-urls http://127.0.0.1");
    script.ask(
        follower,
        "member add x --learner --peer-urls http://127.0.0.1:1",
    );
    // The learner has not started yet.
    script.ask(leader, &format!("member promote {}", ids[learner]));
    script.ask(follower, &format!("member promote {}", ids[learner]));
    script.ask(follower, &format!("member promote {}", ids[other]));
    script.ask(follower, "member promote abc");
    script.ask(follower, "member remove abc");
    script.ask(follower, "member update abc --peer-urls http://127.0.0.1:1");
    script.ask(leader, &format!("move-leader {}", ids[learner]));
    script.ask(leader, "move-leader abc");
    script.ask(follower, &format!("move-leader {}", ids[other]));
    let (mut lines, names) = (script.lines, script.names);
    cluster.start_with(learner, &joining(&initial));
    let until = Instant::now() + TIMEOUT;
    while cluster
        .ctl(ctl, learner)
        .run(&["get", "k", "--consistency=s"])
        .code
        != 0
    {
        assert!(Instant::now() < until, "{}", cluster.tail(learner));
        std::thread::sleep(Duration::from_millis(50));
    }
    let mut script = Transcript {
        cluster: &cluster,
        ctl,
        lines: Vec::new(),
        names,
    };
    // A learner answers requests that do not need the other members.
    script.ask(learner, "get k");
    script.ask(learner, "put k v");
    script.ask(learner, "lease list");
    script.ask(learner, "member list");
    script.ask(learner, "alarm list");
    let promote = ["member", "promote", &ids[learner]];
    let promoted = cluster.insist(ctl, follower, &promote);
    script.lines.push(script.plain(promoted.out.trim()));
    script.ask(leader, &format!("member promote {}", ids[learner]));
    script.ask(learner, "put k v");
    script.ask(learner, "get k");
    script.ask(other, "member list");
    script.ask(
        other,
        &format!("member update {} --peer-urls {learner_url}", ids[learner]),
    );
    script.ask(
        other,
        &format!("member update {} --peer-urls {url}", ids[learner]),
    );
    script.ask(follower, &format!("member remove {}", ids[learner]));
    script.ask(follower, &format!("member remove {}", ids[learner]));
    lines.extend(std::mem::take(&mut script.lines));
    let code = cluster.wait_end(learner).expect("an exit");
    lines.push(format!("the removed member exits with {code}"));
    // Its directory can no longer be used.
    cluster.start_with(learner, &["--initial-cluster", &initial]);
    let code = cluster.wait_end(learner).expect("an exit");
    assert!(
        cluster
            .log(learner)
            .contains("the member has been permanently removed from the cluster"),
        "{}",
        cluster.tail(learner)
    );
    (lines, code)
}

fn founders(cluster: &Cluster) -> String {
    let pairs = cluster.members[..3].iter().zip(["m0", "m1", "m2"]);
    let pairs: Vec<_> = pairs
        .map(|(one, name)| format!("{name}={}", one.peer_url()))
        .collect();
    pairs.join(",")
}

#[test]
fn members_come_and_go_as_in_etcd() {
    let (ours, etcd) = (
        need!(SUITE, programs::quorate()),
        need!(SUITE, programs::etcd_reference()),
    );
    let ctl = need!(SUITE, programs::peer("etcd-3.5.1", "etcdctl"));
    let (wanted, _) = come_and_go(&etcd, &ctl);
    let (found, our_status) = come_and_go(&ours, &ctl);
    assert_eq!(wanted, found);
    // etcd's status varies between 0 and 1 from run to run, so it is no reference.
    assert_eq!(our_status, 1);
    note(&format!("{SUITE}: {} lines are equal", found.len()));
}

/// Requests that any member answers for the others, and fields in which it describes itself.
fn through_any(program: &Program, ctl: &Program) -> Vec<String> {
    let mut cluster = Cluster::unstarted(program, 3);
    cluster.bootstrap(&[]);
    let leader = cluster.leader().expect("a leader");
    let (follower, other) = ((leader + 1) % 3, (leader + 2) % 3);
    for (member, name) in [(leader, "leader"), (follower, "follower"), (other, "other")] {
        cluster.members[member].name = name.into();
    }
    let granted = cluster
        .insist(ctl, follower, &["lease", "grant", "600"])
        .out;
    let lease = granted.split(' ').nth(1).expect("an id").to_owned();
    let mut script = Transcript {
        cluster: &cluster,
        ctl,
        lines: Vec::new(),
        names: Vec::new(),
    };
    script.name(&lease, "lease");
    for (writer, reader) in [(leader, follower), (follower, other), (other, leader)] {
        script.ask(writer, &format!("put --lease={lease} k{writer} v"));
        script.ask(reader, &format!("get k{writer}"));
        script.ask(reader, &format!("lease keep-alive --once {lease}"));
        script.ask(reader, &format!("lease timetolive {lease} --keys"));
        script.ask(reader, "lease keep-alive --once 123");
        script.ask(reader, "lease timetolive 123");
        script.ask(reader, "compact 1");
        script.ask(reader, "put x y -w json");
    }
    script.ask(follower, &format!("lease revoke {lease}"));
    script.ask(other, "get --prefix k");
    script.ask(follower, "member list -w json");
    let mut lines = script.lines;
    for (index, line) in lines.iter_mut().enumerate() {
        // The keys have the index of their writer in their names.
        for (member, name) in [(leader, "l"), (follower, "f"), (other, "o")] {
            *line = line.replace(&format!("k{member}"), &format!("k{name}"));
        }
        if line.contains("attached keys") {
            // etcdctl sorted the keys by these old names.
            let mut sorted: Vec<char> = line.chars().collect();
            sorted.sort_unstable();
            *line = sorted.into_iter().collect();
        }
        if line.starts_with("{\"header\"") && line.contains("\"members\"") {
            let value: serde_json::Value = serde_json::from_str(&several_json(line)).expect("JSON");
            *line = format!(
                "{index}: {} members",
                value["members"].as_array().map_or(0, Vec::len)
            );
        }
    }
    lines
}

/// Reverses the replacements that made the line invalid JSON.
fn several_json(line: &str) -> String {
    line.replace("<id>", "0")
        .replace("<leader>", "leader")
        .replace("<follower>", "follower")
}

#[test]
fn any_member_answers_for_all() {
    let (ours, etcd) = (
        need!(SUITE, programs::quorate()),
        need!(SUITE, programs::etcd_reference()),
    );
    let ctl = need!(SUITE, programs::peer("etcd-3.5.1", "etcdctl"));
    assert_eq!(through_any(&etcd, &ctl), through_any(&ours, &ctl));
}

/// The read waits for the other members first, and its answer is larger than the windows of its
/// client and the buffers of its connection.
#[test]
fn a_large_linearizable_read_arrives_whole_from_each_member() {
    let program = need!(SUITE, programs::quorate());
    let mut cluster = Cluster::unstarted(&program, 3);
    cluster.bootstrap(&[]);
    let servers = [0, 1, 2].map(|member| cluster.members[member].socket());
    grpc::block_on(async {
        for server in servers {
            let member = Grpc::connect(server).await.expect("a connection");
            for n in 0..6u8 {
                let request = pb::PutRequest {
                    key: vec![n].into(),
                    value: vec![n; 1_000_000].into(),
                    ..Default::default()
                };
                let outcome: Result<pb::PutResponse, _> = member.call(grpc::PUT, &request).await;
                outcome.expect("a put");
            }
            let all = pb::RangeRequest {
                key: vec![0].into(),
                range_end: vec![0].into(),
                ..Default::default()
            };
            let read = member.call(grpc::RANGE, &all);
            let read = tokio::time::timeout(Duration::from_secs(20), read).await;
            let read: pb::RangeResponse = read.expect("in time").expect("an answer");
            let bytes: usize = read.kvs.iter().map(|kv| kv.value.len()).sum();
            assert_eq!(bytes, 6_000_000);
        }
    });
}

/// The leader's clock counts the time of leases, so a follower passes a keepalive on to the leader.
/// A paused leader never answers, not even with an error.
#[test]
fn a_lease_is_kept_alive_through_a_follower_although_the_leader_stands_still() {
    let program = need!(SUITE, programs::quorate());
    let mut cluster = Cluster::unstarted(&program, 3);
    cluster.bootstrap(&[]);
    let leader = cluster.leader().expect("a leader");
    let follower = cluster.members[(leader + 1) % 3].socket();
    let took = grpc::block_on(async {
        let member = Grpc::connect(follower).await.expect("a connection");
        let grant = pb::LeaseGrantRequest { id: 5, ttl: 60 };
        let granted = member.call::<_, pb::LeaseGrantResponse>(grpc::LEASE_GRANT, &grant);
        granted.await.expect("a lease");
        let mut stream = member.open(grpc::LEASE_KEEP_ALIVE).await.expect("a stream");
        let mut took = Duration::ZERO;
        for stands_still in [false, true] {
            if stands_still {
                cluster.signal(leader, Signal::STOP).expect("running");
            }
            let begun = Instant::now();
            let request = pb::LeaseKeepAliveRequest { id: 5 };
            stream.send(&request).await.expect("an open stream");
            let answer = stream.next::<pb::LeaseKeepAliveResponse>().await;
            let answer = answer.expect("no error").expect("an answer");
            assert_eq!((answer.id, answer.ttl), (5, 60));
            took = begun.elapsed();
        }
        took
    });
    cluster.signal(leader, Signal::CONT).expect("running");
    note(&format!(
        "{SUITE}: a keepalive while a leader stands still took {took:?}"
    ));
}

/// Errors of a member that has lost all others: text and code.
fn alone(program: &Program, ctl: &Program) -> Vec<String> {
    let mut cluster = Cluster::unstarted(program, 3);
    cluster.bootstrap(&[]);
    let stays = (cluster.leader().expect("a leader") + 1) % 3;
    let server = cluster.members[stays].socket();
    let mut lines = Vec::new();
    grpc::block_on(async {
        let member = Grpc::connect(server).await.expect("a connection");
        let wanting = member.clone().wanting_leader();
        // A stream that requires a leader, and one that does not.
        let mut watches = Vec::new();
        for member in [&wanting, &member] {
            let mut watch = member.open(grpc::WATCH).await.expect("a stream");
            let create = pb::WatchCreateRequest {
                key: "k".into(),
                ..Default::default()
            };
            let create = pb::WatchRequest {
                request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
            };
            watch.send(&create).await.expect("it is sent");
            let created: Option<pb::WatchResponse> = watch.next().await.expect("an answer");
            assert!(created.expect("a message").created);
            watches.push(watch);
        }
        for other in [(stays + 1) % 3, (stays + 2) % 3] {
            cluster.kill(other);
        }
        let mut minding = watches.remove(0);
        let lost: Result<Option<pb::WatchResponse>, _> = minding.next().await;
        let lost = lost.expect_err("the stream ends");
        lines.push(format!("watch: {} {}", lost.code(), lost.message()));
        let ask = async |member: &Grpc, serializable| {
            let request = pb::RangeRequest {
                key: "k".into(),
                serializable,
                ..Default::default()
            };
            let outcome: Result<pb::RangeResponse, _> = member.call(grpc::RANGE, &request).await;
            outcome.map_or_else(
                |why| format!("{} {}", why.code(), why.message()),
                |_| "an answer".to_owned(),
            )
        };
        lines.push(format!(
            "get, wanting a leader: {}",
            ask(&wanting, true).await
        ));
        lines.push(format!("get, serializable: {}", ask(&member, true).await));
        lines.push(format!("get: {}", ask(&member, false).await));
        let put = pb::PutRequest {
            key: "k".into(),
            value: "v".into(),
            ..Default::default()
        };
        let outcome = member.call::<_, pb::PutResponse>(grpc::PUT, &put).await;
        let why = outcome.expect_err("no quorum");
        lines.push(format!("put: {} {}", why.code(), why.message()));
        let still = tokio::time::timeout(
            Duration::from_millis(100),
            watches[0].next::<pb::WatchResponse>(),
        );
        lines.push(format!("the other watch goes on: {}", still.await.is_err()));
    });
    let health = http_get(server, "/health").expect("an answer");
    lines.push(format!("health: {} {}", health.status, health.body));
    let ready = http_get(server, "/readyz/linearizable_read").expect("an answer");
    lines.push(format!("ready: {} {}", ready.status, ready.body));
    let status = cluster
        .ctl(ctl, stays)
        .run(&["endpoint", "status", "-w", "json"]);
    let status: serde_json::Value = serde_json::from_str(&status.out).expect("JSON");
    lines.push(format!("status: {}", status[0]["Status"]["errors"]));
    let metrics = http_get(server, "/metrics").expect("an answer").body;
    for name in ["etcd_server_has_leader", "etcd_server_is_leader"] {
        let line = metrics.lines().find(|line| line.starts_with(name));
        lines.push(line.unwrap_or(name).to_owned());
    }
    lines
}

#[test]
fn a_member_that_has_lost_the_others_says_so_in_etcds_words() {
    let (ours, etcd) = (
        need!(SUITE, programs::quorate()),
        need!(SUITE, programs::etcd_reference()),
    );
    let ctl = need!(SUITE, programs::peer("etcd-3.5.1", "etcdctl"));
    // Both mostly wait for timeouts.
    std::thread::scope(|scope| {
        let expected = scope.spawn(|| alone(&etcd, &ctl));
        let found = alone(&ours, &ctl);
        assert_eq!(expected.join().expect("etcd's responses"), found);
    });
}

/// The paths of the peer port, except those of raft: status, important headers, body.
fn peer_port(program: &Program, ctl: &Program) -> Vec<String> {
    let mut cluster = Cluster::unstarted(program, 1);
    cluster.bootstrap(&[]);
    cluster.insist(ctl, 0, &["put", "k", "v"]);
    let server = cluster.members[0].peer_socket();
    let granted = grpc::block_on(async {
        let member = Grpc::connect(cluster.members[0].socket()).await?;
        // The bytes of this id are valid text, because these requests are text.
        let request = pb::LeaseGrantRequest { id: 9, ttl: 600 };
        member
            .call::<_, pb::LeaseGrantResponse>(grpc::LEASE_GRANT, &request)
            .await
    });
    assert_eq!(granted.expect("a lease").id, 9);
    // Field 1, a number. For the other path it is wrapped in another field 1.
    let renewal = |id| prost::Message::encode_to_vec(&pb::LeaseKeepAliveRequest { id });
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    let wrapped = |id| [vec![0x0a, renewal(id).len() as u8], renewal(id)].concat();
    let mut lines = Vec::new();
    for (method, path, body) in [
        ("GET", "/members", String::new()),
        ("POST", "/members", String::new()),
        ("GET", "/members/", String::new()),
        ("GET", "/version", String::new()),
        ("PUT", "/version", String::new()),
        ("GET", "/downgrade/enabled", String::new()),
        ("GET", "/members/hashkv", "{\"revision\":2}".to_owned()),
        ("GET", "/members/hashkv", "{\"revision\":9}".to_owned()),
        ("GET", "/members/hashkv", "nonsense".to_owned()),
        ("POST", "/members/hashkv", String::new()),
        ("POST", "/members/promote/7", String::new()),
        ("POST", "/members/promote/x", String::new()),
        ("GET", "/members/promote/7", String::new()),
        ("POST", "/leases", text(renewal(7))),
        ("POST", "/leases", text(renewal(9))),
        ("POST", "/leases/internal", text(wrapped(9))),
        ("POST", "/leases", "\u{7f}".to_owned()),
        ("GET", "/leases", String::new()),
        ("POST", "/leases/internal", text(wrapped(7))),
        ("POST", "/leases", "x".repeat(70_000)),
        ("GET", "/nothing", String::new()),
    ] {
        let reply = http(server, method, path, &body).expect("an answer");
        let kind = reply.header("content-type").unwrap_or("-").to_owned();
        let has_id = reply.header("x-etcd-cluster-id").is_some();
        let allow = reply.header("allow").unwrap_or("-").to_owned();
        let mut body = reply.body.replace(&cluster.members[0].peer_url(), "<peer>");
        body = body.replace(&cluster.members[0].socket().to_string(), "<client>");
        if path == "/version" && reply.status == 200 {
            let value: serde_json::Value = serde_json::from_str(&body).expect("JSON");
            let is_text = |name: &str| value[name].is_string();
            body = format!("{} {}", is_text("etcdserver"), is_text("etcdcluster"));
        }
        let body = conformance::ctl::normalised(&body, &[]);
        lines.push(format!(
            "{method} {path}: {} {kind} cluster={has_id} allow={allow} {body:?}",
            reply.status
        ));
    }
    lines
}

#[test]
fn the_peer_port_answers_what_etcds_does() {
    let (ours, etcd) = (
        need!(SUITE, programs::quorate()),
        need!(SUITE, programs::etcd_reference()),
    );
    let ctl = need!(SUITE, programs::peer("etcd-3.5.1", "etcdctl"));
    let (wanted, found) = (peer_port(&etcd, &ctl), peer_port(&ours, &ctl));
    for (wanted, found) in wanted.iter().zip(&found) {
        // Later releases limit the size of the bodies.
        if wanted.starts_with("POST /leases: 4") && found.starts_with("POST /leases: 413") {
            continue;
        }
        // hash_revision exists since 3.6. Later releases also end without a newline.
        let wanted = if wanted.contains("hashkv") {
            wanted.replace("}\\n\"", "}\"")
        } else {
            wanted.clone()
        };
        let without = |line: &str| match line.split_once(",\\\"hash_revision\\\"") {
            Some((before, _)) => format!("{before}}}\""),
            None => line.to_owned(),
        };
        assert_eq!(wanted, without(found));
    }
}

/// A downgrade is announced, takes effect, and ends, all without a restart, because our members
/// support every version.
#[test]
fn a_downgrade_lowers_the_clusters_version_by_one() {
    let program = need!(SUITE, programs::quorate());
    let mut cluster = Cluster::unstarted(&program, 3);
    cluster.bootstrap(&[]);
    let version = |cluster: &Cluster| {
        let reply = http_get(cluster.members[0].socket(), "/version").expect("an answer");
        let value: serde_json::Value = serde_json::from_str(&reply.body).expect("JSON");
        value["etcdcluster"].as_str().unwrap_or_default().to_owned()
    };
    let wait = |cluster: &Cluster, wanted: &str| {
        let until = Instant::now() + TIMEOUT;
        while version(cluster) != wanted {
            assert!(
                Instant::now() < until,
                "{} is not {wanted}",
                version(cluster)
            );
            std::thread::sleep(Duration::from_millis(50));
        }
    };
    wait(&cluster, "3.7.0");
    let downgrade = |cluster: &Cluster, action, version: &str| {
        let request = pb::DowngradeRequest {
            action,
            version: version.to_owned(),
        };
        let server = cluster.members[1].socket();
        let outcome: Result<pb::DowngradeResponse, _> = grpc::block_on(async {
            let member = Grpc::connect(server).await?;
            member.call(grpc::DOWNGRADE, &request).await
        });
        outcome.map_or_else(|why| why.message().to_owned(), |done| done.version)
    };
    const ENABLE: i32 = pb::downgrade_request::DowngradeAction::Enable as i32;
    const CANCEL: i32 = pb::downgrade_request::DowngradeAction::Cancel as i32;
    assert_eq!(
        downgrade(&cluster, ENABLE, "3.5"),
        "etcdserver: invalid downgrade target version"
    );
    assert_eq!(downgrade(&cluster, CANCEL, ""), "3.7");
    assert_eq!(downgrade(&cluster, ENABLE, "3.6"), "3.7");
    wait(&cluster, "3.6.0");
    // It is not over: every member still runs the newer program, and says so.
    for member in &cluster.members {
        let reply = http_get(member.peer_socket(), "/version");
        let body = reply.expect("an answer").body;
        assert!(body.contains("\"etcdserver\":\"3.7.1\""), "{body}");
    }
    let busy = "etcdserver: cluster has a downgrade job in progress";
    assert_eq!(downgrade(&cluster, ENABLE, "3.5"), busy);
    assert_eq!(downgrade(&cluster, CANCEL, ""), "3.6");
    wait(&cluster, "3.7.0");
}

/// A follower may respond to a change before the leader has applied it.
#[test]
fn consecutive_membership_changes_through_a_follower_all_succeed() {
    let mut cluster = Cluster::unstarted(&need!(SUITE, programs::quorate()), 2);
    cluster.bootstrap(&[]);
    let follower = cluster.address(1 - cluster.leader().expect("a leader"));
    let member = admin::member_list(follower).expect("members").remove(0);
    let request = pb::MemberUpdateRequest {
        id: member.id,
        peer_ur_ls: member.peer_ur_ls,
    };
    for round in 0..200 {
        let response: Result<pb::MemberUpdateResponse, _> =
            admin::call(follower, grpc::MEMBER_UPDATE, &request);
        assert!(response.is_ok(), "change {round}: {response:?}");
    }
}
