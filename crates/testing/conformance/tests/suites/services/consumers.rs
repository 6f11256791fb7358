//! Programs that find services: resolvers, HAProxy, Traefik and Prometheus; and CoreDNS to compare with.

use std::collections::BTreeSet;

use conformance::suite::Rng;
use serde_json::json;

use super::*;

#[test]
fn kdig_and_the_resolvers_of_go_and_glibc_get_all_of_a_large_answer() {
    let (quorate, kdig) = (
        need!("services", programs::quorate()),
        need!("services", tool("kdig")),
    );
    let go = need!("services", programs::peer("go-client", "client"));
    let may_mount = Command::new("unshare")
        .args(["--mount", "true"])
        .status()
        .is_ok_and(|status| status.success());
    need!(
        "services",
        may_mount
            .then_some(())
            .ok_or("a namespace needs root".to_owned())
    );
    // glibc asks only port 53.
    let [.., high, low] = std::process::id().to_be_bytes();
    let own = format!("127.99.{high}.{}", low.max(1));
    let (server, dns, _) = member(&quorate, "");
    let folder = tempfile::tempdir().expect("a folder");
    let ports = format!("--listen-catalog= --listen-gateway= --listen-dns {own}:53");
    let path = folder.path().display();
    let _agent = Process::start(
        &quorate,
        &format!(
            "agent --endpoints {} --data-dir {path} {ports}",
            server.address()
        ),
    );
    (1..=100).for_each(|number| {
        put(
            &server,
            &format!("services/web/{number}"),
            &format!("10.0.0.{number}:80"),
        )
    });
    until("kdig has all", || {
        dig(&kdig, dns, "web.service.quorate A").split(',').count() == 100
    });
    assert_eq!(output(&go, &format!("lookup {}", local(dns))), "100 100\n");
    std::fs::write(
        folder.path().join("resolv.conf"),
        format!("nameserver {own}\n"),
    )
    .expect("written");
    let script = format!(
        "mount --bind {path}/resolv.conf /etc/resolv.conf && getent -s dns hosts web.service.quorate."
    );
    until("glibc has all", || {
        let found = Command::new("unshare")
            .args(["--mount", "sh", "-c", &script])
            .output()
            .expect("it runs");
        String::from_utf8_lossy(&found.stdout).lines().count() == 100
    });
}

#[test]
fn the_grpc_resolver_of_etcd_reaches_the_instance_that_passes() {
    let (quorate, go) = (
        need!("services", programs::quorate()),
        need!("services", programs::peer("go-client", "client")),
    );
    let (server, other) = (Server::start(&quorate), Server::start(&quorate));
    let (at, failing) = (server.address(), other.address());
    let register = |rest: String| {
        Process::start(
            &quorate,
            &format!("service register rpc --endpoints {at} {rest}"),
        )
    };
    let _both = [
        register(format!("{failing} --id a --check /missing")),
        register(format!("{at} --id b --check grpc")),
    ];
    until("both are checked", || {
        let list = output(&quorate, &format!("service list --endpoints {at}"));
        list.contains("passing") && list.contains("status 404")
    });
    // The client logs the end of its watch.
    assert_eq!(
        output(&go, &format!("resolve {at}")).lines().next(),
        Some(&*at)
    );
}

/// A connected Go client follows instances with metadata as they come, fail and go.
fn go_client_survives_metadata(peer: &str) {
    let quorate = need!("services", programs::quorate());
    let go = need!("services", programs::peer(peer, "client"));
    let (server, other) = (Server::start(&quorate), Server::start(&quorate));
    let (first, second) = (server.address(), other.address());
    let register = |rest: &str| {
        let line = format!("service register rpc --endpoints {first} --meta zone=a {rest}");
        Process::start(&quorate, &line)
    };
    let mut registered = register(&first);
    let client = Process::start(&go, &format!("balance {first}"));
    let reaches = |policy: &str, address: &str| {
        until(&format!("{policy} reaches {address}"), || {
            assert!(!client.log().contains("panic"));
            client.log().contains(&format!("{policy} {address}\n"))
        });
    };
    reaches("pick_first", &first);
    let _failing = register(&format!("{first} --id failing --check /missing"));
    let _second = register(&second);
    reaches("round_robin", &second);
    registered.stop();
    reaches("pick_first", &second);
}

#[test]
fn metadata_does_not_crash_the_go_client() {
    go_client_survives_metadata("go-client");
}

#[test]
#[ignore = "needs the peers go-client-3.5 and go-client-3.6, which take minutes to build"]
fn metadata_does_not_crash_later_go_clients() {
    go_client_survives_metadata("go-client-3.5");
    go_client_survives_metadata("go-client-3.6");
}

