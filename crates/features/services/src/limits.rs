//! Divides the limits on memory and open files among the parts of DNS, the catalog and listings.

use machine::shares::Share;

/// Bounds in bytes. Each is a share of the memory, and has a ceiling on large machines.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The copy of the keys. Further keys are counted and not kept.
    pub directory_bytes: usize,
    /// Cached DNS answers.
    pub(crate) memo_bytes: usize,
    /// Responses of the catalog that their clients have not read yet.
    pub(crate) unsent_bytes: usize,
    /// One response of the cluster. A page of keys that is larger is requested in smaller ones.
    /// The largest value must fit.
    pub(crate) page_bytes: usize,
    /// The response with all keys of the v2 API.
    pub v2_bytes: usize,
}

impl Limits {
    /// For a member with this memory limit.
    #[must_use]
    pub fn within(memory_bytes: u64) -> Limits {
        Limits {
            directory_bytes: Share::ServiceKeys.usize_of(memory_bytes),
            memo_bytes: Share::DnsAnswers.usize_of(memory_bytes),
            unsent_bytes: Share::CatalogResponses.usize_of(memory_bytes),
            page_bytes: Share::ServicePage.usize_of(memory_bytes),
            v2_bytes: Share::ServiceV2Keys.usize_of(memory_bytes),
        }
    }

    /// For a process that has no store, and so can spare twice as much.
    #[must_use]
    pub fn of_process() -> Limits {
        Limits::within(machine::memory::limit().saturating_mul(2))
    }
}

/// Bounds on connections. Three sixteenths of the open files remain for checks, recursors, the cache and
/// the cluster.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    pub(crate) catalog: usize,
    /// Less than `catalog`, so that other requests always find a connection that is idle or free.
    pub(crate) blocking_queries: usize,
    pub(crate) dns: usize,
    pub(crate) probes: usize,
    /// Of an agent's gateway. Each takes two files.
    pub gateway: usize,
}

impl ConnectionLimits {
    /// Bounds the memory of the catalog's connections.
    pub(crate) const CATALOG_MAX: usize = 4_096;
    const DNS_MAX: usize = 256;
    const PROBES_MAX: usize = 1_024;

    #[must_use]
    pub fn of_process() -> ConnectionLimits {
        let files = usize::try_from(machine::open_files::limit()).unwrap_or(usize::MAX);
        let share = (files / 16).max(1);
        let catalog = (share * 5).min(Self::CATALOG_MAX);
        ConnectionLimits {
            catalog,
            blocking_queries: catalog * 7 / 8,
            dns: share.min(Self::DNS_MAX),
            probes: share.min(Self::PROBES_MAX),
            gateway: share * 3,
        }
    }
}
