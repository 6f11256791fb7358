//! Corrupt members, too many services for the memory, and panics.

use std::fs;
use std::os::unix::process::ExitStatusExt as _;

use conformance::cluster::admin;
use conformance::grpc;
use conformance::server::{HttpReply, metric};
use pb::alarm_request::AlarmAction;
use proto::etcdserverpb as pb;

use super::*;

fn is_servfail(client: &Program, port: u16, name: &str) -> bool {
    output(client, &format!("@127.0.0.1 -p {port} {name}")).contains("status: SERVFAIL")
}

fn status(catalog: u16, path: &str) -> u16 {
    http_get(local(catalog), path).map_or(0, |reply| reply.status)
}

fn console(server: SocketAddr, call: &str) -> Result<HttpReply, String> {
    let path = format!("/console/api/{call}");
    http_with(server, "GET", &path, "X-Quorate-Console: 1\r\n", "")
}

#[test]
fn a_member_that_differs_serves_neither_dns_nor_the_catalog() {
    let (quorate, client) = (
        need!("services", programs::quorate()),
        need!("services", tool("dig")),
    );
    let values = ["10.0.0.1:80", "10.0.0.9:80"];
    let mut cluster = crate::backups::diverged(&quorate, "services/web/1", values);
    let founders = format!("--initial-cluster={}", cluster.initial_cluster());
    let ports: [[u16; 2]; 3] = [free_ports(), free_ports(), free_ports()];
    for (member, [dns, catalog]) in ports.into_iter().enumerate() {
        let flags = format!(
            "{founders} --listen-dns {} --listen-catalog {} --enable-consul-catalog",
            local(dns),
            local(catalog)
        );
        cluster.start_with(member, &flags.split(' ').collect::<Vec<_>>());
    }
    cluster.wait_log(2, "it no longer serves clients");
    let [dns, catalog] = ports[2];
    until("it fails", || {
        is_servfail(&client, dns, "web.service.quorate")
    });
    for path in ["/services", "/prometheus", "/v1/health/service/web?index=1"] {
        let reply = http_get(local(catalog), path).expect("a response");
        assert!(
            reply.status == 503 && reply.body.contains("corrupt"),
            "{reply:?}"
        );
    }
    until("the others serve", || {
        dig(&client, ports[0][0], "web.service.quorate") == "10.0.0.1"
    });
}

pub(super) fn member_id(member: SocketAddr) -> u64 {
    let header = admin::status(member).expect("a status").header;
    header.expect("a header").member_id
}

pub(super) fn raise_corrupt(at: SocketAddr, member_id: u64) {
    let request = pb::AlarmRequest {
        action: AlarmAction::Activate as i32,
        member_id,
        alarm: pb::AlarmType::Corrupt as i32,
    };
    admin::call::<_, pb::AlarmResponse>(at, grpc::ALARM, &request).expect("an alarm");
}

/// Two servers stand for two members with different data.
#[test]
fn an_agent_drops_what_it_has_read_from_a_corrupt_member() {
    let (quorate, client) = (
        need!("services", programs::quorate()),
        need!("services", tool("dig")),
    );
    let [wrong, mut right] = ["10.0.0.9:80", "10.0.0.1:80"].map(|address| {
        let server = Server::start(&quorate);
        ctl(
            &quorate,
            &server.address(),
            &format!("put services/web/1 {address}"),
        );
        server
    });
    right.kill();
    let (folder, [dns]) = (tempfile::tempdir().expect("a folder"), free_ports());
    let line = format!(
        "agent --endpoints {},{} --data-dir {} --listen-catalog= --listen-gateway= --listen-dns {}",
        wrong.address(),
        right.address(),
        folder.path().display(),
        local(dns)
    );
    let _agent = Process::start(&quorate, &line);
    let files = || fs::read_dir(folder.path()).expect("a folder").flatten();
    let has_copy = || {
        files()
            .any(|file| fs::read_to_string(file.path()).is_ok_and(|text| text.contains("10.0.0.9")))
    };
    until("it has a copy", || {
        dig(&client, dns, "web.service.quorate") == "10.0.0.9" && has_copy()
    });
    raise_corrupt(wrong.socket(), member_id(wrong.socket()));
    until("the copy is gone", || {
        is_servfail(&client, dns, "web.service.quorate") && !has_copy()
    });
    right.start_again().expect("it starts");
    until("it has failed over", || {
        dig(&client, dns, "web.service.quorate") == "10.0.0.1"
    });
}

fn put_all(server: &Server, pairs: impl Iterator<Item = (String, String)>) {
    let put = |(key, value): (String, String)| pb::RequestOp {
        request: Some(pb::request_op::Request::RequestPut(pb::PutRequest {
            key: key.into(),
            value: value.into(),
            ..Default::default()
        })),
    };
    for some in pairs.map(put).collect::<Vec<_>>().chunks(100) {
        let request = pb::TxnRequest {
            success: some.to_vec(),
            ..Default::default()
        };
        let commit = || admin::call::<_, pb::TxnResponse>(server.socket(), grpc::TXN, &request);
        admin::persist(Duration::from_secs(90), commit).expect("a transaction");
    }
}

