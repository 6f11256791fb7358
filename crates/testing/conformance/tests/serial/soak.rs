//! A soak test: three members with every feature enabled serve a steady load with bounded live
//! data. Their memory, file descriptors and threads must be level in the second half.
//!
//! `QUORATE_SOAK_SECONDS` sets the duration, and `QUORATE_SOAK_ROUND_MS` the interval of the load.

mod load;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use conformance::cluster::{self, Cluster, Parameters, Plan};
use conformance::grpc::{self, Grpc};
use conformance::server::{free_ports, http_get, memory_kib, metric};
use conformance::tls::World;
use conformance::{need, suite, wait};

use load::Load;

/// Authentication disables the v2 API, so it is off for the first fifth of each cycle.
const CYCLES: u32 = 12;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(60);
const FLAGS: &str = "--peer-client-cert-auth --election-timeout=5000 --bcrypt-cost=4
    --auth-token-ttl=60 --metrics=extensive --enable-consul-catalog --auto-compaction-retention=1m
    --corrupt-check-time=1m --feature-gates=CompactHashCheck=true,LeaseCheckpoint=true
    --backup-interval=5m --backup-keep-log=10m";

struct Member {
    pid: u32,
    client: SocketAddr,
    metrics: SocketAddr,
    dns: SocketAddr,
    catalog: SocketAddr,
    audit_log: PathBuf,
}

/// Clients log in with passwords. `Parameters::tls` would require certificates from them.
fn start(world: &World) -> (Cluster, [Member; 3]) {
    let parameters = Parameters {
        backups: true,
        ..Parameters::plain(3)
    };
    let file = |name| world.folder.text(name);
    let plan = Plan::with(parameters)
        .dns()
        .flags(FLAGS.split_whitespace())
        .flags(world.open())
        .flags([
            format!("--services-user=root:{}", load::PASSWORD),
            format!("--peer-cert-file={}", file("server.pem")),
            format!("--peer-key-file={}", file("server-key.pem")),
            format!("--peer-trusted-ca-file={}", file("ca.pem")),
        ]);
    let mut cluster = need!("soak", plan.prepare());
    for member in &mut cluster.members {
        member.client_scheme = "https";
        member.peer_scheme = "https";
    }
    let voters = cluster.initial_cluster();
    let members = [0, 1, 2].map(|index| {
        let [metrics, catalog] = free_ports().map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let audit_log = cluster[index].path("audit.log");
        cluster[index].set_initial_cluster(&voters, "new");
        cluster[index].flags.extend([
            format!("--audit-log={}", audit_log.display()),
            format!("--listen-metrics-urls=http://{metrics}"),
            format!("--listen-catalog={catalog}"),
        ]);
        cluster.start(index).expect("the member starts");
        Member {
            pid: cluster[index].pid(),
            client: cluster[index].socket(),
            metrics,
            dns: cluster[index].dns_socket(),
            catalog,
            audit_log,
        }
    });
    wait::until(cluster::TIMEOUT, "healthy members", || {
        members.iter().all(Member::is_healthy)
    });
    (cluster, members)
}

/// The resources in a sample, with the growth that counts as noise.
const RESOURCES: [(&str, u64); 3] = [("KiB", 2048), ("descriptors", 4), ("threads", 2)];
type Sample = [u64; RESOURCES.len()];

impl Member {
    fn is_healthy(&self) -> bool {
        http_get(self.metrics, "/health").is_ok_and(|reply| reply.status == 200)
    }

    /// Excludes file-backed memory, which the kernel reclaims at any time.
    fn sample(&self) -> Sample {
        let pid = self.pid;
        let memory = |name| memory_kib(pid, name).expect("the member is running");
        let count = |name| {
            std::fs::read_dir(format!("/proc/{pid}/{name}"))
                .expect("procfs")
                .count() as u64
        };
        [
            memory("RssAnon") + memory("VmSwap"),
            count("fd"),
            count("task"),
        ]
    }

    fn describe(&self) -> String {
        let [memory, descriptors, threads] = self.sample();
        format!(
            "leader={} anon={memory}K rss={}K fds={descriptors} threads={threads}",
            metric(self.metrics, "etcd_server_is_leader"),
            memory_kib(self.pid, "VmRSS:").unwrap_or_default(),
        )
    }
}

