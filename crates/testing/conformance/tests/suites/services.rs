//! Services by name: registration, DNS and the agent, seen through `dig`. `consumers` has the other programs.

mod agent;
mod checks;
mod consul_clients;
mod consumers;
mod drain;
mod failures;
mod files;
mod forwarders;
mod listeners;
mod local;
mod restarts;
mod unknown;
mod writers;

use std::fs::File;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command};
use std::time::Duration;

use conformance::cluster::Cluster;
use conformance::ctl::Ctl;
use conformance::programs::{self, Program};
use conformance::server::{Launch, Server, free_ports, http, http_get, http_with};
use conformance::{need, wait};
use rustix::process::{Pid, Signal, kill_process};

#[track_caller]
fn until(what: &str, is_true: impl FnMut() -> bool) {
    wait::until(Duration::from_secs(90), what, is_true);
}

fn local(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

/// A process that ends with the test. Its arguments are separated by blanks.
struct Process(Child, tempfile::NamedTempFile);

impl Process {
    fn start(program: &Program, args: &str) -> Process {
        let log = tempfile::NamedTempFile::new().expect("a file");
        let file = || {
            File::options()
                .append(true)
                .open(log.path())
                .expect("a file")
        };
        let mut command = Command::new(&program.path);
        command
            .args(args.split_whitespace())
            .stdout(file())
            .stderr(file());
        Process(command.spawn().expect("it starts"), log)
    }

    fn log(&self) -> String {
        conformance::process::read_log(self.1.path(), Some(self.0.id()))
    }

    fn stop(&mut self) -> Option<i32> {
        kill_process(Pid::from_child(&self.0), Signal::TERM).expect("it runs");
        self.0.wait().expect("it ends").code()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
        if std::thread::panicking() {
            eprintln!("{}", self.log());
        }
    }
}

fn output(program: &Program, args: &str) -> String {
    let mut process = Process::start(program, args);
    process.0.wait().expect("it ends");
    process.log()
}

/// The data of the records, sorted, with commas between them.
pub(crate) fn dig(program: &Program, port: u16, question: &str) -> String {
    let text = output(program, &format!("@127.0.0.1 -p {port} +short {question}"));
    let mut lines: Vec<_> = text
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with(';'))
        .collect();
    lines.sort_unstable();
    lines.join(",")
}

fn tool(name: &str) -> Result<Program, String> {
    programs::peer("dns-tools", &format!("bin/{name}"))
}

/// A member, and its ports for DNS and the catalog.
fn member(quorate: &Program, more: &str) -> (Server, u16, u16) {
    let [dns, catalog] = free_ports();
    let flags = format!(
        "--listen-dns {} --listen-catalog {} --enable-consul-catalog {more}",
        local(dns),
        local(catalog)
    );
    (
        Launch::new(quorate).flags(flags.split_whitespace()).start(),
        dns,
        catalog,
    )
}

#[track_caller]
fn ctl(quorate: &Program, endpoint: &str, line: &str) {
    let answer = Ctl::ours(quorate, endpoint).run(&line.split(' ').collect::<Vec<_>>());
    assert_eq!(answer.code, 0, "{line}: {answer:?}");
}

fn put(server: &Server, key: &str, value: &str) {
    let reply = http(server.socket(), "PUT", &format!("/v3/text/{key}"), value).expect("an answer");
    assert!(reply.status < 300, "{reply:?}");
}

fn put_v2(server: SocketAddr, key: &str, form: &str) {
    let reply =
        http_with(server, "PUT", &format!("/v2/keys/{key}?{form}"), "", "").expect("an answer");
    assert!(reply.status < 300, "{reply:?}");
}

#[test]
fn an_instance_comes_fails_outlasts_an_outage_and_goes_with_its_command() {
    let (quorate, client) = (
        need!("services", programs::quorate()),
        need!("services", tool("dig")),
    );
    let (mut server, dns, _) = member(&quorate, "");
    let ([port], at) = (free_ports(), server.address());
    let mut register = Process::start(
        &quorate,
        &format!(
            "service register web 127.0.0.1:{port} --endpoints {at} --weight 7 --ttl 3 --check tcp --check-interval 50ms -- sleep 200"
        ),
    );
    let watch = Process::start(
        &quorate,
        &format!("service list --watch -w json --endpoints {at}"),
    );
    let found = || dig(&client, dns, "web.service.quorate SRV");
    let record = format!("1 7 {port} 7f000001.addr.quorate.");
    until("the reason is listed", || {
        watch.log().contains("connection refused")
    });
    assert_eq!(found(), "");
    let service = TcpListener::bind(local(port)).expect("a port");
    std::thread::spawn(move || service.incoming().for_each(drop));
    until("it passes", || found() == record);
    server.kill();
    std::fs::remove_dir_all(server.data_dir()).expect("removed");
    server.start_again().expect("a new cluster");
    until("it is registered again", || found() == record);
    assert_eq!(register.stop(), Some(128 + 15));
    until("it is gone", || {
        found().is_empty() && watch.log().ends_with("{\"services\":[],\"left_out\":[]}\n")
    });
}