#[test]
fn only_the_service_that_exceeds_the_memory_fails_and_is_reported() {
    const LIMIT_KIB: u64 = 128 << 10;
    let (quorate, client) = (
        need!("services", programs::quorate()),
        need!("services", tool("dig")),
    );
    let (server, dns, catalog) = member(&quorate, &format!("--memory-limit={}", LIMIT_KIB << 10));
    let large = format!(
        r#"{{"Addr":"10.0.0.1:80","Metadata":{{"a":"{}"}}}}"#,
        "x".repeat(12_000)
    );
    // Parsed, this is thirty times as large.
    let tagged = format!(
        r#"{{"Addr":"10.0.0.1:80","Tags":"{}"}}"#,
        "a,".repeat(4_000)
    );
    put_all(
        &server,
        (0..3_000).map(|n| (format!("services/web/{n}"), large.clone())),
    );
    put_all(
        &server,
        (0..400).map(|n| (format!("tagged/web/{n}"), tagged.clone())),
    );
    put_all(
        &server,
        (0..20_000).map(|n| (format!("plain/{n}"), String::new())),
    );
    ctl(
        &quorate,
        &server.address(),
        "put services/zone/1 10.0.0.2:80",
    );
    let socket = server.socket();
    std::thread::scope(|scope| {
        for prefix in ["services/", "services/", "tagged/", "plain/"] {
            scope.spawn(move || {
                until("a listing that says what it lacks", || {
                    let reply = console(socket, &format!("services?prefix={prefix}"));
                    reply.is_ok_and(|reply| reply.body.contains("more keys are not listed"))
                });
            });
        }
    });
    until("the small service is served", || {
        dig(&client, dns, "zone.service.quorate") == "10.0.0.2"
    });
    assert!(is_servfail(&client, dns, "web.service.quorate"));
    assert!(!is_servfail(&client, dns, "none.service.quorate"));
    for path in [
        "/services/web",
        "/prometheus?service=web",
        "/v1/health/service/web",
    ] {
        assert_eq!(status(catalog, path), 503, "{path}");
    }
    for (path, part) in [
        ("/services", "incomplete"),
        ("/services/zone", "10.0.0.2"),
        ("/prometheus", "10.0.0.2"),
        ("/v1/catalog/services", "web"),
        ("/health", "those of web exceed"),
    ] {
        let reply = http_get(local(catalog), path).expect("a response");
        assert!(
            reply.status == 200 && reply.body.contains(part),
            "{reply:?}"
        );
    }
    let peak = server.peak_kib() - server.memory_kib("RssFile:").expect("it runs");
    assert!(peak < LIMIT_KIB, "{} MiB", peak >> 10);

    ctl(&quorate, &server.address(), "del --prefix services/web/");
    put(&server, "services/web/1", "10.0.0.3:80");
    until("it is served again", || {
        dig(&client, dns, "web.service.quorate") == "10.0.0.3"
    });
    let health = http_get(local(catalog), "/health").expect("a response");
    assert!(health.body.contains(r#""problems":[]"#), "{health:?}");
}

fn with_failpoints(quorate: &Program, flags: &str) -> (Server, tempfile::TempDir) {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().to_str().expect("a path");
    let launch = Launch::new(quorate).environment("QUORATE_TEST_FAILPOINTS", path);
    (launch.flags(flags.split_whitespace()).start(), folder)
}

#[test]
fn dns_the_catalog_the_console_and_tracing_recover_from_a_panic() {
    let (quorate, client) = (
        need!("services", programs::quorate()),
        need!("services", tool("dig")),
    );
    let ([dns, catalog], collector) = (free_ports(), TcpListener::bind(local(0)).expect("a port"));
    let flags = format!(
        "--listen-dns {} --listen-catalog {} --enable-distributed-tracing --distributed-tracing-address={} \
         --distributed-tracing-sampling-rate=1000000",
        local(dns),
        local(catalog),
        collector.local_addr().expect("an address")
    );
    let (server, folder) = with_failpoints(&quorate, &flags);
    let (at, socket) = (server.address(), server.socket());
    let found = || dig(&client, dns, "web.service.quorate");
    ctl(&quorate, &at, "put services/web/1 10.0.0.1:80");
    until("it is found", || found() == "10.0.0.1");

    let features = ["services", "console", "tracing"];
    let failpoints = features.map(|feature| folder.path().join(format!("{feature}-failpoint")));
    failpoints
        .iter()
        .for_each(|file| fs::write(file, "").expect("a file"));
    ctl(&quorate, &at, "put services/web/2 10.0.0.2:80");
    assert_eq!(console(socket, "session").expect("a response").status, 500);
    assert_eq!(status(catalog, "/services"), 500);
    for feature in features {
        let name = format!("quorate_feature_panics_total{{feature=\"{feature}\"}}");
        assert!(metric(socket, &name) > 0, "{feature}");
    }
    failpoints
        .iter()
        .for_each(|file| fs::remove_file(file).expect("it is there"));

    until("DNS has the change", || found() == "10.0.0.1,10.0.0.2");
    assert_eq!(status(catalog, "/services"), 200);
    assert_eq!(console(socket, "session").expect("a response").status, 200);
}

#[test]
fn a_panic_of_the_core_aborts_the_member_also_in_a_call_of_the_console() {
    let quorate = need!("services", programs::quorate());
    for failpoint in ["log", "core"] {
        let (mut server, folder) = with_failpoints(&quorate, "");
        fs::write(folder.path().join(format!("{failpoint}-failpoint")), "").expect("a file");
        match failpoint {
            "log" => assert!(admin::put(server.socket(), "a", Vec::new()).is_err()),
            _ => assert!(console(server.socket(), "services").is_err()),
        }
        let status = server.wait_end().expect("it ends");
        assert_eq!(status.signal(), Some(Signal::ABORT.as_raw()), "{status}");
        assert!(server.log().contains("QUORATE_TEST_FAILPOINTS is set"));
        assert!(
            server
                .log()
                .contains(&format!("the failpoint {failpoint} is set"))
        );
    }
}