/// The medians of the first and last third of the second half. Each covers two whole cycles.
fn levels(series: &[u64]) -> [u64; 2] {
    let (length, sixth) = (series.len(), series.len() / 6);
    [length / 2, length - sixth].map(|start| {
        let mut window = series[start..start + sixth].to_vec();
        window.sort_unstable();
        window[sixth / 2]
    })
}

fn assert_level(samples: &[[Sample; 3]]) {
    let mut grown = Vec::new();
    for member in 0..3 {
        for (index, (unit, noise)) in RESOURCES.into_iter().enumerate() {
            let series: Vec<_> = samples.iter().map(|all| all[member][index]).collect();
            let [before, after] = levels(&series);
            let line = format!("m{member}: {before} -> {after} {unit}");
            println!("{line}");
            if after > before + noise {
                grown.push(line);
            }
        }
    }
    assert!(grown.is_empty(), "growth in the second half: {grown:?}");
}

/// Counters of the background tasks, summed over the members.
fn background_work(members: &[Member]) -> [(&'static str, u64); 5] {
    let sum = |name| {
        (
            name,
            members
                .iter()
                .map(|member| metric(member.metrics, name))
                .sum(),
        )
    };
    let audit_bytes = |member: &Member| member.audit_log.metadata().expect("an audit log").len();
    [
        ("audit log", members.iter().map(audit_bytes).sum()),
        sum("etcd_debugging_server_lease_expired_total"),
        sum("etcd_debugging_mvcc_db_compaction_keys_total"),
        sum("etcd_mvcc_hash_rev_duration_seconds_count"),
        sum("quorate_backup_bases_total"),
    ]
}

#[test]
#[ignore = "takes two hours"]
fn resource_use_is_level_with_every_feature_enabled() {
    let duration = Duration::from_secs(suite::number("QUORATE_SOAK_SECONDS", 7200));
    let interval = Duration::from_millis(suite::number("QUORATE_SOAK_ROUND_MS", 1500));
    let world = World::default();
    let (_cluster, members) = start(&world);
    let mut load = Load::new(&members, world.client());
    let (mut samples, mut halfway) = (Vec::new(), None);
    let (started, mut next_line) = (Instant::now(), Duration::ZERO);
    while started.elapsed() < duration {
        let now = started.elapsed();
        load.round(now.div_duration_f64(duration / CYCLES).fract() >= 0.2);
        samples.push(members.each_ref().map(Member::sample));
        if now >= next_line {
            next_line += SAMPLE_INTERVAL;
            let usage = members.each_ref().map(Member::describe).join(" | ");
            println!("{:4}s rounds={} | {usage}", now.as_secs(), samples.len());
        }
        if now >= duration / 2 {
            halfway.get_or_insert_with(|| background_work(&members));
        }
        std::thread::sleep((now + interval).saturating_sub(started.elapsed()));
    }

    let (halfway, end) = (halfway.expect("a second half"), background_work(&members));
    println!("halfway: {halfway:?}\nend: {end:?}");
    load.assert_served(duration.div_duration_f64(interval) as usize);
    assert_level(&samples);
    assert!(members.iter().all(Member::is_healthy));
    for ((name, before), (_, after)) in halfway.into_iter().zip(end) {
        assert!(
            after > before,
            "{name} did not advance in the second half (allow it 6 minutes)"
        );
    }
}

/// Sequential writes reach a follower in one read each. If an entry shares the read buffer, the
/// 5,000 entries of the Raft log hold 20 MiB. That growth ends too early for the soak to detect it.
#[test]
#[ignore = "takes minutes"]
fn log_entries_do_not_retain_read_buffers() {
    let plan = Plan::with(Parameters::plain(3)).flags(["--unsafe-no-fsync"]);
    let cluster = plan.start().expect("a cluster");
    let leader = cluster.leader().expect("a leader");
    grpc::block_on(async {
        let connection = Grpc::connect(cluster.address(leader))
            .await
            .expect("a connection");
        for _ in 0..5_000 {
            let put = load::put(connection.clone(), "k".into(), "v".into(), 0);
            put.await.expect("a put");
        }
    });
    let peaks = [0, 1, 2].map(|member| cluster.peak_kib(member));
    println!("peaks: {peaks:?} KiB; leader: {leader}");
    assert!(peaks.iter().all(|peak| *peak < peaks[leader] + (8 << 10)));
}