#[test]
fn haproxy_traefik_and_prometheus_follow_instances_that_come_fail_and_go() {
    let (quorate, haproxy) = (
        need!("services", programs::quorate()),
        need!("services", tool("haproxy")),
    );
    let traefik = need!("services", programs::peer("consumers", "traefik"));
    let prometheus = need!("services", programs::peer("consumers", "prometheus"));
    let (server, dns, catalog) = member(&quorate, "");
    let (folder, [stats, api, web, one, two]) =
        (tempfile::tempdir().expect("a folder"), free_ports());
    let path = folder.path().display();
    let settings = format!(
        "defaults\n mode http\n timeout connect 9s\n timeout client 9s\n timeout server 9s\n\
         resolvers q\n nameserver q 127.0.0.1:{dns}\n timeout resolve 200ms\n hold obsolete 200ms\n hold nx 200ms\n\
         backend web\n server-template web 3 _web._tcp.service.quorate resolvers q init-addr none resolve-opts allow-dup-ip\n\
         frontend stats\n bind 127.0.0.1:{stats}\n stats uri /\n stats show-legends\n"
    );
    std::fs::write(folder.path().join("haproxy.cfg"), settings).expect("written");
    let jobs = json!({ "scrape_configs": [
        { "job_name": "http", "http_sd_configs": [{ "url": format!("http://127.0.0.1:{catalog}/prometheus"), "refresh_interval": "1s" }] },
        { "job_name": "consul", "consul_sd_configs": [{ "server": local(catalog).to_string(), "services": ["Web"], "tags": ["m"], "refresh_interval": "1s" }],
          "relabel_configs": [{ "source_labels": ["__meta_consul_health"], "regex": "passing", "action": "keep" }] },
    ]});
    std::fs::write(folder.path().join("prometheus.yml"), jobs.to_string()).expect("written");
    let _programs = [
        Process::start(&haproxy, &format!("-db -f {path}/haproxy.cfg")),
        Process::start(
            &prometheus,
            &format!(
                "--config.file {path}/prometheus.yml --storage.tsdb.path {path}/data --web.listen-address 127.0.0.1:{web}"
            ),
        ),
        Process::start(
            &traefik,
            &format!(
                "--global.checknewversion=false --global.sendanonymoususage=false --api.insecure --entrypoints.traefik.address=127.0.0.1:{api} \
             --providers.providersthrottleduration=100ms --providers.consulcatalog.watch --providers.consulcatalog.endpoint.address=127.0.0.1:{catalog}"
            ),
        ),
    ];
    // Each page, and how often it names an instance that is in use.
    let pages = [
        (stats, "/;csv", ","),
        (api, "/api/http/services", "\"}"),
        (
            web,
            "/api/v1/targets?state=active",
            "/metrics\",\"globalUrl",
        ),
    ];
    let all_use = |expected: [usize; 2]| {
        for ((port, page, behind), times) in pages.into_iter().zip([1, 1, 2]) {
            until(&format!("{page} has {expected:?}"), || {
                let text = http_get(local(port), page)
                    .map(|reply| reply.body)
                    .unwrap_or_default();
                let lines = || text.lines().filter(|line| !line.contains("MAINT"));
                let count = |port| {
                    lines()
                        .map(|line| line.matches(&format!("127.0.0.1:{port}{behind}")).count())
                        .sum::<usize>()
                };
                !text.is_empty() && [one, two].map(count) == expected.map(|count| count * times)
            });
        }
    };
    let checked = TcpListener::bind(local(two)).expect("a port");
    let register = |rest: String| {
        Process::start(
            &quorate,
            &format!(
                "service register Web --tag m --endpoints {} {rest}",
                server.address()
            ),
        )
    };
    let mut first = register(local(one).to_string());
    let _second = register(format!(
        "{} --check tcp --check-interval 1s --check-failures 1",
        local(two)
    ));
    all_use([1, 1]);
    drop(checked);
    all_use([1, 0]);
    first.stop();
    all_use([0, 0]);
}

