//! A network for one cluster: a bridge, and for each member a namespace with one interface. Traffic
//! can be cut, slowed, delayed and lost.
//!
//! - Cut from A to B: A gets a link-layer address for B that no interface has. Its packets are sent
//!   without an error and arrive nowhere. Packets from B to A still arrive.
//! - Slow: the member's interface gets a token bucket filter. Packets wait in its short queue, and
//!   are lost when the queue is full.
//! - Delay and random loss: see [`super::packet_faults`].
//!
//! The first two use `ip` and `tc` of iproute2. Everything is inside the test's own namespaces
//! (`scripts/isolate.sh`), so names and addresses need only be unique within the process.

use super::packet_faults::{LinkQuality, PacketFaults, enter};
use super::tool;
use crate::suite::{self, Rng};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU16, Ordering};

/// All names are this prefix and a number.
const PREFIX: &str = "qb";
/// Host number of the bridge itself. Clients use it.
const OWN_HOST: u8 = 254;
/// A link-layer address that no interface has.
const NOBODY: &str = "02:00:00:00:de:ad";

/// A bridge and the namespaces on it.
pub struct Network {
    name: String,
    subnet: [u8; 3],
    hosts: usize,
}

impl Network {
    /// The host of [`Network::add_service`]. It can be the destination of a cut.
    pub const SERVICE: usize = 252;

    /// Creates the bridge. The error says what is missing on this machine.
    pub fn create() -> Result<Network, String> {
        static MADE: AtomicU16 = AtomicU16::new(0);
        suite::run_dir()?;
        let number = MADE.fetch_add(1, Ordering::Relaxed);
        let [high, low] = number.to_be_bytes();
        let network = Network {
            name: format!("{PREFIX}{number}"),
            subnet: [10, 64 + high, low],
            hosts: 0,
        };
        let own = format!("{}/24", network.host_address(OWN_HOST));
        tool("ip", &["link", "add", &network.name, "type", "bridge"])?;
        tool("ip", &["addr", "add", &own, "dev", &network.name])?;
        tool("ip", &["link", "set", &network.name, "up"])?;
        // Create the first namespace now, to see whether this machine permits it. A failure in the
        // middle of a test would be worse.
        tool("nsenter", &["--version"])?;
        Ok(network)
    }

    /// Adds a namespace to the bridge.
    pub fn add_host(&mut self) -> Result<usize, String> {
        let host = self.hosts;
        self.hosts += 1;
        let (namespace, outside) = (self.namespace(host), self.outside(host));
        let address = format!("{}/24", self.address(host));
        tool("ip", &["netns", "add", &namespace])?;
        let pair = [
            "link", "add", &outside, "type", "veth", "peer", "name", "e0", "netns", &namespace,
        ];
        tool("ip", &pair)?;
        tool("ip", &["link", "set", &outside, "master", &self.name, "up"])?;
        let inside = |arguments: &[&str]| {
            let all = [&["-n", namespace.as_str()], arguments].concat();
            tool("ip", &all)
        };
        inside(&["addr", "add", &address, "dev", "e0"])?;
        inside(&["link", "set", "e0", "up"])?;
        inside(&["link", "set", "lo", "up"])?;
        Ok(host)
    }

    /// Adds an address for a server that runs outside the namespaces.
    pub fn add_service(&self) -> Result<Ipv4Addr, String> {
        let address = self.address(Network::SERVICE);
        let own = format!("{address}/24");
        tool("ip", &["addr", "add", &own, "dev", &self.name]).map(|_| address)
    }

    /// The address of a host.
    pub fn address(&self, host: usize) -> Ipv4Addr {
        self.host_address(host as u8 + 1)
    }

    /// The namespace of a host.
    pub fn namespace(&self, host: usize) -> String {
        format!("{}-{}", self.name, host + 1)
    }

    /// From now on, no packet from `from` reaches `to`.
    pub fn cut(&self, from: usize, to: usize) -> Result<(), String> {
        let address = self.address(to).to_string();
        let namespace = self.namespace(from);
        let entry = [
            "-n",
            &namespace,
            "neigh",
            "replace",
            &address,
            "lladdr",
            NOBODY,
            "dev",
            "e0",
            "nud",
            "permanent",
        ];
        tool("ip", &entry).map(drop)
    }

