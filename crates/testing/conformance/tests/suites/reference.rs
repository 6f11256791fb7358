//! Keeps the reference pages complete: generates docs/reference/metrics.md from what running programs export,
//! and checks that docs/reference/http-api.md has every route.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{SocketAddr, TcpListener};

use conformance::grpc::{self, Grpc, block_on};
use conformance::need;
use conformance::programs::{self, Program, repository};
use conformance::proxies::{proxy_of, until};
use conformance::server::{Launch, Server, free_ports, http, http_get};
use serde_json::{Value, json};

const UPDATE: &str = "UPDATE_DOCS=1 scripts/test.sh reference::";

const INTRODUCTION: &str = "\
A member serves these metrics in the Prometheus text format at `/metrics`, on its client URLs and on
`--listen-metrics-urls`. A metric with labels may be absent until it has a value.
[Monitoring](../operate/monitoring.md) suggests alerts. The TCP gateway exports no metrics.";

/// Name prefix, heading and introduction. A member's metric goes into the first section that fits.
#[rustfmt::skip]
const SECTIONS: &[(&str, &str, &str)] = &[
    ("quorate_backup_", "Backups",
        "Exported with `--backup-url`. A follower reports zeros, except for its own check."),
    ("quorate_witness_", "Witness",
        "Zero without a [witness](../deploy/witness.md). [Status](../operate/status.md#witness) lists each `reason`."),
    ("quorate_", "Memory, storage and limits",
        "Specific to Quorate. The audit log metric requires `--audit-log`."),
    ("etcd_network_tls_", "TLS",
        "Specific to Quorate. Exported when TLS is in use."),
    ("etcd_", "etcd metrics",
        "The descriptions are etcd's. [Compatibility](../migrate/compat.md#metrics) lists the differences."),
    ("grpc_", "gRPC",
        "`grpc_server_handling_seconds` requires `--metrics=extensive`."),
    ("", "Process",
        "There are no Go runtime metrics (`go_*`)."),
];

#[derive(Default)]
struct Metric {
    kind: String,
    help: String,
    labels: BTreeSet<String>,
}

type Metrics = BTreeMap<String, Metric>;

fn read(path: &str) -> String {
    fs::read_to_string(repository().join(path)).expect(path)
}

/// The metrics that have at least one sample, because only a sample shows the labels.
fn scrape(server: SocketAddr, path: &str) -> Metrics {
    let page = http_get(server, path).expect("metrics").body;
    let mut metrics = Metrics::new();
    for family in page.split("# HELP ").skip(1) {
        let lines: Vec<_> = family.lines().collect();
        let (name, help) = lines[0].split_once(' ').expect("a help text");
        for sample in &lines[2..] {
            let metric = metrics.entry(name.into()).or_default();
            metric.help = help.into();
            metric.kind = lines[1].rsplit(' ').next().expect("a type").into();
            let pairs = sample.split_once('{').unwrap_or_default().1.split("\",");
            let labels = pairs.filter_map(|pair| Some(pair.split_once('=')?.0.to_owned()));
            metric.labels.extend(labels.filter(|label| label != "le"));
        }
    }
    metrics
}

/// Scrapes until every metric that these source files define has a sample.
fn scrape_all(server: SocketAddr, path: &str, sources: &str) -> Metrics {
    let is_name = |text: &&str| {
        let prefix = text.split_once('_').unwrap_or_default().0;
        let is_word = text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let is_known = ["etcd", "quorate", "os", "process", "promhttp"].contains(&prefix);
        is_word && (is_known || text.starts_with("grpc_server_"))
    };
    let names: Vec<_> = sources.split('"').filter(is_name).collect();
    assert!(!names.is_empty(), "the metrics have moved to another file");
    let mut metrics = Metrics::new();
    for name in names {
        until(&format!("this test's requests produce {name}"), || {
            if !metrics.contains_key(name) {
                metrics.extend(scrape(server, path));
            }
            metrics.contains_key(name).then_some(())
        });
    }
    metrics
}

fn grpc_proxy_metrics(program: &Program, member: &Server) -> Metrics {
    let [port] = free_ports();
    let socket = SocketAddr::from(([127, 0, 0, 1], port));
    let launch = Launch::new(program).bare().flags(["grpc-proxy", "start"]);
    let endpoints = format!("--endpoints={}", member.address());
    let listen = format!("--listen-addr={socket}");
    let _proxy = launch.flags([endpoints, listen]).spawn();
    until("the proxy forwards a call", || {
        block_on(async {
            let client = Grpc::connect(socket).await.ok()?;
            client.call::<(), ()>(grpc::STATUS, &()).await.ok()
        })
    });
    let sources = read("crates/features/proxy/src/grpc/monitoring.rs");
    scrape_all(socket, "/proxy/metrics", &sources)
}

fn agent_metrics(program: &Program, member: &Server) -> Metrics {
    let [port] = free_ports();
    let socket = SocketAddr::from(([127, 0, 0, 1], port));
    let dir = tempfile::tempdir().expect("a directory");
    let launch = Launch::new(program).bare();
    let launch = launch.flags(["agent", "--listen-dns=", "--listen-gateway="]);
    let _agent = launch
        .flags([
            format!("--endpoints={}", member.address()),
            format!("--listen-catalog={socket}"),
            format!("--data-dir={}", dir.path().display()),
        ])
        .spawn();
    until("the agent listens", || http_get(socket, "/metrics").ok());
    let sources = read("crates/features/services/src/catalog/metrics.rs");
    scrape_all(socket, "/metrics", &sources)
}

