//! One side of a comparison: a cluster, its proxies, an agent and the clients.
//!
//! A proxy that chose a healthy member by chance would look better than the other side's. So each
//! one that keeps to a member begins on the fault's target.

use super::disks::Disks;
use super::inject::inject;
use super::observation::{DEADLINE_MS, INTERVAL_MS, Record, Recording, Status};
use super::scenario::{DiskFault, Fault, MEMBERS, Scenario, TARGET};
use super::{Outcome, millis, sleep_until};
use conformance::cluster::network::Network;
use conformance::cluster::{Cluster, ETCD, Plan, TIMEOUT, admin};
use conformance::process::{self, Process};
use conformance::programs::{self, Program};
use conformance::{grpc, server};
use proto::etcdserverpb as pb;
use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

/// Time for which the clients continue after the fault.
const AFTERMATH_MS: i64 = 8_000;
/// Time that members have to notice a fault before `quorate status` runs.
const STATUS_AFTER_MS: i64 = 10_000;

/// The host of the proxies and the agent, and their ports.
const PROXY_HOST: usize = MEMBERS;
const CALL_PROXY: u16 = 3001;
const WATCH_PROXY: u16 = 3002;
const GATEWAY: u16 = 3003;
const V2_PROXY: u16 = 3004;
const AGENT: u16 = 3005;

/// The fields are in the order in which they must be dropped.
pub struct Deployment {
    clients: Process,
    proxies: Vec<Process>,
    cluster: Cluster,
    disks: Disks,
}

impl Deployment {
    pub fn start(program: &Program, scenario: &Scenario) -> Outcome<Deployment> {
        let disks = Disks::mount()?;
        let cluster = start_cluster(program, scenario, &disks)?;
        let launcher = Launcher { cluster: &cluster };
        let mut proxies = vec![launcher.gateway(), launcher.v2_proxy()?];

        launcher.hide_other_members(true)?;
        proxies.push(launcher.agent()?);
        for port in [CALL_PROXY, WATCH_PROXY] {
            proxies.push(launcher.grpc_proxy(port)?);
        }
        let clients = launcher.clients(scenario)?;
        launcher.hide_other_members(false)?;

        // etcd's proxy balances its calls, but only after it has reconnected to the others.
        if cluster[TARGET].runs_etcd() {
            for member in 0..MEMBERS {
                launcher.wait_for_route(CALL_PROXY, member)?;
                launcher.wait_for_route(WATCH_PROXY, member)?;
            }
        }

        // The load of starting can have caused an election.
        cluster.lead(scenario.leader())?;
        Ok(Deployment {
            clients,
            proxies,
            cluster,
            disks,
        })
    }

    /// Plays the scenario, and saves all output in `logs`.
    pub fn play(mut self, scenario: &Scenario, logs: &Path) -> Outcome<Recording> {
        let recording = self.record(scenario);

        std::fs::create_dir_all(logs)?;
        std::fs::write(logs.join("clients"), self.clients.log())?;
        let proxies: Vec<_> = self.proxies.iter().map(Process::log).collect();
        std::fs::write(logs.join("proxies"), proxies.join("\n"))?;
        for member in &self.cluster.members {
            std::fs::write(logs.join(&member.name), member.log())?;
        }
        recording
    }

    fn record(&mut self, scenario: &Scenario) -> Outcome<Recording> {
        let line = format!("status --endpoints={}", endpoints(&self.cluster));
        let mut command = self.cluster.tool(TARGET, &line);
        let window = scenario.window_ms();

        writeln!(self.clients.child.stdin.as_ref().expect("a pipe"))?;
        let start = Instant::now();
        let status = std::thread::scope(|scope| -> Outcome<Status> {
            let status = scope.spawn(|| {
                sleep_until(start + millis(window.start + STATUS_AFTER_MS));
                let at_ms = start.elapsed().as_millis() as i64;
                let output = process::run(&mut command);
                Status {
                    at_ms,
                    code: output.code,
                    text: output.out,
                }
            });

            sleep_until(start + millis(window.start));
            inject(
                scenario,
                &mut self.cluster,
                &self.disks,
                start + millis(window.end),
            )?;
            self.restart_failed_members()?;
            Ok(status.join().expect("no panic"))
        })?;

        sleep_until(start + millis(window.end + AFTERMATH_MS));
        let output = self.clients.until("\ndone\n")?;
        let lines = output
            .lines()
            .filter_map(|line| line.strip_prefix("record\t"));
        let records = lines.map(Record::parse).collect::<Outcome<_>>()?;
        Ok(Recording { records, status })
    }

    /// Like systemd's `Restart=on-failure`. A member that exits with 0 needs an operator.
    fn restart_failed_members(&mut self) -> Outcome {
        for member in 0..MEMBERS {
            if self.cluster[member]
                .exit_status()
                .is_some_and(|status| status != 0)
            {
                self.cluster.wait_end(member)?;
                self.cluster.start(member)?;
            }
        }
        Ok(())
    }
}

fn start_cluster(program: &Program, scenario: &Scenario, disks: &Disks) -> Outcome<Cluster> {
    // Small limits let the bulk writer reach in seconds what takes hours in production.
    let mut plan = Plan::new(&vec![program.clone(); MEMBERS])
        .network(Network::create()?)
        .disk(Disks::KIND)
        .quorate_flag("--memory-limit=256MiB");
    if matches!(scenario.fault, Fault::Disk(_, DiskFault::Full)) {
        plan = plan.flags([format!("--quota-backend-bytes={}", 28 << 20)]);
    }

    let mut cluster = plan.prepare()?;
    assert_eq!(cluster.add_host()?, PROXY_HOST);
    for member in 0..MEMBERS {
        cluster[member].flags = disks.flags(scenario, member, &cluster.data_dir(member));
    }

    disks.intercept(|| cluster.form())??;
    cluster.lead(scenario.leader())?;
    Ok(cluster)
}