    /// Undoes [`Network::cut`].
    pub fn join(&self, from: usize, to: usize) -> Result<(), String> {
        let address = self.address(to).to_string();
        let namespace = self.namespace(from);
        // Fails if the way was not cut, which does no harm.
        let _ = tool(
            "ip",
            &["-n", &namespace, "neigh", "del", &address, "dev", "e0"],
        );
        Ok(())
    }

    /// Adds or removes a route with which `from`'s connections to `to` fail immediately.
    pub fn set_unreachable(&self, from: usize, to: usize, is_set: bool) -> Result<(), String> {
        let change = if is_set { "add" } else { "del" };
        let address = self.address(to).to_string();
        let namespace = self.namespace(from);
        tool(
            "ip",
            &["-n", &namespace, "route", change, "unreachable", &address],
        )
        .map(drop)
    }

    /// Runs `make` in a host's namespace. The sockets and processes that it creates stay there.
    pub fn within<T: Send>(&self, host: usize, make: impl FnOnce() -> T + Send) -> T {
        std::thread::scope(|scope| {
            let inside = scope.spawn(|| {
                enter(&self.namespace(host)).expect("the namespace exists");
                make()
            });
            inside.join().expect("no panic")
        })
    }

    /// Cuts `host` off from all other hosts. Clients still reach it.
    pub fn isolate(&self, host: usize) -> Result<(), String> {
        for other in (0..self.hosts).filter(|other| *other != host) {
            self.cut(host, other)?;
            self.cut(other, host)?;
        }
        Ok(())
    }

    /// Undoes all cuts.
    pub fn heal(&self) -> Result<(), String> {
        for from in 0..self.hosts {
            self.fast(from);
            self.join(from, Network::SERVICE)?;
            for to in (0..self.hosts).filter(|to| *to != from) {
                self.join(from, to)?;
            }
        }
        Ok(())
    }

    /// Limits the traffic from `host` to so many kilobits per second. Packets wait up to
    /// `queue_ms`, and are lost after that.
    pub fn slow(&self, host: usize, kbit: u32, queue_ms: u32) -> Result<(), String> {
        self.fast(host);
        let namespace = self.namespace(host);
        let (rate, latency) = (format!("{kbit}kbit"), format!("{queue_ms}ms"));
        let filter = [
            "-n", &namespace, "qdisc", "add", "dev", "e0", "root", "tbf", "rate", &rate, "burst",
            "4kb", "latency", &latency,
        ];
        tool("tc", &filter).map(drop)
    }

    /// Removes the limit.
    pub fn fast(&self, host: usize) {
        // Fails if the host was not slowed, which does no harm.
        let _ = tool(
            "tc",
            &[
                "-n",
                &self.namespace(host),
                "qdisc",
                "del",
                "dev",
                "e0",
                "root",
            ],
        );
    }

    /// Delays and drops packets from `host` to other hosts until the returned value is dropped.
    /// Packets to clients are exempt. The error says what is missing on this machine.
    pub fn inject_packet_faults(
        &self,
        host: usize,
        quality: LinkQuality,
        seed: u64,
    ) -> Result<PacketFaults, String> {
        let clients = self.host_address(OWN_HOST).to_string();
        PacketFaults::inject(self.namespace(host), clients, quality, Rng(seed))
    }

    fn host_address(&self, last: u8) -> Ipv4Addr {
        let [a, b, c] = self.subnet;
        Ipv4Addr::new(a, b, c, last)
    }

    /// Name of the host's interface on the side of the bridge.
    fn outside(&self, host: usize) -> String {
        format!("{}v{}", self.name, host + 1)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for host in 0..self.hosts {
            // The inner end disappears with its namespace, but only after the last socket in it is
            // closed. Deleting the outer end removes both at once.
            let _ = tool("ip", &["link", "del", &self.outside(host)]);
            let _ = tool("ip", &["netns", "del", &self.namespace(host)]);
        }
        let _ = tool("ip", &["link", "del", &self.name]);
    }
}

/// The file through which a namespace can be entered.
pub(super) fn path(namespace: &str) -> PathBuf {
    PathBuf::from("/run/netns").join(namespace)
}
