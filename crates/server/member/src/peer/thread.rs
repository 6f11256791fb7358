//! The thread that serves the peer port and exchanges raft messages with other members.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use config::Config;
use state::membership::Member as ClusterMember;
use tokio::sync::oneshot;
use tokio::task::LocalSet;
use transport::dial::Dialer;
use transport::listen::Listener;
use transport::url::Url;

use super::rafthttp::{RaftHttp, Timeouts};
use super::server::{self, Ports};
use crate::Member;
use crate::threads::snapshots::SnapshotReceiver;

/// Time limit for the thread to end.
const STOP: Duration = Duration::from_secs(2);

/// Configuration of the peer connections.
#[derive(Clone, Debug)]
pub struct Options {
    /// Peer URLs advertised to other members.
    pub advertise: Vec<Url>,
    pub timeouts: Timeouts,
    pub dialer: Dialer,
    /// Members of the cluster that this one joins, as another member listed them. Used until the
    /// first membership is applied.
    pub known: Vec<ClusterMember>,
}

impl Options {
    pub fn new(config: &Config, dialer: Dialer, known: Vec<ClusterMember>) -> Options {
        Options {
            advertise: config.urls.advertise_peer.clone(),
            dialer,
            timeouts: Timeouts {
                read: config.raft.read_timeout,
                write: config.raft.write_timeout,
            },
            known,
        }
    }
}

/// The thread that exchanges messages with other members.
pub struct Peers {
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl Peers {
    /// Starts to accept connections from peers, and to connect to every member. Snapshots
    /// from peers go to `snapshots`.
    ///
    /// # Errors
    /// The operating system refused a thread.
    pub fn start(
        options: Options,
        member: Arc<Member>,
        snapshots: SnapshotReceiver,
        ports: Ports,
    ) -> io::Result<Peers> {
        let Ports {
            runtime, listeners, ..
        } = ports;
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::Builder::new()
            .name("peers".into())
            .spawn(move || {
                let local = LocalSet::new();
                local.spawn_local(machine::allocator_trim::give_when_asked());
                local.block_on(
                    &runtime,
                    run(options, (member, snapshots), listeners, stopped),
                );
            })?;
        Ok(Peers { stop, thread })
    }

    /// Ends all connections. Waits at most [`STOP`] for the thread.
    pub fn stop(self) {
        drop(self.stop);
        let deadline = std::time::Instant::now() + STOP;
        while !self.thread.is_finished() && std::time::Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

async fn run(
    options: Options,
    (member, snapshots): (Arc<Member>, SnapshotReceiver),
    listeners: Vec<(Listener, Url)>,
    stopped: oneshot::Receiver<()>,
) {
    let Options {
        advertise,
        timeouts,
        dialer,
        known,
    } = options;
    let raft = RaftHttp::new(member.clone(), snapshots, &advertise, dialer, timeouts);
    let serving = listeners.into_iter().map(|(listener, url)| {
        server::accept_for_ever(
            listener,
            url,
            member.clone(),
            known.clone(),
            raft.handlers(),
            timeouts.write,
        )
    });
    // Dropping the local set, when this returns, ends every connection.
    tokio::select! {
        _ = stopped => {}
        () = raft.follow_membership(&known) => {}
        _ = futures_util::future::join_all(serving) => {}
    }
}
