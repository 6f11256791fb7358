//! Programs of other projects: Patroni, which keeps a PostgreSQL available, by the v2 API and by the
//! JSON gateway of v3; confd, which writes files from keys of v2; and the integration tests of
//! python-etcd.

use conformance::cluster::Plan;
use conformance::ctl::Ctl;
use conformance::need;
use conformance::programs::{self, Program};
use conformance::server::{Launch, free_ports, http, http_get, http_with};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Time limit for each step. The longest one is a failover: Patroni waits for the end of the
/// leader's key, which lives for at least 20 seconds.
const TIMEOUT: Duration = Duration::from_secs(60);

/// PostgreSQL refuses to run as root, so the tests of root run it as this user: nobody.
const USER: u32 = 65534;

/// Counts the followers. While a new one copies the data, its copying program streams as well.
const STREAMING: &str = "select count(*) from pg_stat_replication \
    where state = 'streaming' and application_name <> 'pg_basebackup'";

#[test]
#[ignore = "CI runs it with the v3 API"]
fn patroni_fails_over_a_postgresql() {
    fail_over("Patroni", "--enable-v2", "etcd", &[]);
}

/// Patroni as a user whose role has only the keys of its cluster.
#[test]
fn patroni_fails_over_a_postgresql_by_the_v3_api() {
    let lines = [
        "user add root:secret",
        "role add patroni",
        "role grant-permission --prefix patroni readwrite /service/main/",
        "user add pat:rony",
        "user grant-role pat patroni",
        "auth enable",
    ];
    fail_over("Patroni by v3", "--enable-v2=false", "etcd3", &lines);
}

