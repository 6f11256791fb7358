//! DNS through dnsmasq, unbound and CoreDNS, configured with the examples in the manual.
//!
//! Every name that is not ours goes to a dnsmasq on the loopback interface, which has `corp.lan`.

use super::*;

#[rustfmt::skip]
const KEYS: &[(&str, &str)] = &[
    ("services/web/1", r#"{"Addr":"10.0.0.1:80","Tags":["v1.2"]}"#),
    ("services/web/2", "[fd00::2]:81"),
    ("services/web/3", r#"{"Failing":{"Addr":"10.0.0.3:80"}}"#),
    ("services/my.shop.cart/1", "10.0.0.4:80"),
    ("services/pg/1", "db1.corp.lan:5432"),
    ("services/pg/2", "db2.corp.lan:5432"),
    ("/skydns/org/example/app/x1", r#"{"host":"10.1.0.1","text":"owner=x","targetstrip":1}"#),
    ("/skydns/org/example/in/1f", r#"{"host":"app.example.org","text":"owner=x","targetstrip":1}"#),
    ("/skydns/org/example/out/1f", r#"{"host":"db3.corp.lan","text":"owner=x","targetstrip":1}"#),
    ("/skydns/org/example/srv/1", r#"{"host":"app.example.org","port":80}"#),
];

const PG: &str = "NOERROR,1 1 5432 db1.corp.lan.,1 1 5432 db2.corp.lan.";

/// Questions and responses. Those that could poison a cache come before those that they would break.
type Table = &'static [(&'static str, &'static str)];

#[rustfmt::skip]
const ALWAYS: Table = &[
    ("2.web.service.quorate A", "NOERROR"),
    ("v1.2.web.service.quorate A", "NOERROR,10.0.0.1"),
    ("v1.2.web.service.quorate SRV", "NOERROR,1 1 80 0a000001.addr.quorate."),
    ("v1.2.web.service.quorate TXT", r#"NOERROR,"id=1" "address=10.0.0.1:80" "tag=v1.2""#),
    ("0a000001.addr.quorate A", "NOERROR,10.0.0.1"),
    ("quorate NS", "NOERROR,ns.quorate."),
    ("ns.quorate A", "NOERROR,127.0.0.1"),
    ("web.service.quorate CNAME", "NOERROR"),
    ("WeB.service.quorate A +dnssec +cd", "NOERROR,10.0.0.1"),
    ("web.service.dc1.quorate AAAA +tcp", "NOERROR,fd00::2"),
    ("none.service.quorate A", "NXDOMAIN"),
    ("my.shop.cart.service.quorate A", "NOERROR,10.0.0.4"),
    ("_my.shop.cart._tcp.service.quorate SRV", "NOERROR,1 1 80 0a000004.addr.quorate."),
    ("1.0.0.10.in-addr.arpa PTR", "NOERROR,web.service.quorate."),
    ("_pg._tcp.service.quorate AAAA", "NOERROR"),
    ("_pg._tcp.service.quorate SRV", PG),
    ("example.org NS", "NOERROR,ns.dns.example.org."),
    ("app.example.org CNAME", "NOERROR"),
    ("app.example.org PTR", "NOERROR"),
    ("in.example.org AAAA", "NOERROR,app.example.org."),
    ("in.example.org A", "NOERROR,10.1.0.1,app.example.org."),
    ("app.example.org A", "NOERROR,10.1.0.1"),
    ("srv.example.org A", "NOERROR,10.1.0.1"),
    ("srv.example.org SRV", "NOERROR,10 100 80 app.example.org."),
    ("out.example.org CNAME", "NOERROR,db3.corp.lan."),
    ("db1.corp.lan A", "NOERROR,10.2.0.1"),
    ("db3.corp.lan A", "NOERROR,10.2.0.3"),
];

#[rustfmt::skip]
const WITH_RECURSOR: Table = &[
    ("pg.service.quorate A", "NOERROR,10.2.0.1,10.2.0.2"),
    ("pg.service.quorate AAAA +tcp", "NOERROR"),
    ("pg.service.quorate SRV", PG),
    ("out.example.org A", "NOERROR,10.2.0.3,db3.corp.lan."),
];

/// Without a recursor, dnsmasq and CoreDNS pass the CNAME on, and unbound follows it.
const NOT_FOLLOWED: Table = &[
    ("pg.service.quorate A", "NOERROR,db1.corp.lan."),
    ("out.example.org A", "NOERROR,db3.corp.lan."),
];
const FOLLOWED: Table = &[
    ("pg.service.quorate A", "NOERROR,10.2.0.1,db1.corp.lan."),
    ("out.example.org A", "NOERROR,10.2.0.3,db3.corp.lan."),
];

const DNSMASQ: &str = "--keep-in-foreground --pid-file= --log-facility=- \
    --no-resolv --no-hosts --bind-interfaces --listen-address=127.0.0.1";

/// The status, and the sorted data of the answer section.
fn ask(client: &Program, port: u16, question: &str) -> String {
    let text = output(
        client,
        &format!("@127.0.0.1 -p {port} +noall +comments +answer {question}"),
    );
    let records = text
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with(';'));
    let mut parts: Vec<_> = records
        .map(|line| {
            line.split_whitespace()
                .skip(4)
                .collect::<Vec<_>>()
                .join(" ")
        })
        .collect();
    parts.sort();
    let status = text
        .rsplit("status: ")
        .next()
        .and_then(|rest| rest.split(',').next());
    parts.insert(0, status.unwrap_or_default().to_owned());
    parts.join(",")
}

/// The manual's code block that begins with `# FILE`.
fn example(file: &str) -> String {
    let manual = std::fs::read_to_string(programs::repository().join("docs/develop/services.md"));
    let manual = manual.expect("the manual");
    let (_, rest) = manual.split_once(&format!("```\n# {file}\n")).expect(file);
    rest.split_once("```").expect("its end").0.to_owned()
}

/// In `config`, 8600 stands for our port, `PORT` for the forwarder's and `UPSTREAM` for that of
/// `corp.lan`. The path of the file is appended to `args`.
fn run_through(forwarder: &Program, args: &str, config: &str, without_recursor: Table) {
    let quorate = need!("services", programs::quorate());
    let client = need!("services", tool("dig"));
    let dnsmasq = need!("services", programs::peer("dnsmasq", "bin/dnsmasq"));
    let [upstream] = free_ports();
    let hosts = [1, 2, 3]
        .map(|n| format!("--host-record=db{n}.corp.lan,10.2.0.{n},300"))
        .join(" ");
    let line = format!("{DNSMASQ} --conf-file=/dev/null --port={upstream} --local=/#/ {hosts}");
    let _upstream = Process::start(&dnsmasq, &line);
    until("corp.lan is served", || {
        dig(&client, upstream, "db1.corp.lan") == "10.2.0.1"
    });
    for (has_recursor, table) in [(true, WITH_RECURSOR), (false, without_recursor)] {
        let [port] = free_ports();
        let recursor = if has_recursor {
            local(port).to_string()
        } else {
            String::new()
        };
        let flags = format!("--dns-ttl 1s --dns-skydns-zone example.org --dns-recursor={recursor}");
        let (server, dns, _) = member(&quorate, &flags);
        KEYS.iter()
            .for_each(|(key, value)| put(&server, key, value));
        (1..=100).for_each(|n| {
            put(
                &server,
                &format!("services/big/{n}"),
                &format!("10.3.0.{n}:80"),
            )
        });
        let has_all = |port| dig(&client, port, "big.service.quorate").split(',').count() == 100;
        until("the member has all keys", || has_all(dns));
        let file = tempfile::NamedTempFile::new().expect("a file");
        let config = config
            .replace("8600", &dns.to_string())
            .replace("PORT", &port.to_string())
            .replace("UPSTREAM", &upstream.to_string());
        std::fs::write(file.path(), config).expect("written");
        let _forwarder = Process::start(forwarder, &format!("{args} {}", file.path().display()));
        until("a large answer is forwarded", || has_all(port));
        for (question, expected) in table.iter().chain(ALWAYS) {
            let mut response = String::new();
            // On a loaded machine, a forwarder or our lookup may time out.
            until(question, || {
                response = ask(&client, port, question);
                response != "SERVFAIL"
            });
            assert_eq!(response, *expected, "{question} with {flags}");
        }
        if has_recursor {
            put(&server, "services/none/1", "10.0.0.5:80");
            ctl(&quorate, &server.address(), "del services/web/1");
            until("changes pass the cache", || {
                dig(&client, port, "none.service.quorate web.service.quorate") == "10.0.0.5"
            });
        }
    }
}

#[test]
fn by_default_a_member_resolves_stored_host_names_and_no_others() {
    let quorate = need!("services", programs::quorate());
    let client = need!("services", tool("dig"));
    let hosts = [1, 2].map(|n| format!("--host-record=db{n}.corp.test,10.2.0.{n}"));
    let system = need!("services", conformance::dns::Dns::start(&hosts));
    let (server, dns, _) = member(&system.asked_by(&quorate), "");
    put(&server, "services/pg/1", "db1.corp.test:5432");
    put(&server, "services/pg/2", "db2.corp.test:5432");

    until("both hosts are resolved", || {
        ask(&client, dns, "pg.service.quorate A") == "NOERROR,10.2.0.1,10.2.0.2"
    });
    assert_eq!(ask(&client, dns, "db1.corp.test A"), "REFUSED");
}

#[test]
fn names_resolve_through_dnsmasq() {
    let dnsmasq = need!("services", programs::peer("dnsmasq", "bin/dnsmasq"));
    let config = example("/etc/dnsmasq.d/quorate.conf")
        + "port=PORT\nserver=127.0.0.1#UPSTREAM\nstop-dns-rebind\nrebind-domain-ok=/corp.lan/\n";
    run_through(&dnsmasq, &format!("{DNSMASQ} -C"), &config, NOT_FOLLOWED);
}

#[test]
#[ignore = "CI runs it with dnsmasq"]
fn names_resolve_through_unbound() {
    let unbound = need!("services", programs::peer("unbound", "bin/unbound"));
    let stubs = example("/etc/unbound/unbound.conf.d/quorate.conf")
        + r#"
server:
    interface: 127.0.0.1@PORT
    outgoing-interface: 127.0.0.1
    outgoing-port-avoid: 0-32767
    do-ip6: no
    username: ""
    chroot: ""
    directory: ""
    pidfile: ""
    use-syslog: no
    qname-minimisation-strict: yes
    # DNSSEC validation and rebinding protection, which the example must get past.
    trust-anchor: ". DS 1 8 2 0000000000000000000000000000000000000000000000000000000000000000"
    private-address: 10.0.0.0/8
    domain-insecure: "corp.lan"
    private-domain: "corp.lan"
forward-zone:
    name: "."
    forward-addr: 127.0.0.1@UPSTREAM
"#;
    for config in [stubs.replace("stub-", "forward-"), stubs] {
        run_through(&unbound, "-d -c", &config, FOLLOWED);
    }
}

#[test]
#[ignore = "CI runs it with dnsmasq"]
fn names_resolve_through_coredns() {
    let coredns = need!("services", programs::peer("consumers", "coredns"));
    let config = example("Corefile") + ".:53 {\nforward . 127.0.0.1:UPSTREAM\ncache\n}\n";
    let config = config
        .replace(":53 {", ":53 {\nbind 127.0.0.1")
        .replace(":53", ":PORT");
    run_through(&coredns, "-conf", &config, NOT_FOLLOWED);
}
