//! A name leads our `etcdctl` to the same host as etcd's, in a network namespace without a route out.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, UdpSocket};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use conformance::process::{Process, ok, run, words};
use conformance::{need, programs};
use hickory_proto::op::{Message, OpCode, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType, rdata};
use rustix::thread::{UnshareFlags, unshare_unsafe};

const SUITE: &str = "resolver";

/// The name and address of each cluster.
const CLUSTERS: [(&str, &str); 3] = [
    ("prod", "127.0.0.2"),
    ("office", "127.0.0.3"),
    ("six", "[::1]"),
];
/// The behaviors of the name servers, which listen at 127.0.1.0, 127.0.1.1 and so on.
const SERVERS: [&str; 12] = [
    "GOOD",
    "SILENT",
    "REFUSING",
    "LAME",
    "FAILS_PROD",
    "TRUNCATING",
    "TCP_ONLY",
    "DROPS_AAAA",
    "DENIES_AAAA",
    "NO_EDNS",
    "WRONG_ID",
    "EMPTY",
];
const HOSTS: &str = "bad line\n127.0.0.3 other Listed.prod.test # db\n";

/// The host, the lines of `resolv.conf`, and the cluster that responds. The machine is called
/// `node.office.test`. A line `hosts:` is for `nsswitch.conf`.
#[rustfmt::skip]
const CASES: &[(&str, &str, Option<&str>)] = &[
    ("db", "GOOD", Some("office")),
    ("db", "GOOD|search prod.test", Some("prod")),
    ("db", "GOOD|domain office.test|search prod.test", Some("prod")),
    ("db", "GOOD|search office.test|domain prod.test", Some("prod")),
    ("db", "GOOD|search office.test|search none.test prod.test.", Some("prod")),
    ("db", "GOOD|search none.test", None),
    ("db.", "GOOD|search prod.test", None),
    ("DB_1", "nameserver bad|GOOD|search\ta..b prod.test\r|;search office.test", Some("prod")),
    ("db.prod.test", "GOOD", Some("prod")),
    ("db.prod.test", "GOOD|options unknown ndots:3", Some("office")),
    ("db.prod.test.", "GOOD|options ndots:5", Some("prod")),
    ("db.prod", "GOOD|search test", Some("prod")),
    ("db", "GOOD|search six.test prod.test", Some("six")),
    ("alias", "GOOD|search prod.test|options single-request", Some("prod")),
    ("listed.prod.test", "GOOD", Some("office")),
    ("listed", "GOOD|search prod.test", Some("prod")),
    ("listed.prod.test", "GOOD|hosts: dns files", Some("office")),
    ("db", "nameserver fe80::53%dns-0", Some("office")),
    ("db", "nameserver fe80::53%53", Some("office")),
    ("db", "nameserver 127.0.2.1|GOOD|search none.test prod.test|options timeout:30", Some("prod")),
    ("db", "SILENT|GOOD|options timeout:1", Some("office")),
    ("db", "SILENT|EMPTY|GOOD|options timeout:1", None),
    ("db", "REFUSING|LAME|GOOD", Some("office")),
    ("db", "REFUSING|REFUSING|REFUSING|GOOD", None),
    ("db", "EMPTY|GOOD", None),
    ("slow.prod.test", "GOOD|EMPTY", Some("prod")),
    ("db", "FAILS_PROD|GOOD|search prod.test office.test", Some("prod")),
    ("db", "FAILS_PROD|search prod.test office.test", Some("office")),
    ("db", "TRUNCATING", Some("office")),
    ("db", "TCP_ONLY|options use-vc", Some("office")),
    ("db", "DROPS_AAAA|options timeout:1 attempts:1", Some("office")),
    ("db", "DENIES_AAAA|search prod.test six.test", Some("prod")),
    ("db", "NO_EDNS", Some("office")),
    ("db", "WRONG_ID", Some("office")),
];

/// Every name in `CLUSTER.test` has the address of that cluster.
fn respond(behavior: &str, request: &[u8], is_tcp: bool) -> Vec<Vec<u8>> {
    let request = Message::from_vec(request).expect("a query");
    let query = &request.queries[0];
    let (name, is_v6) = (
        query.name().to_ascii().to_lowercase(),
        query.query_type() == RecordType::AAAA,
    );
    let cluster = CLUSTERS
        .iter()
        .find(|(cluster, _)| name.ends_with(&format!(".{cluster}.test.")));
    let mut response = Message::response(request.metadata.id, OpCode::Query);
    response.add_query(query.clone());
    response.metadata.recursion_available = behavior != "LAME";
    let mut responses = Vec::new();
    if behavior == "WRONG_ID" {
        responses.push(response.clone());
        responses[0].metadata.id ^= 1;
    }
    let code = &mut response.metadata.response_code;
    match (behavior, cluster) {
        ("SILENT" | "TCP_ONLY", _) if !is_tcp => return Vec::new(),
        ("DROPS_AAAA", _) if is_v6 => return Vec::new(),
        ("LAME", _) => {}
        ("REFUSING", _) => *code = ResponseCode::Refused,
        ("FAILS_PROD", Some(("prod", _))) => *code = ResponseCode::ServFail,
        ("NO_EDNS", _) if request.edns.is_some() => *code = ResponseCode::FormErr,
        ("DENIES_AAAA", _) if is_v6 => *code = ResponseCode::NXDomain,
        ("TRUNCATING", _) if !is_tcp => response.metadata.truncation = true,
        ("EMPTY", _) | (_, None) => *code = ResponseCode::NXDomain,
        (_, Some((_, address))) => {
            let mut owner = query.name().clone();
            if name.starts_with("alias.") {
                let target = Name::from_ascii("target.test.").expect("a name");
                response.add_answer(Record::from_rdata(
                    owner,
                    1,
                    RData::CNAME(rdata::CNAME(target.clone())),
                ));
                owner = target;
            }
            let address: std::net::IpAddr = address
                .trim_matches(['[', ']'])
                .parse()
                .expect("an address");
            if address.is_ipv6() == is_v6 {
                response.add_answer(Record::from_rdata(owner, 1, address.into()));
            }
            if name.starts_with("slow.") {
                std::thread::sleep(Duration::from_millis(800));
            }
        }
    }
    responses.push(response);
    responses
        .iter()
        .map(|response| response.to_vec().expect("a message"))
        .collect()
}