#[test]
fn haproxy_holds_200_instances_with_the_configuration_of_the_manual() {
    let quorate = need!("services", programs::quorate());
    let haproxy = need!("services", tool("haproxy"));
    let (server, dns, _) = member(&quorate, "");
    let address = |number: u32| format!("127.1.0.{number}:80");
    let add = |number| put(&server, &format!("services/web/{number}"), &address(number));
    (1..=200).for_each(add);

    let [port] = free_ports();
    let settings = include_str!("../../../../../../examples/haproxy.cfg")
        .replace(":8600", &format!(":{dns}"))
        .replace(
            ":8080",
            &format!("{}\n stats uri /stats\n stats show-legends", local(port)),
        );
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, settings).expect("written");
    let haproxy = Process::start(&haproxy, &format!("-db -f {}", file.path().display()));
    let uses = |numbers: std::ops::RangeInclusive<u32>| {
        let expected = BTreeSet::from_iter(numbers.clone().map(address));
        until(&format!("HAProxy uses {numbers:?}"), || {
            let page =
                http_get(local(port), "/stats;csv").map_or(String::new(), |reply| reply.body);
            let rows = page.lines().filter(|row| !row.contains("MAINT"));
            let used =
                rows.filter_map(|row| row.split(',').find(|cell| cell.starts_with("127.1.")));
            BTreeSet::from_iter(used.map(str::to_owned)) == expected
        });
    };

    // Each step takes another response, which would drop instances if it were incomplete.
    uses(1..=200);
    add(201);
    uses(1..=201);
    ctl(&quorate, &server.address(), "del services/web/1");
    uses(2..=201);
    let log = haproxy.log();
    assert_eq!(log.matches("going DOWN").count(), 1, "{log}");
    assert_eq!(log.matches("changed its IP").count(), 201, "{log}");
}

#[test]
fn traefik_with_watch_follows_a_new_port_and_new_tags() {
    let quorate = need!("services", programs::quorate());
    let traefik = need!("services", programs::peer("consumers", "traefik"));
    let (server, _, catalog) = member(&quorate, "");
    let set = |id: u32, port: u16, host: &str| {
        let rule = format!("traefik.http.routers.{host}.rule=Host(`{host}.test`)");
        let value = json!({ "Addr": local(port), "Tags": [rule] });
        put(&server, &format!("services/web/{id}"), &value.to_string());
    };
    set(2, 8000, "old");
    set(1, 8001, "old");

    let [api] = free_ports();
    let flags = format!(
        "--global.checknewversion=false --global.sendanonymoususage=false --api.insecure \
         --entrypoints.traefik.address=127.0.0.1:{api} --providers.providersthrottleduration=100ms \
         --providers.consulcatalog.watch --providers.consulcatalog.endpoint.address=127.0.0.1:{catalog}"
    );
    let _traefik = Process::start(&traefik, &flags);
    let has = |new: &str, old: &str| {
        until(&format!("Traefik has {new} and not {old}"), || {
            let reply = http_get(local(api), "/api/rawdata");
            reply.is_ok_and(|reply| reply.body.contains(new) && !reply.body.contains(old))
        });
    };

    has("127.0.0.1:8001", "127.0.0.1:8002");
    // Its watches start after its first load, so the first change may arrive without them.
    for port in [8002, 8003] {
        set(1, port, "old");
        has(&local(port).to_string(), &local(port - 1).to_string());
    }
    set(1, 8003, "new");
    has("new.test", "127.0.0.1:8002");
    set(2, 8000, "new");
    has("new.test", "old.test");
}