fn endpoints(cluster: &Cluster) -> String {
    let addresses: Vec<_> = cluster
        .addresses()
        .iter()
        .map(ToString::to_string)
        .collect();
    addresses.join(",")
}

/// Starts the programs around a cluster.
struct Launcher<'a> {
    cluster: &'a Cluster,
}

impl Launcher<'_> {
    fn network(&self) -> &Network {
        self.cluster.network().expect("a network")
    }

    fn address(&self, port: u16) -> SocketAddr {
        (self.network().address(PROXY_HOST), port).into()
    }

    fn spawn(&self, program: &Program, line: &str) -> Process {
        let mut command = self.cluster[TARGET].tool(&program.path, line);
        command.env("QUORATE_ETCDCTL_CONF", "");
        self.network()
            .within(PROXY_HOST, || Process::spawn(&mut command))
    }

    fn hide_other_members(&self, are_hidden: bool) -> Outcome {
        for member in TARGET + 1..MEMBERS {
            self.network()
                .set_unreachable(PROXY_HOST, member, are_hidden)?;
        }
        Ok(())
    }

    fn proxy(&self, command: &str, port: u16) -> Process {
        let line = format!(
            "{command} start --endpoints={} --listen-addr={}",
            endpoints(self.cluster),
            self.address(port)
        );
        self.spawn(self.cluster.program(TARGET), &line)
    }

    fn gateway(&self) -> Process {
        self.proxy("gateway", GATEWAY)
    }

    fn grpc_proxy(&self, port: u16) -> Outcome<Process> {
        let proxy = self.proxy("grpc-proxy", port);
        self.wait_for_route(port, TARGET)?;
        Ok(proxy)
    }

    /// Waits until a gRPC proxy sends a read to this member.
    fn wait_for_route(&self, port: u16, member: usize) -> Outcome {
        let id = self.cluster.id(member)?;
        let request = pb::RangeRequest {
            key: "any".into(),
            ..Default::default()
        };
        admin::persist(TIMEOUT, || {
            match admin::call(self.address(port), grpc::RANGE, &request) {
                Ok(pb::RangeResponse {
                    header: Some(header),
                    ..
                }) if header.member_id == id => Ok(()),
                other => Err(format!("the proxy does not use member {member}: {other:?}").into()),
            }
        })
    }

    /// The v2 proxy shuffles the members at each refresh, so it restarts until the target is first.
    fn v2_proxy(&self) -> Outcome<Process> {
        // etcd 3.6 has removed this proxy.
        let program = if self.cluster[TARGET].runs_etcd() {
            programs::etcd(ETCD)?
        } else {
            programs::quorate()?
        };
        let address = self.address(V2_PROXY);
        let line = format!(
            "--proxy=on --proxy-refresh-interval=600000 --data-dir=proxy \
             --listen-client-urls=http://{address} --initial-cluster={}",
            self.cluster.initial_cluster()
        );
        let id = format!("\"member_id\":\"{}\"", self.cluster.id(TARGET)?);
        let read = || match server::http(address, "POST", "/v3/kv/range", r#"{"key":"YQ=="}"#) {
            Ok(reply) if reply.status == 200 => Ok(reply.body),
            other => Err(format!("the v2 proxy does not serve: {other:?}")),
        };

        for _ in 0..50 {
            let proxy = self.spawn(&program, &line);
            if admin::persist(TIMEOUT, read)?.contains(&id) {
                return Ok(proxy);
            }
        }
        Err("the v2 proxy never chooses the target".into())
    }

    /// etcd has no agent, so both sides run Quorate's.
    fn agent(&self) -> Outcome<Process> {
        let host = &self.cluster[TARGET];
        std::fs::create_dir(host.path("services"))?;
        host.write("services/web.yaml", "name: web\naddress: 127.0.0.1:80\n");

        let line = format!(
            "agent --endpoints={} --services-dir=services --advertise-address=127.0.0.1 \
             --listen-dns= --listen-gateway= --listen-catalog={}",
            endpoints(self.cluster),
            self.address(AGENT)
        );
        Ok(self.spawn(&programs::quorate()?, &line))
    }

    fn clients(&self, scenario: &Scenario) -> Outcome<Process> {
        let mut command = Command::new(programs::peer("availability-clients", "clients")?.path);
        command.env_clear().stdin(Stdio::piped()).args([
            format!("-members={}", endpoints(self.cluster)),
            format!("-call-proxy={}", self.address(CALL_PROXY)),
            format!("-watch-proxy={}", self.address(WATCH_PROXY)),
            format!("-gateway={}", self.address(GATEWAY)),
            format!("-v2-proxy={}", self.address(V2_PROXY)),
            format!("-agent={}", self.address(AGENT)),
            format!("-duration={}ms", scenario.window_ms().end + AFTERMATH_MS),
            format!("-interval={INTERVAL_MS}ms"),
            format!("-deadline={DEADLINE_MS}ms"),
            format!("-busy={}", scenario.is_busy),
        ]);

        let mut clients = Process::spawn(&mut command);
        clients.until("ready\n")?;
        Ok(clients)
    }
}
