//! What a member does to the process around it. Each test runs in a process of its own.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate::messages::MemberListRequest;
use quorate::{Config, ErrorKind, Server};
use tracing::field::Field;
use tracing::span;

use super::{corrupt_data, ready, soon, watch_of};

/// Runs the calling test again in a new process, which must write nothing to standard error. Returns
/// whether this is that process.
fn is_alone(variables: &[(&str, &str)]) -> bool {
    if std::env::var_os("QUORATE_ALONE").is_some() {
        return true;
    }
    let thread = std::thread::current();
    let done = Command::new(std::env::current_exe().expect("this program"))
        .args(["--exact", thread.name().expect("the test's name")])
        .env("QUORATE_ALONE", "1")
        .envs(variables.iter().copied())
        .output()
        .expect("it starts");
    let output = String::from_utf8_lossy(&done.stdout);
    assert!(output.contains("ok. 1 passed"), "{output}");
    assert_eq!(String::from_utf8_lossy(&done.stderr), "");
    false
}

/// The file descriptors and the threads of this process, and its handlers of signals.
fn resources() -> BTreeSet<String> {
    let list = |folder| {
        let entries = std::fs::read_dir(folder).expect("procfs");
        entries
            .map(|entry| entry.expect("an entry").path())
            .collect::<Vec<_>>()
    };
    let files = list("/proc/self/fd").into_iter();
    let files = files.filter_map(|fd| Some(format!("{fd:?}: {:?}", fd.read_link().ok()?)));
    let name = |task: &std::path::Path| std::fs::read_to_string(task.join("comm")).ok();
    let threads = list("/proc/self/task").into_iter();
    let threads = threads.filter_map(|task| Some(format!("{task:?}: {}", name(&task)?)));
    let status = std::fs::read_to_string("/proc/self/status").expect("procfs");
    let handlers = status.lines().filter(|line| line.starts_with("SigCgt"));
    files
        .chain(threads)
        .chain(handlers.map(String::from))
        .collect()
}

/// The kernel lists a thread for a moment after it was joined.
#[track_caller]
fn assert_nothing_left(before: &BTreeSet<String>) {
    let deadline = Instant::now() + Duration::from_millis(300);
    while resources() != *before && Instant::now() < deadline {
        std::thread::yield_now();
    }
    assert_eq!(resources(), *before);
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs procfs")]
async fn nothing_is_left_after_a_stop_a_failed_start_or_a_fault() {
    if !is_alone(&[]) {
        return;
    }
    let folder = tempfile::tempdir().expect("a folder");
    let path = |name| folder.path().join(name);
    std::fs::write(path("key"), "a secret of enough bytes").expect("written");
    let token = format!("jwt,sign-method=HS256,priv-key={}", path("key").display());
    let socket = format!("unix://{}", path("socket").display());
    // With all options that start a thread, and with ticks so rare that no thread may wait for one.
    let config = Config::local(path("data"))
        .set(
            "listen-client-urls",
            format!("http://127.0.0.74:0,{socket}"),
        )
        .set("listen-peer-urls", "http://127.0.0.74:0")
        .set("auth-token", token)
        .set("audit-log", path("audit"))
        .set("enable-distributed-tracing", "true")
        .set("distributed-tracing-sampling-rate", "0");
    let before = resources();

    let slow = config.clone().set("heartbeat-interval", "10000");
    let server = ready(slow.set("election-timeout", "50000")).await;
    assert!(path("socket").exists() && resources().len() > before.len() + 20);
    // These outlive the member.
    let client = server.client();
    let _watch = client.watch(watch_of("k")).await.expect("created");
    // The newest records stay in memory, also after a start.
    for key in ["k", "l", "m", "n", "o"] {
        client.put(key, vec![7; 1 << 20]).await.expect("put");
    }
    let config = config
        .set("listen-client-urls", server.client_urls().join(","))
        .set("listen-peer-urls", server.peer_urls().join(","));
    let begun = Instant::now();
    server.stop().expect("it stops");
    assert!(begun.elapsed() < Duration::from_secs(5));
    assert_nothing_left(&before);
    assert!(!path("socket").exists());
    let audit = std::fs::read_to_string(path("audit")).expect("a file");
    assert!(audit.contains("KV/Put"), "{audit}");

    // This start fails with its sockets bound.
    let failed = Server::start(config.clone().set("data-dir", path("key")));
    assert_eq!(failed.expect_err("a file").kind(), ErrorKind::Data);
    assert_nothing_left(&before);
    assert!(!path("socket").exists());

    let server = ready(config).await;
    corrupt_data(&path("data"));
    assert!(server.client().get("k").await.is_err(), "it is damaged");
    let fault = soon(server.ended()).await;
    assert_eq!(fault.kind(), ErrorKind::Fault, "{fault}");
    assert_nothing_left(&before);
    assert!(!path("socket").exists());
    assert_eq!(server.ready().await, Err(fault.clone()));
    assert_eq!(server.stop(), Err(fault));
}

/// Collects the fields of all events.
#[derive(Clone, Default)]
struct Collector(Arc<Mutex<String>>);

impl tracing::Subscriber for Collector {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        *metadata.level() <= tracing::Level::INFO
    }
    fn event(&self, event: &tracing::Event<'_>) {
        let mut text = self.0.lock().expect("no panic");
        event
            .record(&mut |name: &Field, value: &dyn Debug| *text += &format!("{name}={value:?}\n"));
    }
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

#[tokio::test]
async fn variables_count_only_on_request_and_the_log_and_the_service_manager_are_the_programs() {
    let folder = tempfile::tempdir().expect("a folder");
    let manager = folder.path().join("manager");
    let notices = UnixDatagram::bind(&manager).expect("a socket");
    let manager = manager.to_str().expect("UTF-8");
    if !is_alone(&[("ETCD_NAME", "variable"), ("NOTIFY_SOCKET", manager)]) {
        notices.set_nonblocking(true).expect("a socket");
        notices.recv(&mut [0; 64]).expect_err("no notice");
        return;
    }
    let name_with = async |config| {
        let server = ready(config).await;
        let list = server.client().call(MemberListRequest::default()).await;
        list.expect("the members").members.remove(0).name
    };
    let local = |name| Config::local(folder.path().join(name));
    assert_eq!(name_with(local("a")).await, "default");
    let log = Collector::default();
    tracing::subscriber::set_global_default(log.clone()).expect("the library has installed none");
    assert_eq!(name_with(local("b").with_environment()).await, "variable");
    let log = log.0.lock().expect("no panic");
    for text in [
        "message=starting an etcd server",
        r#""name":"variable""#,
        "message=ready to serve client requests",
        "message=closed etcd server",
    ] {
        assert!(log.contains(text), "{text}: {log}");
    }
}