#[test]
fn keys_of_both_apis_are_found_beside_bad_ones_and_clients_that_never_finish() {
    let (quorate, client) = (
        need!("services", programs::quorate()),
        need!("services", tool("dig")),
    );
    let (server, dns, _) = member(&quorate, "");
    let at = server.address();
    ctl(&quorate, &at, "put /services/web/1 10.0.0.1:80");
    ctl(&quorate, &at, "put services/web/\x1b[2J hello");
    put_v2(
        server.socket(),
        "services/web/2",
        "value=10.0.0.2:80&ttl=300",
    );
    let _idle: Vec<_> = (0..300)
        .map(|_| TcpStream::connect(local(dns)).expect("connected"))
        .collect();
    until("both are found", || {
        dig(&client, dns, "+tcp web.service.quorate") == "10.0.0.1,10.0.0.2"
    });
    let list = output(&quorate, &format!("service list --endpoints {at}"));
    assert!(
        list.contains("ignored: services/web/\\u{1b}[2J: invalid address \"hello\""),
        "{list}"
    );
    let route = http_with(
        server.socket(),
        "GET",
        "/console/api/services",
        "X-Quorate-Console: 1\r\n",
        "",
    );
    assert_eq!(
        route.expect("an answer").body + "\n",
        output(&quorate, &format!("service list -w json --endpoints {at}"))
    );
    put_v2(server.socket(), "services/web/2", "value=10.0.0.2:80&ttl=1");
    until("one has expired", || {
        dig(&client, dns, "web.service.quorate") == "10.0.0.1"
    });
}

#[test]
fn dns_goes_on_without_a_quorum() {
    let (quorate, client) = (
        need!("services", programs::quorate()),
        need!("services", tool("dig")),
    );
    let (mut cluster, [dns]) = (Cluster::unstarted(&quorate, 2), free_ports());
    let founders = format!("--initial-cluster={}", cluster.initial_cluster());
    cluster.start_with(0, &[&founders, "--listen-dns", &local(dns).to_string()]);
    cluster.start_with(1, &[&founders]);
    cluster.wait_ready(0).expect("ready");
    ctl(
        &quorate,
        &cluster.members[0].socket().to_string(),
        "put services/web/1 10.0.0.1:80",
    );
    until("it is found", || {
        dig(&client, dns, "web.service.quorate") == "10.0.0.1"
    });
    let before = cluster.log(0).len();
    cluster.kill(1);
    until("the member has noticed", || {
        assert_eq!(dig(&client, dns, "web.service.quorate"), "10.0.0.1");
        cluster.log(0)[before..].contains("serving cached data")
    });
}

#[test]
fn with_authentication_only_what_the_named_user_may_read_is_shown() {
    let (quorate, client) = (
        need!("services", programs::quorate()),
        need!("services", tool("dig")),
    );
    for (flags, shown) in [("--services-user dns:secret", "10.0.0.1"), ("", "")] {
        let (server, dns, catalog) = member(&quorate, &format!("--bcrypt-cost 4 {flags}"));
        let run = |line| ctl(&quorate, &server.address(), line);
        run("put services/web/1 10.0.0.1:80");
        run("put services/vault/1 10.0.0.2:80");
        put_v2(server.socket(), "services/vault/2", "value=10.0.0.3:80");
        until("all is shown", || {
            dig(&client, dns, "vault.service.quorate") == "10.0.0.2,10.0.0.3"
        });
        let role = [
            "role add dns",
            "role grant-permission dns read services/web/ --prefix",
        ];
        let users = [
            "user add root:root",
            "user add dns:secret",
            "user grant-role dns dns",
            "auth enable",
        ];
        role.into_iter().chain(users).for_each(run);
        until("less is shown", || {
            dig(&client, dns, "vault.service.quorate web.service.quorate") == shown
        });
        let listed = http_get(local(catalog), "/services")
            .expect("an answer")
            .body;
        assert!(
            !listed.contains("vault") && listed.contains(shown),
            "{listed}"
        );
        assert!(!server.log().contains("secret"));
        let status = format!("status --user root:root --endpoints {}", server.address());
        until("status names a missing user", || {
            output(&quorate, &status).contains("--services-user") == shown.is_empty()
        });
    }
}

