//! The same instances in an agent, in NSD and in Consul.

use super::{Settings, pinned};
use crate::process::{self, Process, command};
use anyhow::{Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bench::suite::trial::{self, until};
use serde_json::{Value, json};
use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::Path;

pub(super) const OURS: &str = "127.0.0.1:8500";
pub(super) const CONSUL: &str = "127.0.0.1:8510";
const MEMBER: &str = "127.0.0.1:2379";
const SMALL: usize = 7;
const LARGE: usize = 1_500;
/// The size of the other services.
const USUAL: usize = 20;
/// Consul's limit for a transaction is 64 operations, and an instance needs three.
const BATCH: usize = 21;

pub(super) struct Catalog {
    pub agent: Process,
    pub consul: Option<Process>,
    nsd: Option<Process>,
    _member: Process,
}

struct Instance {
    number: usize,
    weight: usize,
}

impl Instance {
    fn service(&self) -> String {
        match self.number {
            ..SMALL => "small".to_owned(),
            number if number < SMALL + LARGE => "large".to_owned(),
            number => format!("s{}", number / USUAL),
        }
    }

    fn ip(&self) -> String {
        format!("10.1.{}.{}", self.number / 256, self.number % 256)
    }

    fn put(&self) -> Value {
        let meta = json!({ "zone": "a", "quorate_host": format!("apps/h{}", self.number) });
        let address = format!("{}:8080", self.ip());
        let value = json!({ "Addr": address, "Checked": true, "Tags": ["v1"], "Weight": self.weight, "Meta": meta });
        let key = format!("services/{}/{address}", self.service());
        let [key, value] = [key, value.to_string()].map(|text| STANDARD.encode(text));
        json!({ "request_put": { "key": key, "value": value } })
    }

    fn operations(&self) -> [Value; 3] {
        let (node, name) = (format!("h{}", self.number), self.service());
        let service = json!({
            "ID": name, "Service": name, "Address": self.ip(), "Port": 8080, "Tags": ["v1"],
            "Meta": { "zone": "a" }, "Weights": { "Passing": self.weight, "Warning": 1 },
        });
        let check = json!({ "Node": node, "CheckID": "c", "Name": "c", "Status": "passing", "ServiceID": name });
        [
            json!({ "Node": { "Verb": "set", "Node": { "Node": node, "Address": self.ip() } } }),
            json!({ "Service": { "Verb": "set", "Node": node, "Service": service } }),
            json!({ "Check": { "Verb": "set", "Check": check } }),
        ]
    }

    fn records(&self) -> String {
        let (name, ip) = (self.service(), self.ip());
        let target = format!("0a01{:04x}.addr", self.number);
        format!("{name}.service A {ip}\n{name}.service SRV 1 1 8080 {target}\n{target} A {ip}\n")
    }
}

/// `address` is that of a catalog.
fn store(address: &str, instances: &[Instance]) -> Result<()> {
    for batch in instances.chunks(BATCH) {
        if address == CONSUL {
            let operations = Value::from_iter(batch.iter().flat_map(Instance::operations));
            trial::http(CONSUL, "PUT /v1/txn", &operations.to_string())?;
        } else {
            let txn = json!({ "success": Value::from_iter(batch.iter().map(Instance::put)) });
            trial::http(MEMBER, "POST /v3/kv/txn", &txn.to_string())?;
        }
    }
    Ok(())
}

fn wait_for(address: &str, request: &str, part: &str) -> Result<()> {
    let has_part = || trial::http(address, request, "").is_ok_and(|it| it.contains(part));
    until(request, || Ok(has_part()))
}

impl Catalog {
    pub(super) fn start(settings: &Settings, dir: &Path) -> Result<Catalog> {
        let start = |mut program: std::process::Command, name: &str| {
            program.current_dir(dir).env("CHECKPOINT_DISABLE", "1");
            Process::start(program, &dir.join(format!("{name}.log")))
        };
        let numbers = 0..settings.instances.max(SMALL + LARGE);
        let instances = Vec::from_iter(numbers.map(|number| Instance { number, weight: 1 }));
        let quorate = settings.quorate.canonicalize()?;

        let member = start(command(&quorate, "--data-dir member"), "member")?;
        wait_for(MEMBER, "GET /health", "true")?;
        store(OURS, &instances)?;
        let line = "agent --data-dir agent --enable-consul-api";
        let agent = start(pinned(0, &quorate, line), "agent")?;
        wait_for(OURS, "GET /services/small", "10.1.0.1")?;

        let consul = settings.consul.as_ref().map(|program| {
            let line = "agent -server -bootstrap -data-dir consul -bind 127.0.0.1 -http-port 8510 \
                -dns-port 8610 -hcl disable_update_check=true -log-level warn";
            let consul = start(pinned(0, program.canonicalize()?, line), "consul")?;
            wait_for(CONSUL, "GET /v1/status/leader", "8300")?;
            store(CONSUL, &instances).map(|()| consul)
        });
        let nsd = settings.nsd.as_ref().map(|program| {
            let records: String = instances.iter().map(Instance::records).collect();
            let head = "$ORIGIN quorate.\n$TTL 5\n@ SOA ns hostmaster 1 7200 1800 86400 5\n@ NS ns\nns A 127.0.0.1\n";
            fs::write(dir.join("zone"), head.to_owned() + &records)?;
            fs::write(dir.join("nsd.conf"), NSD_CONF)?;
            let mut nsd = pinned(0, program.canonicalize()?, "-d -c nsd.conf");
            nsd.process_group(0);
            let (nsd, log) = (start(nsd, "nsd")?, dir.join("nsd.log"));
            until("NSD to serve", || {
                let log = fs::read_to_string(&log)?;
                ensure!(!log.contains("error"), "{log}");
                Ok(log.contains("nsd started"))
            })?;
            anyhow::Ok(nsd)
        });
        Ok(Catalog {
            agent,
            consul: consul.transpose()?,
            nsd: nsd.transpose()?,
            _member: member,
        })
    }

    /// NSD answers in a descendant of its first process.
    pub(super) fn nsd_pids(&self) -> Result<Option<Vec<u32>>> {
        let Some(nsd) = &self.nsd else {
            return Ok(None);
        };
        let pids = process::run("pgrep", &format!("--pgroup {}", nsd.pid()))?;
        Ok(Some(
            pids.lines().map(str::parse).collect::<Result<_, _>>()?,
        ))
    }

    /// Changes an instance of the large service, in the catalog at `address`.
    pub(super) fn change(address: &str, serial: usize) -> Result<()> {
        let number = SMALL + serial % LARGE;
        store(
            address,
            &[Instance {
                number,
                weight: fastrand::usize(1..1_000),
            }],
        )
    }
}

/// Without its limit on the rate of responses, and with no records that the agent would not send.
const NSD_CONF: &str = r#"
server:
    ip-address: 127.0.0.1@8653
    username: ""
    chroot: ""
    zonesdir: "."
    database: ""
    pidfile: ""
    zonelistfile: "zone.list"
    xfrdfile: ""
    xfrdir: "."
    rrl-ratelimit: 0
    minimal-responses: yes
    round-robin: yes
remote-control:
    control-enable: no
zone:
    name: quorate
    zonefile: zone
"#;
