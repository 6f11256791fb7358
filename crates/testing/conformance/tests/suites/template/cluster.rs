//! What a rendering reads from Quorate and from etcd.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use conformance::grpc::{self, put_request};
use conformance::server::{Launch, http_with};
use proto::etcdserverpb as pb;

use super::*;

const ADDRESSES: &str = "{% for i in service('web') %}{{ i.address }} {% endfor %}";

#[test]
fn instances_are_those_of_dns_and_their_names_are_single_words() {
    let server = quorate();
    let source = "{{ services() | join(',') }}: \
        {% for i in service('Web') %}{{ i.id }}={{ i.address }} {% endfor %}\
        {{ service('web', 'tls', allow_empty=true) | map(attribute='weight') | join }}";
    let host = Host::new(&server, source);
    for (key, value) in [
        ("services/web/a", "10.0.0.10:80"),
        (
            "/services/WEB/b;\n",
            r#"{"Addr":"10.0.0.9:80","Tags":["tls"],"Weight":7}"#,
        ),
        ("services/web/c", r#"{"Failing":{"Addr":"10.0.0.3:80"}}"#),
        ("services/web/d", "evil; include /etc/shadow:80"),
        ("services/web/e", "10.0.0.10:80"),
        ("services/db/a", "10.0.0.4:80"),
        ("services/x;}/a", "10.0.0.5:80"),
    ] {
        put(&server, key, value);
    }
    let mut running = host.start(&[]);
    host.until("dest", "db,web: b_3B_0A=10.0.0.9:80 a=10.0.0.10:80 7");
    running.until("skipped a service key").unwrap();

    let path = "/v2/keys/services/web/f?value=10.0.0.11:80";
    http_with(server.socket(), "PUT", path, "", "").expect("a put");
    host.ctl("del --prefix /services/WEB/");
    host.ctl("del services/db/a");
    host.until("dest", "web: a=10.0.0.10:80 f=10.0.0.11:80 ");
}

#[test]
fn the_file_stays_while_a_key_or_all_instances_are_missing() {
    for server in [quorate(), etcd()] {
        let host = Host::new(
            &server,
            &format!("{ADDRESSES}\n{{{{ key(key('/name')) }}}}"),
        );
        put(&server, "services/web/a", "10.0.0.1:80");
        put(&server, "/name", "/a");
        put(&server, "/a", "A");
        let mut running = host.start(&[]);
        host.until("dest", "10.0.0.1:80 \nA");

        put(&server, "/name", "/b");
        let log = running.until("does not exist").unwrap();
        assert!(log.contains("line 2 of source"), "{log}");
        host.ctl("del services/web/a");
        running.until("has no healthy instances").unwrap();
        assert_eq!(host.read("dest"), "10.0.0.1:80 \nA");

        put(&server, "/b", "B");
        put(&server, "services/web/b", "10.0.0.2:80");
        host.until("dest", "10.0.0.2:80 \nB");
        running.until("the file is current again").unwrap();
    }
}

#[test]
fn a_denial_keeps_the_file_and_is_no_reason_for_a_default() {
    for program in [programs::quorate(), programs::etcd("etcd-3.4")] {
        let launch = Launch::new(&need!(SUITE, program));
        let server = launch.flags(["--bcrypt-cost", "4"]).start();
        let source = format!("{ADDRESSES}{{{{ key('/app/v', 'default') }}}}");
        let host = Host::new(&server, &source);
        put(&server, "services/web/a", "10.0.0.1:80");
        put(&server, "/app/v", "1");
        for line in [
            "role add host",
            "role grant-permission host read services/web/ --prefix",
            "role grant-permission host read /app/ --prefix",
            "user add root:root",
            "user grant-role root root",
            "user add host:secret",
            "user grant-role host host",
            "auth enable",
        ] {
            host.ctl(line);
        }
        let mut running = host.start(&["--user=host:secret"]);
        host.until("dest", "10.0.0.1:80 1");
        host.ctl("--user=root:root put /app/v 2");
        host.until("dest", "10.0.0.1:80 2");

        host.ctl("--user=root:root role revoke-permission host /app/ --prefix");
        let log = running.until("permission denied for key").unwrap();
        assert!(!log.contains("secret"), "{log}");
        assert_fails(&host.once(&["--user=host:wrong"]), "denies access");
        assert_eq!(host.read("dest"), "10.0.0.1:80 2");

        host.write("source", "{{ service('db', allow_empty=true) }}");
        assert_fails(&host.once(&["--user=host:secret"]), "permission denied");
    }
}

#[test]
fn an_instance_that_vanishes_in_an_outage_has_a_grace_period_and_no_other_one() {
    let mut server = quorate();
    let host = Host::new(&server, &format!("{ADDRESSES}{{{{ key('/v') }}}}"));
    for id in 1..=3 {
        let grant = pb::LeaseGrantRequest { id, ttl: 600 };
        admin::call::<_, ()>(server.socket(), grpc::LEASE_GRANT, &grant).expect("a lease");
        host.ctl(&format!(
            "put services/web/{id} 10.0.0.{id}:80 --lease={id}"
        ));
    }
    put(&server, "/v", "a");
    let mut command = host.quorate("template source dest --debounce 0");
    let mut running = Process::spawn(command.env("ETCDCTL_COMMAND_TIMEOUT", "500ms"));
    host.until("dest", "10.0.0.1:80 10.0.0.2:80 10.0.0.3:80 a");

    host.ctl("lease revoke 3");
    put(&server, "/v", "b");
    wait::until(LIMIT, "the change", || host.read("dest").ends_with('b'));
    assert_eq!(host.read("dest"), "10.0.0.1:80 10.0.0.2:80 b");

    let before = running.log().len();
    server.kill();
    wait::until(LIMIT, "the outage is logged", || {
        running.log()[before..].contains("cannot read from the cluster")
    });
    let pid = rustix::process::Pid::from_child(&running.child);
    rustix::process::kill_process(pid, rustix::process::Signal::STOP).expect("it runs");
    server.start_again().expect("a restart");
    host.ctl("lease revoke 2");
    put(&server, "/v", "c");
    rustix::process::kill_process(pid, rustix::process::Signal::CONT).expect("it runs");

    host.until("dest", "10.0.0.1:80 10.0.0.2:80 c");
    host.until("dest", "10.0.0.1:80 c");
    assert_eq!(running.status(), None);
}

#[test]
fn a_change_is_rendered_after_its_revision_was_compacted() {
    let server = etcd();
    let host = Host::new(&server, "{{ key('/a') }} {{ key('/b', '-') }}");
    put(&server, "/a", "1");
    host.write("allowed", "");
    let mut running = host.start(&["--check", "test -s $STAGED_FILE && rm allowed"]);
    host.until("dest", "1 -");
    put(&server, "/a", "2");
    running.until("the check command failed").unwrap();

    put(&server, "/other", "");
    admin::compact_all(server.socket()).expect("a compaction");
    host.write("allowed", "");
    host.until("dest", "2 -");
}

/// Four spans, which have separate watchers.
const NUMBERS: &str = "{{ key('/a') }} {{ keys('/b/').n }} \
    {% for i in service('web') %}{{ i.port }} {% endfor %}\n";

fn write_numbers(server: SocketAddr, number: u32) {
    let puts = [
        put_request("/a", number.to_string()),
        put_request("/b/n", number.to_string()),
        put_request("services/web/1", format!("10.0.0.1:{number}")),
        put_request("/services/web/2", format!("10.0.0.2:{number}")),
    ];
    let success = puts.map(|put| pb::RequestOp {
        request: Some(pb::request_op::Request::RequestPut(put)),
    });
    let request = pb::TxnRequest {
        success: success.into(),
        ..Default::default()
    };
    admin::call::<_, ()>(server, grpc::TXN, &request).expect("a transaction");
}

/// Passes a server's responses on in small pieces, so that those of one revision arrive apart.
fn slow_relay(server: SocketAddr) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let relay = move |mut client: TcpStream| -> io::Result<()> {
        let mut server = TcpStream::connect(server)?;
        client.set_nodelay(true)?;
        let mut requests = client.try_clone()?;
        let mut to_server = server.try_clone()?;
        thread::spawn(move || io::copy(&mut requests, &mut to_server));

        let mut piece = [0; 64];
        while let count @ 1.. = server.read(&mut piece)? {
            client.write_all(&piece[..count])?;
            thread::sleep(Duration::from_millis(4));
        }
        Ok(())
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            thread::spawn(move || relay(client));
        }
    });
    address.to_string()
}

#[test]
fn a_rendering_never_shows_a_part_of_a_transaction() {
    for server in [quorate(), etcd()] {
        let address = server.socket();
        let mut host = Host::new(&server, NUMBERS);
        host.endpoint = slow_relay(address);
        let mut command = host.quorate("template source dest --debounce 0");
        let _running = Process::spawn(command.args(["--check", "cat $STAGED_FILE >>all"]));

        for round in 1..=8 {
            thread::scope(|scope| {
                for writer in 1..=2 {
                    scope.spawn(move || write_numbers(address, 10 * round + writer));
                }
            });
            write_numbers(address, round);
            host.until("dest", &format!("{round} {round} {round} {round} \n"));
        }
        for line in host.read("all").lines() {
            let numbers: Vec<_> = words(line).collect();
            assert_eq!(numbers, [numbers[0]; 4]);
        }
    }
}
