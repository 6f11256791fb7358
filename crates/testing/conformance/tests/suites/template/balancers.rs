//! nginx and HAProxy serve requests while their files are rendered and reloaded.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use conformance::server::{free_ports, http_get};
use rustix::process::{Pid, Signal, kill_process};

use super::*;

/// Neither balancer retries, so a wrong file fails a request.
const NGINX: &str = r#"daemon off; pid nginx.pid; error_log stderr; events {}
http {
  access_log off; client_body_temp_path tmp; proxy_temp_path tmp;
  fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
  upstream web {
{% for i in service("web") %}    server {{ i.address }} weight={{ i.weight }} max_fails=0;
{% endfor %}  }
  client_max_body_size {{ key("/config/max-body", "1m") }};
  server { listen 127.0.0.1:PORT; location / { proxy_next_upstream off; proxy_pass http://web; } }
}
"#;
const HAPROXY: &str = r#"global
  stats socket unix@haproxy.sock expose-fd listeners
  nbthread 1
  maxconn 100
  tune.bufsize {{ key("/config/buffer", "16384") }}
defaults
  mode http
  retries 0
  timeout connect 30s
  timeout client 30s
  timeout server 30s
listen web
  bind 127.0.0.1:PORT
{% for i in service("web") %}  server {{ i.id }} {{ i.address }} weight {{ i.weight }}
{% endfor %}"#;

/// An HTTP server that responds with its name, and its registrar.
struct Backend {
    is_healthy: Arc<AtomicBool>,
    /// Once it is set, each request gets an error.
    is_retired: Arc<AtomicBool>,
    _registrar: Process,
}

impl Backend {
    fn start(host: &Host, name: &'static str) -> Backend {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address");
        let backend = Backend {
            is_healthy: Arc::new(true.into()),
            is_retired: Arc::default(),
            _registrar: Process::spawn(&mut host.quorate(&format!(
                "service register web {address} --id {name} --check /health --check-interval 100ms"
            ))),
        };

        let is_healthy = backend.is_healthy.clone();
        let is_retired = backend.is_retired.clone();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: String = lines.take_while(|line| !line.is_empty()).collect();
                let fails = is_retired.load(Relaxed)
                    || head.starts_with("GET /health") && !is_healthy.load(Relaxed);
                let status = if fails { "503 No" } else { "200 OK" };
                let fields = "Content-Length: 1\r\nConnection: close";
                let _ = write!(stream, "HTTP/1.1 {status}\r\n{fields}\r\n\r\n{name}");
            }
        });
        backend
    }
}

/// A balancer under requests, with the `quorate template` that configures it.
struct Balancer {
    host: Host,
    template: Process,
    master: Process,
    /// The backend of each response, or what went wrong.
    results: Arc<Mutex<Vec<Result<String, String>>>>,
}

impl Balancer {
    fn start(server: &Server, source: &str, check: &str, run: &str, signal: &str) -> Balancer {
        let [port] = free_ports();
        let host = Host::new(server, &source.replace("PORT", &port.to_string()));
        let reload = format!("test ! -e pid || kill -{signal} $(cat pid)");
        let mut command = host.quorate("template source dest --debounce 300ms");
        command.args(["--check", check, "--reload", &reload]);
        let mut template = Process::spawn(command.env("ETCDCTL_COMMAND_TIMEOUT", "1s"));
        template.until("reloaded").unwrap();

        let mut command = Command::new("sh");
        command.args(["-c", &format!("exec {run}")]);
        let master = Process::spawn(command.current_dir(&host.dir));
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        wait::until(LIMIT, "it serves", || http_get(address, "/").is_ok());
        host.write("pid", master.child.id().to_string());

        let results = Arc::new(Mutex::new(Vec::new()));
        let shared = Arc::downgrade(&results);
        std::thread::spawn(move || {
            while let Some(results) = shared.upgrade() {
                let result = http_get(address, "/").and_then(|reply| match reply.status {
                    200 => Ok(reply.body),
                    _ => Err(format!("{reply:?}")),
                });
                results.lock().unwrap().push(result);
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        Balancer {
            host,
            template,
            master,
            results,
        }
    }

    /// Waits until the latest responses come from exactly these backends. None may have failed.
    #[track_caller]
    fn until_served_by(&self, names: &[&str]) {
        let start = self.results.lock().unwrap().len();
        wait::until(LIMIT, &format!("{names:?} serve"), || {
            let results = self.results.lock().unwrap().clone();
            assert_eq!(results.iter().find(|result| result.is_err()), None);
            let latest = results.iter().rev().take(20).flatten();
            results.len() >= start + 20 && BTreeSet::from_iter(latest).into_iter().eq(names)
        });
    }
}

impl Drop for Balancer {
    /// SIGKILL would leave the workers running.
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.master.child), Signal::TERM);
        let _ = self.master.child.wait();
    }
}

#[test]
fn no_request_fails_while_instances_come_fail_and_are_drained_or_the_cluster_is_down() {
    let nginx = need!(SUITE, programs::peer("nginx", "bin/nginx")).path;
    let nginx = format!("{} -e stderr -p \"$PWD\"", nginx.display());
    let haproxy = need!(SUITE, programs::peer("dns-tools", "bin/haproxy")).path;
    let haproxy = haproxy.display();
    let mut server = quorate();
    let operator = Host::new(&server, "");

    let a = Backend::start(&operator, "a");
    let mut balancers = [
        Balancer::start(
            &server,
            NGINX,
            &format!("{nginx} -t -c \"$STAGED_FILE\""),
            &format!("{nginx} -c dest"),
            "HUP",
        ),
        Balancer::start(
            &server,
            HAPROXY,
            &format!("{haproxy} -c -f \"$STAGED_FILE\""),
            &format!("{haproxy} -W -db -f dest"),
            "USR2",
        ),
    ];
    let until_served_by = |balancers: &[Balancer], names: &[&str]| {
        for balancer in balancers {
            balancer.until_served_by(names);
        }
    };
    let until_logged = |balancers: &mut [Balancer], text: &str| {
        for balancer in balancers {
            balancer.template.until(text).unwrap();
        }
    };
    let b = Backend::start(&operator, "b");
    until_served_by(&balancers, &["a", "b"]);
    let _c = Backend::start(&operator, "c");
    until_served_by(&balancers, &["a", "b", "c"]);

    a.is_healthy.store(false, Relaxed);
    until_served_by(&balancers, &["b", "c"]);
    a.is_retired.store(true, Relaxed);
    process::ok(&mut operator.quorate("service drain web b"));
    until_served_by(&balancers, &["c"]);
    b.is_retired.store(true, Relaxed);

    let files = balancers.each_ref().map(|one| one.host.read("dest"));
    put(&server, "/config/max-body", "large");
    put(&server, "/config/buffer", "large");
    until_logged(&mut balancers, "the check command failed");
    operator.ctl("del --prefix /config/");
    until_logged(&mut balancers, "the file is current again");

    let logs = balancers.each_ref().map(|one| one.template.log().len());
    server.kill();
    for (balancer, start) in balancers.iter().zip(logs) {
        wait::until(LIMIT, "the outage is logged", || {
            balancer.template.log()[start..].contains("cannot read from the cluster")
        });
    }
    until_served_by(&balancers, &["c"]);
    assert_eq!(balancers.each_ref().map(|one| one.host.read("dest")), files);

    server.start_again().expect("a restart");
    let _d = Backend::start(&operator, "d");
    until_served_by(&balancers, &["c", "d"]);
}
