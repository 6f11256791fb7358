//! Automatic renewal, and the rotation of the CAs.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread::JoinHandle;

use conformance::grpc::{self, Failure};
use conformance::suite;

use super::*;

/// Writes in turn over one lasting connection and over new ones, and stops at the first failure.
/// The lasting one is replaced when the certificate is, because it would end with it.
struct Writer {
    count: Arc<AtomicU64>,
    thread: JoinHandle<Result<(), Failure>>,
}

impl Writer {
    fn start(dir: PathBuf, to: SocketAddr) -> Writer {
        let count = Arc::new(AtomicU64::new(0));
        let shared = Arc::downgrade(&count);
        let work = async move {
            let mut certificate = read(dir.join("client.crt"));
            let mut lasting = Identity::client(&dir).connect(to).await?;
            while let Some(count) = shared.upgrade() {
                let current = read(dir.join("client.crt"));
                if current != certificate {
                    certificate = current;
                    lasting = Identity::client(&dir).connect(to).await?;
                }
                lasting.put("/shop/lasting", "").await?;
                Identity::client(&dir)
                    .connect(to)
                    .await?
                    .put("/shop/new", "")
                    .await?;
                count.fetch_add(2, Relaxed);
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            Ok(())
        };
        Writer {
            count,
            thread: std::thread::spawn(|| grpc::block_on(work)),
        }
    }

    /// Waits until it has used the current files.
    fn advance(&self) {
        let goal = self.count.load(Relaxed) + 4;
        wait::until(LIMIT, "writes", || {
            self.thread.is_finished() || self.count.load(Relaxed) >= goal
        });
    }

    fn stop(self) -> u64 {
        self.advance();
        let count = self.count.load(Relaxed);
        drop(self.count);
        self.thread
            .join()
            .expect("a writer")
            .expect("no request fails");
        count
    }
}

fn until_renewed(nodes: &[Member]) {
    let names = ["m/pki/peer.pem", "m/pki/server.pem", "m/admin/client.crt"];
    let paths = nodes
        .iter()
        .flat_map(|node| names.map(|name| node.path(name)));
    let old: Vec<_> = paths.map(|path| (read(&path), path)).collect();
    wait::until(LIMIT, "a renewal", || {
        old.iter().all(|(text, path)| read(path) != *text)
    });
}

fn renew_and_rotate_under_load(lifetime: &str, renewals: usize) {
    // An election on a busy machine would fail requests too.
    let timing = "--set ETCD_ELECTION_TIMEOUT=5000";
    let mut nodes = [1, 2, 3].map(Member::at);
    nodes[0].start(&format!("init --cert-lifetime {lifetime} {timing}"));
    for index in 1..3 {
        let token = nodes[0].token();
        nodes[index].start(&format!("join {token} {timing}"));
    }
    let [one, two, three] = &nodes;
    let old = one.issue("shop");
    let writers = nodes.iter().flat_map(|node| {
        assert_eq!(node.list("cert").len(), 1);
        [one.path("shop"), node.path("m/admin")].map(|dir| Writer::start(dir, node.socket()))
    });
    let writers: Vec<_> = writers.collect();
    for round in 0..renewals {
        for node in nodes.iter().cycle().take(12) {
            node.token();
        }
        if round == renewals / 2 {
            two.ok("cert rotate-ca --dir m");
            writers.iter().for_each(Writer::advance);
            three.fails("cert rotate-ca --finish --dir m", "old CA: shop");
            one.ok("cert renew shop --dir m");
            writers.iter().for_each(Writer::advance);
            finish_rotation(three);
        }
        until_renewed(&nodes);
    }
    let count: u64 = writers.into_iter().map(Writer::stop).sum();
    suite::note(&format!(
        "{renewals} renewals and a CA rotation: {count} requests, none failed"
    ));
    assert!(nodes.iter().all(|node| old.is_locked_out(node)));
    nodes[2].restart();
    nodes[2].until_healthy();
}

#[test]
fn no_request_fails_during_renewals_and_a_ca_rotation() {
    renew_and_rotate_under_load("10s", 3);
}

#[test]
#[ignore = "takes five minutes"]
fn no_request_fails_during_ten_renewals_of_one_minute_certificates() {
    renew_and_rotate_under_load("1m", 10);
}

#[test]
fn members_renew_without_a_quorum_after_all_were_off_past_the_expiry() {
    let mut nodes: [Member; 2] = cluster("--cert-lifetime 10s");
    nodes[0].ctl("put a b");
    nodes.iter_mut().for_each(Member::kill);
    let (root, peer) = (nodes[0].identity("m/admin"), Identity::peer(&nodes[1]));
    outlast(10);
    nodes[0].respawn();
    let is_served =
        || Identity::peer(&nodes[0]).status(nodes[0].peer_socket(), "GET /version") == Some(200);
    wait::until(LIMIT, "a valid certificate", is_served);
    until_renewed(&nodes[..1]);
    until_renewed(&nodes[..1]);
    assert!(
        is_served(),
        "the certificate of the start has been replaced"
    );
    assert_eq!(peer.status(nodes[0].peer_socket(), "GET /version"), None);
    nodes[1].respawn();
    for node in &mut nodes {
        node.ready();
        assert_eq!(node.ctl("get a"), "a\nb\n");
        assert!(root.is_locked_out(node));
    }
}
