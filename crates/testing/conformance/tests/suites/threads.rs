//! The number of connection threads follows the settings, and a client gets no less with more of them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use conformance::grpc::{self, Grpc};
use conformance::server::{Launch, metric};
use conformance::{cpus, need, programs, wait};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;

const SUITE: &str = "threads";

fn launch(flags: &str) -> Launch {
    Launch::new(&need!(SUITE, programs::quorate())).flags(flags.split(' '))
}

/// Starts a member, and counts its connection threads.
fn client_threads(launch: Launch) -> usize {
    let server = launch.start();
    let tasks = std::fs::read_dir(format!("/proc/{}/task", server.pid().expect("it runs")));
    let tasks = tasks.expect("procfs").flatten();
    let names = tasks.filter_map(|task| std::fs::read_to_string(task.path().join("comm")).ok());
    names.filter(|name| name.starts_with("client-")).count()
}

#[test]
fn the_option_overrides_gomaxprocs_and_the_memory_limit() {
    let count = |flags| client_threads(launch(flags).environment("GOMAXPROCS", "11"));
    assert_eq!(count("--memory-limit=4GiB"), 11);
    assert_eq!(count("--memory-limit=256MiB"), 2);
    assert_eq!(count("--memory-limit=256MiB --client-threads=5"), 5);
}

/// This also shows that `QUORATE_CPUS` has an effect on this machine.
#[test]
#[ignore = "needs a dynamically linked binary, and no CPU quota"]
fn the_default_is_one_thread_per_cpu_up_to_eight() {
    for (count, expected) in [(3, 3), (64, 8)] {
        let launch = launch("--memory-limit=16GiB")
            .environment("GOMAXPROCS", "")
            .environment("LD_PRELOAD", &cpus::build_library(count));
        assert_eq!(client_threads(launch), expected, "{count} CPUs");
    }
}

#[test]
fn one_connection_has_hundreds_of_writes_pending_beside_idle_threads() {
    let is_slow = Arc::new(AtomicBool::new(false));
    let delay = {
        let is_slow = is_slow.clone();
        move |_: &slow_syncs::Call| Duration::from_secs(is_slow.load(Ordering::Relaxed).into())
    };
    let start = || launch("--client-threads=64 --memory-limit=4GiB").start();
    let server = slow_syncs::with(delay, start).expect("a seccomp filter");
    is_slow.store(true, Ordering::Relaxed);

    grpc::block_on(async {
        let client = Grpc::connect(server.socket()).await.expect("a connection");
        for _ in 0..400 {
            let client = client.clone();
            tokio::spawn(async move { while client.put("key", vec![0; 6_000]).await.is_ok() {} });
        }
        wait::until(Duration::from_secs(60), "300 writes are pending", || {
            metric(server.socket(), "etcd_server_proposals_pending") >= 300
        });
    });
}

/// The connection thread handles some of these requests itself, and queues others for the hub.
#[test]
fn watch_requests_keep_their_order_while_writes_occupy_the_hub() {
    const WATCHERS: i64 = 500;
    let server = launch("--client-threads=8").start();
    grpc::block_on(async {
        let writer = Grpc::connect(server.socket()).await.expect("a connection");
        tokio::spawn(async move { while writer.put("other", "").await.is_ok() {} });

        let client = Grpc::connect(server.socket()).await.expect("a connection");
        let mut stream = client.open(grpc::WATCH).await.expect("a stream");
        for watch_id in 0..WATCHERS {
            let create = RequestUnion::CreateRequest(pb::WatchCreateRequest {
                key: "key".into(),
                ..Default::default()
            });
            let cancel = RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id });
            for request_union in [Some(create), Some(cancel)] {
                stream
                    .send(&pb::WatchRequest { request_union })
                    .await
                    .expect("sent");
            }
        }

        for number in 0..2 * WATCHERS {
            let response = stream.next::<pb::WatchResponse>().await;
            let response = response.expect("an open stream").expect("a response");
            assert_eq!(
                (response.watch_id, response.canceled),
                (number / 2, number % 2 == 1)
            );
        }
    });
}