/// Sends the requests that the metrics with labels need. Leaves the member with an alarm.
fn member_metrics(member: &Server) -> Metrics {
    let send = |method, path, body: &str| http(member.socket(), method, path, body).expect(path);
    send("GET", "/readyz", "");
    for method in ["GET", "DELETE", "PUT"] {
        send(method, "/v2/keys/a", "");
    }
    let learner = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", learner.local_addr().expect("an address"));
    let request = json!({ "peerURLs": [url], "isLearner": true });
    let added = send("POST", "/v3/cluster/member/add", &request.to_string());
    let added: Value = serde_json::from_str(&added.body).expect("JSON");
    let request = json!({ "ID": added["member"]["ID"] });
    send("POST", "/v3/cluster/member/promote", &request.to_string());
    let id = &added["header"]["member_id"];
    let request = json!({ "action": "ACTIVATE", "alarm": "NOSPACE", "memberID": id });
    send("POST", "/v3/maintenance/alarm", &request.to_string());

    let mut sources = read("crates/server/api/src/http/metrics.rs");
    for file in
        fs::read_dir(repository().join("crates/server/api/src/http/metrics")).expect("tables")
    {
        sources += &fs::read_to_string(file.expect("a file").path()).expect("a table");
    }
    scrape_all(member.socket(), "/metrics", &sources)
}

fn section(heading: &str, introduction: &str, metrics: Metrics) -> String {
    let mut text = format!("\n## {heading}\n\n{introduction}\n\n");
    text += "| Metric | Type | Labels | Description |\n|---|---|---|---|\n";
    for (name, Metric { kind, help, labels }) in metrics {
        let labels: Vec<_> = labels.iter().map(|label| format!("`{label}`")).collect();
        text += &format!("| `{name}` | {kind} | {} | {help} |\n", labels.join(", "));
    }
    text
}

#[test]
fn the_metrics_reference_is_current() {
    let program = need!("reference", programs::quorate());
    let backups = tempfile::tempdir().expect("a directory");
    let [tls_port] = free_ports();
    let mut member = Launch::new(&program)
        .flags(["--metrics=extensive", "--audit-log=stderr"])
        .flags(["--auto-tls", "--nospace-alarm=manual"])
        .flags([
            format!("--listen-metrics-urls=https://127.0.0.1:{tls_port}"),
            format!("--backup-url=file://{}", backups.path().display()),
        ])
        .start();
    let v2_proxy = proxy_of(&program, &member, &[]);
    http_get(v2_proxy.socket(), "/v2/keys/").expect("a forwarded response");
    let of_grpc_proxy = grpc_proxy_metrics(&program, &member);
    let of_agent = agent_metrics(&program, &member);
    let mut of_member = member_metrics(&member);
    member.kill();
    http_get(v2_proxy.socket(), "/v2/keys/a").expect("a response to the dropped request");
    let sources = read("crates/features/proxy/src/v2/metrics.rs");
    let of_v2_proxy = scrape_all(v2_proxy.socket(), "/metrics", &sources);

    let mut page = format!("# Metrics\n\n<!-- Generated by {UPDATE} -->\n\n{INTRODUCTION}\n");
    for (prefix, heading, introduction) in SECTIONS {
        let fitting;
        (fitting, of_member) = (of_member.into_iter()).partition(|row| row.0.starts_with(prefix));
        page += &section(heading, introduction, fitting);
    }
    let introduction =
        "Served at `/metrics` on the `--listen-catalog` address of an agent or a member.";
    page += &section("Service discovery", introduction, of_agent);
    let introduction = "Served at `/proxy/metrics`. The proxy's `/metrics` relays a member's.";
    page += &section("gRPC proxy", introduction, of_grpc_proxy);
    page += &section("v2 proxy", "Served at the proxy's `/metrics`.", of_v2_proxy);

    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(repository().join("docs/reference/metrics.md"), &page).expect("a writable page");
    }
    let is_current = read("docs/reference/metrics.md") == page;
    assert!(
        is_current,
        "docs/reference/metrics.md is out of date: run {UPDATE}"
    );
}

#[test]
fn the_http_reference_has_every_route() {
    let source = read("crates/network/transport/src/json.rs");
    let row = |line: &str| {
        let (path, _) = line
            .trim()
            .strip_prefix("(\"")?
            .split_once("\", Method::")?;
        Some(format!("/v3/{path}"))
    };
    let mut paths: Vec<_> = source.lines().filter_map(row).collect();
    assert!(paths.len() >= 50, "the gateway's table has moved");
    let routes = proto::routes::ALL.iter();
    paths.extend(routes.map(|route| route.path().text().to_owned()));

    let page = read("docs/reference/http-api.md");
    let documented: BTreeSet<_> = page.split(['`', ' ', '?']).collect();
    paths.retain(|path| !documented.contains(path.as_str()));
    assert!(
        paths.is_empty(),
        "not in docs/reference/http-api.md: {paths:?}"
    );
}