#[test]
fn random_skydns_records_get_the_answers_of_coredns() {
    let (quorate, client) = (
        need!("services", programs::quorate()),
        need!("services", tool("dig")),
    );
    let coredns = need!("services", programs::peer("consumers", "coredns"));
    let (server, ours, _) = member(&quorate, "--dns-skydns-zone example.test");
    let (folder, [theirs], mut rng) = (
        tempfile::tempdir().expect("a folder"),
        free_ports(),
        Rng(28),
    );
    let (mut names, path) = (BTreeSet::new(), folder.path().display());
    for _ in 0..120 {
        let mut labels: Vec<_> = (0..2 + rng.below(2))
            .map(|_| format!("n{}", rng.below(6)))
            .collect();
        let mut value = match rng.below(8) {
            0 => json!({ "host": format!("n{}.n{}.example.test", rng.below(6), rng.below(6)) }),
            1 => json!({ "host": format!("fd00::{}", 1 + rng.below(9)) }),
            2 => json!({ "text": format!("text{}", rng.below(9)) }),
            _ => {
                json!({ "host": format!("10.0.0.{}", rng.below(200)), "targetstrip": rng.below(2) })
            }
        };
        for (field, bound) in [("port", 9_000), ("weight", 50), ("priority", 3), ("ttl", 3)] {
            value[field] = rng.below(bound).into();
        }
        value["mail"] = (rng.below(4) == 0).into();
        // CoreDNS would add the addresses of a mail server to those of its domain.
        if value["mail"] == true
            && value["host"]
                .as_str()
                .is_some_and(|host| host.ends_with("test"))
        {
            value["host"] = "mail.example.test".into();
        }
        value["group"] = ["", "", "", "a", "b"][rng.below(5) as usize].into();
        put(
            &server,
            &format!("/skydns/test/example/{}", labels.join("/")),
            &value.to_string(),
        );
        labels.reverse();
        names.extend([
            labels.join("."),
            labels[1..].join("."),
            format!("x.{}", labels.join(".")),
            format!("*.{}", labels[1..].join(".")),
        ]);
    }
    put(
        &server,
        "/skydns/test/example/last",
        r#"{"host":"10.0.0.1"}"#,
    );
    let settings = format!(
        "example.test:{theirs} {{\n bind 127.0.0.1\n etcd {{\n endpoint http://{}\n }}\n}}\n",
        server.address()
    );
    std::fs::write(folder.path().join("Corefile"), settings).expect("written");
    let _coredns = Process::start(&coredns, &format!("-conf {path}/Corefile"));
    until("both have all", || {
        [ours, theirs]
            .iter()
            .all(|port| dig(&client, *port, "last.example.test") == "10.0.0.1")
    });
    // CoreDNS 1.8.4 reads only the exact key for TXT, and later releases also its children.
    let kinds = |name: &str| {
        if name.len() == "n0.n0.n0".len() {
            "A AAAA SRV MX CNAME TXT"
        } else {
            "A AAAA SRV MX CNAME"
        }
    };
    let questions: Vec<_> = names
        .iter()
        .flat_map(|name| {
            kinds(name)
                .split(' ')
                .map(move |kind| format!("{name}.example.test {kind}"))
        })
        .collect();
    std::fs::write(folder.path().join("questions"), questions.join("\n") + "\n").expect("written");
    let [ours, theirs] = [ours, theirs].map(|port| {
        let flags = "+tcp +keepopen +noedns +time=30 +noall +comments +answer +additional";
        let text = output(
            &client,
            &format!("@127.0.0.1 -p {port} {flags} -f {path}/questions"),
        );
        let answers = text.split("status: ").skip(1).map(|answer| {
            let records = answer
                .lines()
                .skip(1)
                .filter(|line| !line.is_empty() && !line.starts_with(';'));
            let fields = |line: &str| line.split_whitespace().map(str::to_owned).collect();
            let status = answer.split(',').next().expect("a status").to_owned();
            (status, records.map(fields).collect::<Vec<Vec<_>>>())
        });
        answers.collect::<Vec<_>>()
    });
    assert_eq!(
        (ours.len(), theirs.len()),
        (questions.len(), questions.len())
    );
    assert!(
        ours.iter()
            .filter(|(_, records)| !records.is_empty())
            .count()
            > 200
    );
    let mut exists = "";
    for (((status, ours), (their_status, theirs)), question) in
        ours.iter().zip(&theirs).zip(&questions)
    {
        // CoreDNS denies existing names for some types, against RFC 8020. A is asked first.
        let (_, kind) = question.split_once(' ').expect("a type");
        if kind == "A" {
            exists = their_status;
        }
        assert_eq!(status, exists, "{question}");
        // All these keys have ports and so SRV records, which exclude a CNAME (RFC 2181, 10.1).
        assert!(ours.iter().all(|record| record[3] != "CNAME"), "{question}");
        let has_cname = theirs.iter().any(|record| record[3] == "CNAME");
        if has_cname && kind == "TXT" {
            assert!(
                ours.iter()
                    .all(|record| theirs.iter().any(|other| other[3..] == record[3..])),
                "{question}"
            );
            continue;
        }
        let [ours, theirs] = [ours, theirs].map(|records| comparable(records, kind, has_cname));
        assert_eq!(ours, theirs, "{question}");
    }
}

/// Records without CoreDNS's CNAMEs, and with the shortest TTL of each RRset (RFC 2181, 5.2).
fn comparable(records: &[Vec<String>], kind: &str, has_cname: bool) -> BTreeSet<String> {
    // With `targetstrip`, CoreDNS gives the address of a mail server a name that is not the target's.
    let counted = records
        .iter()
        .filter(|record| record[3] != "CNAME" && (kind != "MX" || record[3] == "MX"));
    let lines = counted.map(|record| {
        let data = record[3..].join(" ");
        // Addresses behind a CNAME have another owner.
        if has_cname && record[3].starts_with('A') {
            return data;
        }
        let set = records
            .iter()
            .filter(|other| other[0] == record[0] && other[3] == record[3]);
        let ttl = set
            .map(|other| other[1].parse::<u32>().expect("a TTL"))
            .min();
        format!("{} {ttl:?} {data}", record[0])
    });
    lines.collect()
}
