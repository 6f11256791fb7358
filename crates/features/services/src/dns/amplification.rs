//! Keeps the server from flooding a victim whose address was forged as the source of queries.
//!
//! Each public network has a budget for the bytes by which answers are larger than their queries.
//! Beyond it, an answer only asks the client to use TCP, where no address can be forged.

use std::net::IpAddr;

const BYTES_PER_SECOND: usize = 16 << 10;
/// Networks share these, so that no list of sources can grow.
const BUCKETS: usize = 1 << 10;

/// For each bucket a second, and the bytes spent in it.
#[derive(Default)]
pub(super) struct Budgets(Vec<(u64, usize)>);

impl Budgets {
    /// Whether `bytes` more than were received may be sent to `to`.
    pub(super) fn spend(&mut self, to: IpAddr, bytes: usize, now_ms: u64) -> bool {
        let Some(network) = public_network(to) else {
            return true;
        };
        self.0.resize(BUCKETS, (0, 0));
        let mixed = network.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        let (second, spent) = &mut self.0[mixed as usize % BUCKETS];
        if *second != now_ms / 1_000 {
            (*second, *spent) = (now_ms / 1_000, 0);
        }
        let fits = *spent + bytes <= BYTES_PER_SECOND;
        *spent += if fits { bytes } else { 0 };
        fits
    }
}

/// The /24 or /56 of an address. `None`: the internet does not route it.
fn public_network(ip: IpAddr) -> Option<u64> {
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            let is_shared = matches!(ip.octets(), [100, 64..128, ..]);
            let is_inner = ip.is_loopback() || ip.is_private() || ip.is_link_local() || is_shared;
            (!is_inner).then(|| u64::from(ip.to_bits() >> 8))
        }
        IpAddr::V6(ip) => {
            let is_inner = ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local();
            (!is_inner).then(|| (ip.to_bits() >> 72) as u64)
        }
    }
}
