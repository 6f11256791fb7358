//! Exchanges raft messages and snapshots with other members, in etcd's peer protocol.
//!
//! All of it runs on one thread. Every member takes both sides of each of these requests:
//!
//! ```text
//!   sender        request                                  receiver     purpose
//!   stream_in     GET  /raft/stream/{msgapp,message}/<id>  stream_out   messages, in the answer
//!   pipeline      POST /raft                               serve        a message without a stream
//!   snapshot_out  POST /raft/snapshot                      snapshot_in  state for one far behind
//!   probe         GET  /raft/probing                       serve        round trip and clock
//! ```
//! Any thread can send: it puts messages into the peer's queue
//! ([`PeerQueues`](crate::links::queues::PeerQueues)). Received messages go to the replica.
//! [`handlers`] answers the other requests on the peer port, which members make with
//! [`requests`](crate::links::requests).
//!
//! The peers follow the published membership. A new member, for example, is in the leader's
//! membership before the leader is in its own. It answers such an unknown member through a pipeline
//! until the membership arrives.
//!
//! Start with [`Peers::start`]. Messages are encoded in [`codec`](crate::links::codec). Source:
//! upstream `server/etcdserver/api/rafthttp`.

mod body;
mod client;
pub mod handlers;
mod headers;
mod pipeline;
mod probe;
mod report;
mod rows;
mod running;
mod serve;
mod snapshot_in;
mod snapshot_out;
mod stream_in;
mod stream_out;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use state::membership::{Member as ClusterMember, id_to_hex};
use tokio::sync::oneshot;
use tokio::task::LocalSet;

use crate::Member;
use crate::threads::snapshots::SnapshotReceiver;
use config::Config;
use transport::dial::Dialer;
use transport::listen::{Listener, Security, SocketOptions};
use transport::tls::{Acceptor, Address, TlsIdentity};
use transport::url::Url;

pub use body::Body;
use client::Timeouts;
use headers::Own;
use running::{Context, Running};

/// Most unknown members that are answered at the same time. Answers to others are dropped.
const STRANGERS_MAX: usize = 16;
/// Bounds TLS handshakes as if a listener had this many connections: at most half may be pending.
const HANDSHAKES_MAX: usize = 256;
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

/// Listeners for the peer URLs, and the event loop that will serve them.
pub struct Ports {
    runtime: tokio::runtime::Runtime,
    listeners: Vec<(Listener, Url)>,
}

impl Ports {
    /// Binds the configured peer URLs. Connections wait until [`Peers::start`].
    ///
    /// # Errors
    /// An address is in use or does not exist. Scripts look for the text.
    pub fn bind(config: &Config) -> Result<Ports, String> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|why| format!("no event loop: {why}"))?;
        let options = SocketOptions {
            reuse_port: config.socket.reuse_port,
        };
        let mut listeners = Vec::new();
        for url in &config.urls.listen_peer {
            let listener = runtime.block_on(Listener::bind(url, options))?;
            listeners.push((listener, url.clone()));
        }
        Ok(Ports { runtime, listeners })
    }

    /// Enables TLS for the listeners with an `https` URL.
    ///
    /// # Errors
    /// There is no certificate to serve with.
    pub fn secure(&mut self, side: &Arc<TlsIdentity>) -> Result<(), String> {
        for (listener, url) in self.listeners.iter_mut().filter(|(_, url)| url.is_tls()) {
            let acceptor = Acceptor::new(side.clone(), Address::Checked, HANDSHAKES_MAX)
                .map_err(|why| format!("cannot listen on TLS for {}: {why}", url.host_port()))?;
            listener.secure(Security::Tls(acceptor));
        }
        Ok(())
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
        let Ports { runtime, listeners } = ports;
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::Builder::new()
            .name("peers".into())
            .spawn(move || {
                let local = LocalSet::new();
                local.spawn_local(crate::allocator_trim::give_when_asked());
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
    let context = Rc::new(Context {
        own: Own::new(member.cluster_id, member.member_id, &options.advertise),
        member,
        snapshots: Arc::new(snapshots),
        dialer: options.dialer,
        timeouts: options.timeouts,
        strangers: RefCell::default(),
    });
    let peers: Rc<RefCell<BTreeMap<u64, Running>>> = Rc::default();
    let serving = listeners.into_iter().map(|(listener, url)| {
        serve::accept_for_ever(listener, url, context.clone(), peers.clone())
    });
    let serving = futures_util::future::join_all(serving);
    let watching = async {
        loop {
            keep_up(&context, &options.known, &mut peers.borrow_mut());
            context.member.links.members_changed.notified().await;
        }
    };
    // Dropping the local set, when this returns, ends every connection.
    tokio::select! {
        _ = stopped => {}
        () = watching => {}
        _ = serving => {}
    }
    peers.borrow_mut().clear();
}

/// Starts, updates and stops peers until they match the membership.
fn keep_up(context: &Rc<Context>, known: &[ClusterMember], peers: &mut BTreeMap<u64, Running>) {
    let view = context.member.view.load();
    let members = view.members();
    let local = context.own.member_id;
    let applied: Vec<ClusterMember> = members.list();
    let wanted = if applied.is_empty() { known } else { &applied };
    let is_wanted = |id: u64| id != local && wanted.iter().any(|member| member.id == id);
    peers.retain(|id, running| {
        let stays = is_wanted(*id) || (!running.is_member && !members.removed.contains(id));
        if !stays {
            log(
                "removed remote peer",
                local,
                *id,
                running.peer.urls.borrow().all(),
            );
        }
        stays
    });
    for member in wanted.iter().filter(|member| is_wanted(member.id)) {
        let urls = urls_of(member);
        match peers.get(&member.id) {
            Some(running) if running.is_member => {
                if running.peer.urls.borrow().all() != urls {
                    log("updated remote peer", local, member.id, &urls);
                    running.peer.urls.borrow_mut().update(urls);
                }
            }
            _ => {
                // An unknown member has become known: stop what answered it, and drop its queue.
                peers.remove(&member.id);
                log("added remote peer", local, member.id, &urls);
                let running = Running::start(context, member.id, urls, true);
                peers.insert(member.id, running);
            }
        }
    }
    let strangers = std::mem::take(&mut *context.strangers.borrow_mut());
    for (id, urls) in strangers {
        let count = peers.values().filter(|running| !running.is_member).count();
        let is_new = id != local && !peers.contains_key(&id) && !members.removed.contains(&id);
        if is_new && count < STRANGERS_MAX {
            log("added new remote peer", local, id, &urls);
            peers.insert(id, Running::start(context, id, urls, false));
        }
    }
}

/// Peer URLs of a member that can be parsed. The log may hold others (etcd
/// #13464); they cannot be dialled.
fn urls_of(member: &ClusterMember) -> Vec<Url> {
    let urls = member.peer_urls().iter();
    urls.filter_map(|url| Url::parse(url).ok()).collect()
}

fn log(what: &'static str, local: u64, peer: u64, urls: &[Url]) {
    let urls: Vec<String> = urls.iter().map(Url::to_string).collect();
    tracing::info!(
        "local-member-id" = id_to_hex(local),
        "remote-peer-id" = id_to_hex(peer),
        "remote-peer-urls" = urls.join(","),
        "{what}"
    );
}