#[test]
fn an_agent_in_front_of_etcd_registers_its_files_and_answers_after_a_restart_without_the_cluster() {
    let (quorate, client) = (
        need!("services", programs::quorate()),
        need!("services", tool("dig")),
    );
    let etcd = need!("services", programs::etcd("etcd-3.4"));
    let mut server = Launch::new(&etcd).flags(["--enable-v2"]).start();
    let (folder, [dns, gateway]) = (tempfile::tempdir().expect("a folder"), free_ports());
    let backend = Server::start(&quorate);
    let text = format!(
        "\u{feff}name: web\r\naddress: 10.0.0.1:80\r\ncheck: http://{}/health\r\n",
        backend.address()
    );
    let on_windows: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let write = |name: &str, bytes: &[u8]| {
        std::fs::write(folder.path().join(name), bytes).expect("written")
    };
    write("web.YAML", &on_windows);
    write("web.yaml~", b"{name: web, address: '10.0.0.9:80'}");
    write("bad.yaml", b"name: [");
    write("gone.json", br#"{"name": "web", "address": "10.0.0.3:80"}"#);
    let (path, at) = (folder.path().display(), server.address());
    let line = format!(
        "agent --endpoints {at} --services-dir {path} --data-dir {path}/data --listen-catalog= --listen-dns {} --listen-gateway {}",
        local(dns),
        local(gateway)
    );
    let mut agent = Process::start(&quorate, &line);
    let found = || dig(&client, dns, "web.service.quorate");
    until("the files are registered", || {
        found() == "10.0.0.1,10.0.0.3"
    });
    assert!(agent.log().contains("bad.yaml"));
    kill_process(Pid::from_child(&agent.0), Signal::HUP).expect("it runs");
    std::fs::remove_file(folder.path().join("gone.json")).expect("removed");
    put_v2(local(gateway), "services/web/2", "value=10.0.0.2:80");
    until("both changes are seen", || found() == "10.0.0.1,10.0.0.2");
    assert_eq!(agent.stop(), Some(0));
    server.kill();
    let _agent = Process::start(&quorate, &line);
    until("the copy answers", || found() == "10.0.0.1,10.0.0.2");
}

#[test]
fn an_agent_catches_up_after_a_compaction_of_what_it_has_missed() {
    let (quorate, client) = (
        need!("services", programs::quorate()),
        need!("services", tool("dig")),
    );
    let (mut server, folder, [dns]) = (
        Server::start(&quorate),
        tempfile::tempdir().expect("a folder"),
        free_ports(),
    );
    let (at, path) = (server.address(), folder.path().display());
    ctl(&quorate, &at, "put services/web/1 10.0.0.1:80");
    let ports = format!(
        "--listen-catalog= --listen-gateway= --listen-dns {}",
        local(dns)
    );
    let agent = Process::start(
        &quorate,
        &format!("agent --endpoints {at} --data-dir {path} {ports}"),
    );
    until("it is found", || {
        dig(&client, dns, "web.service.quorate") == "10.0.0.1"
    });
    kill_process(Pid::from_child(&agent.0), Signal::STOP).expect("paused");
    server.kill();
    server.start_again().expect("started");
    for line in [
        "del services/web/1",
        "put services/web/2 10.0.0.2:80",
        "put other 1",
        "compaction 5",
    ] {
        ctl(&quorate, &at, line);
    }
    kill_process(Pid::from_child(&agent.0), Signal::CONT).expect("resumed");
    until("it has caught up", || {
        dig(&client, dns, "web.service.quorate") == "10.0.0.2"
    });
}

#[test]
fn the_help_names_the_options() {
    let help = output(&need!("services", programs::quorate()), "help server");
    assert!(
        help.contains("--listen-dns") && help.contains("--services-user"),
        "{help}"
    );
}

#[test]
fn an_agent_reloads_after_a_revision_of_etcd_that_exceeds_its_limit_for_a_response() {
    let quorate = need!("services", programs::quorate());
    let client = need!("services", tool("dig"));
    let server = Server::start(&need!("services", programs::etcd("etcd-late")));
    let put = |key: &str, value: &str| {
        conformance::cluster::admin::put(server.socket(), key, value.into()).expect("a put");
    };
    put("services/web/1", "10.0.0.1:80");

    let folder = tempfile::tempdir().expect("a folder");
    let [dns] = free_ports();
    let line = format!(
        "agent --endpoints {} --data-dir {} --listen-catalog= --listen-gateway= --listen-dns {}",
        server.address(),
        folder.path().display(),
        local(dns)
    );
    let _agent = Process::start(&quorate, &line);
    let found = || dig(&client, dns, "web.service.quorate");
    until("the instance is served", || found() == "10.0.0.1");

    // The deletion of these keys is one response of more than 32 MiB.
    let padding = "x".repeat(1_000_000);
    for number in 0..35 {
        put(&format!("services/{number}{padding}"), "");
    }
    let request = proto::etcdserverpb::DeleteRangeRequest {
        key: "services/".into(),
        range_end: "services0".into(),
        prev_kv: false,
    };
    let path = proto::methods::Method::DeleteRange.info().path;
    conformance::cluster::admin::call::<_, ()>(server.socket(), path, &request)
        .expect("a deletion");
    put("services/web/2", "10.0.0.2:80");
    until("only the new instance is served", || found() == "10.0.0.2");
}