/// Lets the leaders of the database and of our cluster fail, and come back. `kind` is Patroni's name
/// of the API. `lines` for etcdctl create the user `pat`, if there are any.
fn fail_over(suite: &str, flag: &str, kind: &str, lines: &[&str]) {
    let patroni = need!(suite, programs::peer("patroni", "patroni/__main__.py"));
    let postgres = need!(suite, programs::peer("postgresql", "bin/postgres"));
    let program = need!(suite, programs::under_test());
    let plan = Plan::new(&[program.clone(), program.clone(), program]);
    let cluster = plan.flags([flag]).start();
    let mut cluster = cluster.unwrap_or_else(|why| panic!("{why}"));
    let members: Vec<String> = cluster.addresses().iter().map(|a| a.to_string()).collect();
    let quorate = need!(suite, programs::quorate());
    let ctl = Ctl::ours(&quorate, members[0].clone());
    for line in lines {
        let answer = ctl.run(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(answer.code, 0, "{line}: {answer:?}");
    }
    let user = match lines {
        [] => "",
        _ => ", username: pat, password: rony",
    };
    let store = format!("{kind}: {{hosts: '{}'{user}}}", members.join(","));
    let scratch = tempfile::tempdir().expect("a folder");
    let mut nodes = ["one", "two"].map(|name| {
        let folder = scratch.path().join(name);
        Node::new(name, &folder, [&patroni, &postgres], &store)
    });
    nodes.iter_mut().for_each(Node::start);

    wait("a PostgreSQL that leads, and one that follows", || {
        nodes.iter().any(|node| node.is_followed())
    });
    if !nodes[0].is_followed() {
        nodes.swap(0, 1);
    }
    let [first, second] = &mut nodes;
    let made = first.sql("create table said (word text); insert into said values ('before')");
    made.expect("the leader takes writes");
    wait("the row is at the follower", || {
        second.sql("select word from said").as_deref() == Ok("before")
    });

    // As if a machine had failed that runs the leaders of both.
    let leads = |address: &SocketAddr| {
        let metrics = http_get(*address, "/metrics").expect("an answer");
        metrics.body.contains("\netcd_server_is_leader 1\n")
    };
    let mut leader = 0;
    wait("a member leads", || {
        let found = cluster.addresses().iter().position(leads);
        found.inspect(|index| leader = *index).is_some()
    });
    first.kill();
    cluster.kill(leader);
    wait("the other PostgreSQL takes writes", || {
        second.sql("insert into said values ('after')").is_ok()
    });
    let rows = second.sql("select word from said");
    assert_eq!(rows.as_deref(), Ok("before\nafter"));

    cluster.start_again(leader).expect("the member starts");
    first.start();
    wait("the failed PostgreSQL follows", || second.is_followed());

    let wish = format!(
        r#"{{"leader":"{}","candidate":"{}"}}"#,
        second.name, first.name
    );
    wait("the first PostgreSQL leads again, as asked", || {
        let _ = http(local(second.api), "POST", "/switchover", &wish);
        first.sql("insert into said values ('again')").is_ok()
    });
    let rows = first.sql("select word from said");
    assert_eq!(rows.as_deref(), Ok("before\nafter\nagain"));
}

#[test]
fn confd_writes_a_file_anew_when_a_key_changes() {
    let suite = "confd";
    let confd = need!(suite, programs::peer("confd", "confd"));
    let program = need!(suite, programs::under_test());
    let server = Launch::new(&program).flags(["--enable-v2"]).start();
    let put = |key: &str, value: &str| {
        let (path, form) = (format!("/v2/keys/web/{key}"), format!("value={value}"));
        let kind = "Content-Type: application/x-www-form-urlencoded\r\n";
        let reply = http_with(server.socket(), "PUT", &path, kind, &form).expect("an answer");
        assert!(matches!(reply.status, 200 | 201), "{reply:?}");
    };
    let scratch = tempfile::tempdir().expect("a folder");
    let written = scratch.path().join("web.conf");
    for (name, text) in [
        (
            "conf.d/web.toml",
            format!("[template]\nsrc = \"web.tmpl\"\ndest = {written:?}\nkeys = [\"/web\"]\n"),
        ),
        (
            "templates/web.tmpl",
            "{{range getvs \"/web/servers/*\"}}server {{.}}\n{{end}}port {{getv \"/web/port\"}}\n"
                .into(),
        ),
    ] {
        let path = scratch.path().join(name);
        std::fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
        std::fs::write(path, text).expect("a file");
    }
    let run = |mode: &str| {
        let node = format!("http://{}", server.address());
        let mut command = Command::new(&confd.path);
        command.args([mode, "-backend", "etcd", "-node", &node, "-confdir"]);
        command.arg(scratch.path()).spawn().expect("confd starts")
    };
    let expect = |text: &str| {
        wait(&format!("the file has {text:?}"), || {
            std::fs::read_to_string(&written).is_ok_and(|found| found == text)
        });
    };

    put("port", "80");
    put("servers/a", "10.0.0.1");
    let once = run("-onetime").wait().expect("an end");
    assert!(once.success(), "{once}");
    expect("server 10.0.0.1\nport 80\n");

    let _running = Killed(run("-watch"));
    for (key, value, text) in [
        ("servers/b", "b", "server 10.0.0.1\nserver b\nport 80\n"),
        ("port", "81", "server 10.0.0.1\nserver b\nport 81\n"),
    ] {
        // confd misses a change between its read and its next watch.
        wait("confd watches", || {
            let stats = http_get(server.socket(), "/v2/stats/store").expect("an answer");
            stats.body.contains("\"watchers\":1}")
        });
        put(key, value);
        expect(text);
    }
}

/// The tests start clusters themselves, on fixed ports, and mostly sleep. So all classes run at
/// once, each in a network namespace of its own.
#[test]
#[ignore = "takes a minute"]
fn python_etcd_passes_its_own_integration_tests() {
    let suite = "python-etcd's tests";
    let library = need!(suite, programs::peer("python-etcd", "etcd/client.py"));
    let runner = need!(
        suite,
        programs::peer("python-etcd-tests", "nose/__main__.py")
    );
    let program = need!(suite, programs::quorate());
    let isolated = || {
        let mut command = Command::new("unshare");
        // The members end with the first process of the namespace.
        command.args(["--net", "--pid", "--kill-child", "sh", "-c"]);
        command.args(["ip link set lo up && exec \"$@\"", "sh"]);
        command
    };
    let probe = isolated().arg("true").status();
    let probe = probe.ok().filter(|status| status.success());
    need!(suite, probe.ok_or("no namespaces"));

    let scratch = tempfile::tempdir().expect("a folder");
    std::os::unix::fs::symlink(&program.path, scratch.path().join("etcd")).expect("a link");
    let path = std::env::var("PATH").expect("a search path");
    let path = format!("{}:{path}", scratch.path().display());
    let folders = [&library, &runner].map(|peer| peer.path.ancestors().nth(2).expect("a folder"));
    // The tests sign with SHA-1, which their own OpenSSL refuses by default, whatever the server.
    let settings = scratch.path().join("openssl.cnf");
    let text = "openssl_conf = a\n[a]\nssl_conf = b\n[b]\nsystem_default = c\n\
        [c]\nCipherString = DEFAULT:@SECLEVEL=0\n";
    std::fs::write(&settings, text).expect("a file");
    // They also rely on a name and defaults that later versions of Python have dropped. Their own
    // certificates lack the extensions that strict verification requires.
    let nose = "import multiprocessing, nose, unittest, urllib3\n\
        urllib3.util.ssl_.VERIFY_X509_STRICT = 0\n\
        multiprocessing.set_start_method('fork')\n\
        unittest.TestCase.assertEquals = unittest.TestCase.assertEqual\n\
        nose.main()";
    let classes = [
        ("test_simple:TestSimple", 6),
        ("test_simple:TestErrors", 3),
        ("test_simple:TestClusterFunctions", 4),
        ("test_simple:TestWatch", 4),
        ("test_ssl:TestEncryptedAccess", 3),
        ("test_ssl:TestClientAuthenticatedAccess", 1),
    ];
    let running = classes.map(|(class, count)| {
        let log = scratch.path().join(class);
        let output = File::create(&log).expect("a file");
        let child = isolated()
            .args(["timeout", "300", "python3", "-B", "-c", nose])
            .arg(format!("etcd.tests.integration.{class}"))
            .current_dir(scratch.path())
            .env("PATH", &path)
            .env("PYTHONPATH", std::env::join_paths(folders).expect("paths"))
            .env("OPENSSL_CONF", &settings)
            .env("TMPDIR", scratch.path())
            .env("ETCD_LOG_LEVEL", "error")
            .stdout(output.try_clone().expect("a file"))
            .stderr(output)
            .spawn();
        (Killed(child.expect("Python starts")), log, count)
    });
    for (mut child, log, count) in running {
        let status = child.0.wait().expect("an end");
        let said = std::fs::read_to_string(log).expect("text");
        let is_whole = said.contains(&format!("Ran {count} test"));
        assert!(status.success() && is_whole, "{status}\n{said}");
    }
}

/// A PostgreSQL and its Patroni, as on a machine of their own.
struct Node {
    name: &'static str,
    folder: PathBuf,
    /// The folder with PostgreSQL's programs.
    programs: PathBuf,
    library: PathBuf,
    /// Port of PostgreSQL.
    port: u16,
    /// Port of Patroni's own API.
    api: u16,
    patroni: Option<Killed>,
}

impl Node {
    /// Writes the settings into the new folder `folder`.
    fn new(
        name: &'static str,
        folder: &Path,
        [patroni, postgres]: [&Program; 2],
        store: &str,
    ) -> Node {
        let above = |path: &Path, count| path.ancestors().nth(count).expect("a folder").to_owned();
        let [port, api] = free_ports();
        let node = Node {
            name,
            folder: folder.to_owned(),
            programs: above(&postgres.path, 1),
            library: above(&patroni.path, 2),
            port,
            api,
            patroni: None,
        };
        std::fs::create_dir(folder).expect("a folder");
        std::fs::write(node.settings(), node.text_of_settings(store)).expect("a file");
        if geteuid().is_root() {
            std::os::unix::fs::chown(folder, Some(USER), Some(USER)).expect("a new owner");
        }
        node
    }

    fn settings(&self) -> PathBuf {
        self.folder.join("patroni.yml")
    }

    fn data(&self) -> PathBuf {
        self.folder.join("data")
    }

    /// `store` is the setting of the API and its servers. The times are the shortest that Patroni accepts.
    fn text_of_settings(&self, store: &str) -> String {
        let Node {
            name, port, api, ..
        } = self;
        let (data, programs) = (self.data(), &self.programs);
        let passwords = self.folder.join("passwords");
        format!(
            "scope: main
name: {name}
{store}
restapi: {{listen: '127.0.0.1:{api}', connect_address: '127.0.0.1:{api}'}}
watchdog: {{mode: 'off'}}
bootstrap:
  dcs:
    ttl: 20
    loop_wait: 1
    retry_timeout: 3
    postgresql:
      use_pg_rewind: true
      parameters: {{max_connections: 25, shared_buffers: 8MB, fsync: 'off'}}
  initdb: [{{encoding: UTF8}}, {{locale: C}}, {{auth: trust}}, no-sync]
postgresql:
  listen: 127.0.0.1:{port}
  connect_address: 127.0.0.1:{port}
  data_dir: {data:?}
  bin_dir: {programs:?}
  pgpass: {passwords:?}
  authentication:
    superuser: {{username: postgres}}
    replication: {{username: replicator}}
  parameters: {{unix_socket_directories: ''}}
  pg_hba: [host all all 127.0.0.1/32 trust, host replication all 127.0.0.1/32 trust]
"
        )
    }

    fn start(&mut self) {
        let mut log = File::options();
        log.create(true).append(true);
        let log = log.open(self.folder.join("log")).expect("a log");
        let mut command = Command::new("python3");
        if geteuid().is_root() {
            // The programs may lie in a folder that only root can enter.
            command = Command::new("setpriv");
            command.args([format!("--reuid={USER}"), format!("--regid={USER}")]);
            command.args(["--clear-groups", "--inh-caps=+dac_override"]);
            command.args(["--ambient-caps=+dac_override", "python3"]);
        }
        command.args(["-B", "-m", "patroni"]).arg(self.settings());
        command.env("PYTHONPATH", &self.library);
        command.current_dir(&self.folder).stdin(Stdio::null());
        command.stdout(log.try_clone().expect("a log")).stderr(log);
        self.patroni = Some(Killed(command.spawn().expect("Patroni starts")));
    }

    /// Ends both programs with SIGKILL.
    fn kill(&mut self) {
        self.patroni = None;
        if let Some(postgres) = self.postgres() {
            kill_process(postgres, Signal::KILL).expect("PostgreSQL was running");
        }
    }

    /// The process id of PostgreSQL while it runs. Its file stays when it is killed.
    fn postgres(&self) -> Option<Pid> {
        let file = std::fs::read_to_string(self.data().join("postmaster.pid")).ok()?;
        let pid: i32 = file.lines().next()?.parse().ok()?;
        let command = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
        let is_ours = command.contains(self.data().to_str().expect("UTF-8"));
        is_ours.then(|| Pid::from_raw(pid)).flatten()
    }

    /// The rows, or what PostgreSQL says against it.
    fn sql(&self, statement: &str) -> Result<String, String> {
        let mut psql = Command::new(self.programs.join("psql"));
        psql.args(["-XAtq", "-v", "ON_ERROR_STOP=1", "-h", "127.0.0.1"]);
        psql.args(["-U", "postgres", "-p", &self.port.to_string(), "-c"]);
        let done = psql.arg(statement).output().expect("psql starts");
        let text = |bytes| String::from_utf8_lossy(bytes).trim_end().to_owned();
        match done.status.success() {
            true => Ok(text(&done.stdout)),
            false => Err(text(&done.stderr)),
        }
    }

    /// Whether the other PostgreSQL receives the changes of this one.
    fn is_followed(&self) -> bool {
        self.sql(STREAMING).as_deref() == Ok("1")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.folder.join("log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let end = lines[lines.len().saturating_sub(60)..].join("\n");
            eprintln!("the log of node {} ends:\n{end}", self.name);
        }
        self.patroni = None;
        // After SIGQUIT it ends at once, but leaves no shared memory behind.
        if let Some(postgres) = self.postgres() {
            let _ = kill_process(postgres, Signal::QUIT);
        }
        let until = Instant::now() + Duration::from_secs(10);
        while self.postgres().is_some() && Instant::now() < until {
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

/// A program that is killed when it is dropped.
struct Killed(Child);

impl Drop for Killed {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn local(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

#[track_caller]
fn wait(what: &str, is_so: impl FnMut() -> bool) {
    conformance::wait::until(TIMEOUT, what, is_so);
}