/// The server runs until the test program ends.
fn serve(behavior: &'static str, address: &str) {
    let udp = Arc::new(UdpSocket::bind(address).expect(address));
    let tcp = TcpListener::bind(address).expect(address);
    std::thread::spawn(move || {
        let mut bytes = [0; 512];
        while let Ok((length, client)) = udp.recv_from(&mut bytes) {
            let udp = udp.clone();
            std::thread::spawn(move || {
                for response in respond(behavior, &bytes[..length], false) {
                    udp.send_to(&response, client).expect("sent");
                }
            });
        }
    });
    let answer = move |mut stream: std::net::TcpStream| {
        let mut length = [0; 2];
        stream.read_exact(&mut length)?;
        let mut request = vec![0; u16::from_be_bytes(length).into()];
        stream.read_exact(&mut request)?;
        let response = respond(behavior, &request, true).remove(0);
        stream.write_all(&(response.len() as u16).to_be_bytes())?;
        stream.write_all(&response)
    };
    std::thread::spawn(move || {
        tcp.incoming()
            .for_each(|stream| _ = stream.and_then(answer))
    });
}

/// The name of the cluster that `etcdctl` reaches.
fn reached(etcdctl: &str, host: &str, lines: &str, seconds: u32) -> Option<String> {
    let line = |line| match SERVERS.iter().position(|server| *server == line) {
        Some(number) => format!("nameserver 127.0.1.{number}\n"),
        None => format!("{line}\n"),
    };
    let folder = tempfile::tempdir().expect("a folder");
    let text: String = lines.split('|').map(line).collect();
    let order = lines.split('|').find(|line| line.starts_with("hosts:"));
    let order = format!("{}\n", order.unwrap_or("hosts: files dns"));
    for (name, text) in [
        ("resolv.conf", &*text),
        ("nsswitch.conf", &order),
        ("hosts", HOSTS),
    ] {
        std::fs::write(folder.path().join(name), text).expect(name);
    }
    let script = format!(
        "hostname node.office.test && mount --bind . /etc && \
         exec {etcdctl} --endpoints {host}:2379 --command-timeout {seconds}s member list"
    );
    let mut command = Command::new("unshare");
    command
        .env_clear()
        .env("PATH", "/usr/bin:/bin")
        .current_dir(&folder);
    let answer = run(command.args(["--mount", "--uts", "sh", "-c", &script]));
    answer.out.split(", ").nth(2).map(str::to_owned)
}

#[test]
fn a_name_leads_to_the_same_cluster_as_with_etcd() {
    std::thread::spawn(compare_in_a_new_network)
        .join()
        .expect("all cases agree");
}

#[allow(unsafe_code)]
fn compare_in_a_new_network() {
    let ours = need!(SUITE, programs::quorate()).path;
    let theirs = need!(SUITE, programs::peer("etcd-3.5.1", "etcdctl")).path;
    // SAFETY: the table of descriptors stays shared.
    need!(SUITE, unsafe { unshare_unsafe(UnshareFlags::NEWNET) });
    for line in [
        "link set lo up",
        "link add dns-0 index 53 type veth peer name other",
        "link set other up",
        "link set dns-0 up",
        "address add fe80::53/64 dev dns-0 nodad",
    ] {
        ok(Command::new("ip").args(words(line)));
    }
    serve("GOOD", "[fe80::53%53]:53");
    for (number, behavior) in SERVERS.iter().enumerate() {
        serve(behavior, &format!("127.0.1.{number}:53"));
    }
    let folder = tempfile::tempdir().expect("a folder");
    let _members = CLUSTERS.map(|(name, address)| {
        let flags = format!(
            "--name {name} --listen-client-urls http://{address}:2379 \
             --advertise-client-urls http://{address}:2379 --listen-peer-urls http://{address}:2380"
        );
        let mut member =
            Process::spawn(Command::new(&ours).args(words(&flags)).current_dir(&folder));
        member.until("ready to serve").expect("it starts");
        member
    });
    let tools = [format!("{theirs:?}"), format!("{ours:?} etcdctl")];

    // Quorate asks the next server after 0.4 s (docs/migrate/compat.md). Starting all cases at once can
    // delay the first server's response by more than that.
    for cases in CASES.chunks(2) {
        std::thread::scope(|scope| {
            for (host, lines, expected) in cases {
                for tool in &tools {
                    scope.spawn(move || {
                        let found =
                            reached(tool, host, lines, if expected.is_some() { 20 } else { 2 });
                        assert_eq!(found.as_deref(), *expected, "{tool}: {host} with {lines}");
                    });
                }
            }
        });
    }
}
