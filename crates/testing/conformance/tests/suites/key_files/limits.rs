//! The quota, and the limits on the size of requests and pages.

use std::net::TcpStream;

use conformance::cluster::admin;
use conformance::server::{Launch, Server, free_ports, metric_as};
use conformance::{need, process, programs, wait};

use super::{Fixture, Keys, SUITE};

const SENT_BYTES: &str = "etcd_network_client_grpc_sent_bytes_total";

fn servers(flags: &[&str]) -> [Fixture; 2] {
    let etcd = need!(SUITE, programs::etcd_reference());
    [Fixture::quorate(flags), Fixture::start(&etcd, flags)]
}

/// Writes the files `0`, `1` and so on.
fn write_values(fixture: &Fixture, dir: &str, count: usize, bytes: usize) {
    (0..count).for_each(|n| fixture.write(&format!("{dir}/{n}"), vec![b'v'; bytes]));
}

/// Starts a proxy with the flags for its port. Returns it with the flag that selects it.
fn proxy(program: &programs::Program, flags: impl Fn(u16) -> Vec<String>) -> (Server, String) {
    let [port] = free_ports();
    let server = Launch::new(program).bare().flags(flags(port)).spawn();
    let address = format!("127.0.0.1:{port}");
    wait::until(process::LIMIT, "the proxy's port", || {
        TcpStream::connect(&address).is_ok()
    });
    (server, format!("--endpoints={address}"))
}

/// The eight files of `in` must arrive in several transactions, and one of 1.2 MB in none.
fn assert_adapts(fixture: &Fixture, prefix: &str, flag: &str) {
    let before = fixture.revision();
    let large = format!("import {prefix} large -y {flag}");
    fixture.expect(&large, 1, &format!("{prefix}z because it is too large"));
    assert_eq!(fixture.revision(), before, "{flag}");

    let import = format!("import {prefix} in -y {flag}");
    fixture.expect(&import, 0, "do not fit in one transaction");
    fixture.expect(&format!("diff {prefix} in"), 0, "");
}

fn write_files(fixture: &Fixture) {
    write_values(fixture, "in", 8, 150_000);
    fixture.write("large/a", "1");
    fixture.write("large/z", vec![b'v'; 1_200_000]);
}

#[test]
fn a_plan_that_exceeds_the_quota_raises_no_alarm() {
    for fixture in servers(&["--quota-backend-bytes=1000000"]) {
        write_values(&fixture, "atomic", 2, 700_000);
        write_values(&fixture, "batches", 2, 1_200_000);
        for dir in ["atomic", "batches"] {
            fixture.expect(&format!("import /a/ {dir}"), 1, "Change 2 keys? [y/N]");
        }
        assert_eq!(fixture.ctl("alarm list"), "");
        fixture.ctl("put /a/b 1");
        assert_eq!(fixture.revision(), 2);
    }
}

#[test]
fn an_import_adapts_to_the_limits_of_the_server() {
    for fixture in servers(&["--max-request-bytes=200000"]) {
        write_files(&fixture);
        assert_adapts(&fixture, "/a/", "--max-request-bytes=0");
    }
    for fixture in servers(&["--max-txn-ops=1"]) {
        write_values(&fixture, "in", 3, 1_000);
        fixture.expect("import /a/ in -y", 0, "do not fit in one transaction");
        assert_eq!(fixture.revision(), 4);
    }
}

#[test]
fn an_import_adapts_to_the_limits_of_its_client_and_of_proxies() {
    let nginx = need!(SUITE, programs::peer("nginx", "bin/nginx"));
    for fixture in Fixture::both() {
        write_files(&fixture);
        assert_adapts(&fixture, "/client/", "--max-request-bytes=200000");

        let upstream = fixture.server.address();
        let (_proxy, endpoint) = proxy(&fixture.quorate, |port| {
            let line = format!(
                "grpc-proxy start --endpoints={upstream} --listen-addr=127.0.0.1:{port} \
                 --max-send-bytes=200000"
            );
            process::words(&line).map(str::to_owned).collect()
        });
        assert_adapts(&fixture, "/proxy/", &endpoint);

        let (_nginx, endpoint) = proxy(&nginx, |port| {
            let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
                .map(|name| format!("{name}_temp_path tmp;"))
                .concat();
            let config = format!(
                "daemon off; master_process off; pid pid; error_log stderr; events {{}}
                 http {{ access_log off; {paths} client_max_body_size 200000;
                   server {{ listen 127.0.0.1:{port} http2;
                     location / {{ grpc_pass {upstream}; }} }} }}"
            );
            fixture.write("nginx.conf", config);
            let dir = fixture.dir.path().display().to_string();
            let flags = ["-e", "stderr", "-p", &dir, "-c", "nginx.conf"];
            flags.map(str::to_owned).into()
        });
        assert_adapts(&fixture, "/nginx/", &endpoint);
    }
}

/// The client drops a page above its limit and asks again, so etcd then sends those values twice.
#[test]
fn etcd_builds_no_large_page_for_large_values_among_small_ones() {
    let fixture = Fixture::start(&need!(SUITE, programs::etcd_reference()), &[]);
    let small = Keys::from_iter((0..3_000).map(|n| (format!("{n:04}").into(), "v".into())));
    fixture.put("/a/", &small);
    let names = (0..64).map(|n| format!("/a/{}/{n}", if n < 48 { "0500" } else { "last" }));
    for name in names {
        admin::put(fixture.server.socket(), &name, vec![b'v'; 450_000]).unwrap();
    }
    wait::until(process::LIMIT, "the commit of the database", || {
        admin::status(fixture.server.socket()).is_ok_and(|it| it.db_size_in_use > 64 * 450_000)
    });

    let sent = || metric_as::<f64>(fixture.server.socket(), SENT_BYTES);
    let before = sent();
    fixture.expect("export /a/ out --max-recv-bytes=8000000", 0, "3064 keys");
    let bytes = sent() - before;
    assert!(bytes < 30e6, "{bytes} bytes");
}
