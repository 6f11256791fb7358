//! Every share of the memory limit. `docs/reference/resource-limits.md` has a generated copy.
//!
//! The shares add up to more than the limit, because no load fills all of them. The measured usage
//! is the backstop: see [`Pressure`].

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
/// No upper bound.
const ANY: u64 = u64::MAX;

const FIXED: bool = false;
const SHRINKS: bool = true;

/// How near the program is to its limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    #[default]
    None,
    /// Above [`Share::Raised`]. The shares for messages begin to shrink.
    Raised,
    /// Above [`Share::Tight`]. Calls that wait for memory give up, and stalled clients are
    /// disconnected.
    Tight,
    /// Above [`Share::Short`], counting the reserve for deletions. Requests that need more memory
    /// are rejected.
    Short,
}

/// One row of the table.
struct Row {
    numerator: u64,
    denominator: u64,
    least: u64,
    /// The size on a large machine.
    usual: u64,
    /// Whether the fraction is halved at each level of pressure.
    shrinks: bool,
}

/// Defines [`Share`] from its table.
macro_rules! shares {
    ($($name:ident $numerator:literal / $denominator:literal, $least:expr, $usual:expr, $shrinks:ident, $purpose:literal;)*) => {
        /// A part of the memory limit.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Share {
            $(#[doc = $purpose] $name,)*
        }

        impl Share {
            /// Each share with its purpose.
            #[cfg(test)]
            const ALL: &[(Share, &str)] = &[$((Share::$name, $purpose),)*];

            #[inline]
            const fn row(self) -> Row {
                match self {
                    $(Share::$name => Row {
                        numerator: $numerator,
                        denominator: $denominator,
                        least: $least,
                        usual: $usual,
                        shrinks: $shrinks,
                    },)*
                }
            }
        }
    };
}

// Name, fraction, minimum, usual maximum, behavior under pressure, purpose.
shares! {
    // Levels of usage.
    AllocatorHolds 1/2, 0, ANY, FIXED, "Usage up to which a busy member keeps freed memory for reuse";
    Raised 9/16, 0, ANY, FIXED, "Usage above which budgets begin to shrink";
    Tight 3/4, 0, ANY, FIXED, "Usage above which stalled clients are disconnected";
    Short 7/8, 0, ANY, FIXED, "Usage above which memory is low, and additions are rejected";
    Recovered 13/16, 0, ANY, FIXED, "Usage at which low memory ends";
    Streams 29/32, 0, ANY, FIXED, "Usage above which new streaming calls are rejected";
    Connections 15/16, 0, ANY, FIXED, "Usage above which new connections are closed";
    OpenAnyway 1/32, MIB, ANY, FIXED, "Streaming calls, and likewise connections, that are admitted at any usage";
    Deletions 3/32, 0, ANY, FIXED, "Memory that deletions may use beyond the level of low memory";
    Restart 1/8, 0, ANY, FIXED, "Usage beyond the estimate, above which `quorate status` suggests a restart";
    Unmeasured 1/128, 0, ANY, FIXED, "Received bytes after which usage is measured again";

    // Requests and responses.
    ReceiveWindow 1/64, 64 * KIB, 16 * MIB, FIXED, "Unread request bytes of one HTTP/2 connection";
    ConnectionStreams 1/8, 0, ANY, FIXED, "Concurrent requests of one connection, at 2 KiB each";
    Unfinished 1/2, 0, ANY, SHRINKS, "Requests that have not arrived completely";
    UnfinishedShort 1/32, 0, ANY, FIXED, "The same in low memory";
    Responses 1/4, 0, 4_096 * MIB, SHRINKS, "Unread responses over 64 KiB";
    WaitingCalls 1/8, 0, 64 * MIB, FIXED, "Requests that wait for the budget of responses";
    Watchers 1/32, 0, 256 * MIB, FIXED, "Watchers that are created in low memory";
    QueuedEvents 1/16, 0, 256 * MIB, FIXED, "Pending watch events, beyond which only idle streams get more";
    Events 1/8, 0, ANY, SHRINKS, "Pending watch events, beyond which large revisions wait";
    Tokens 1/32, 0, 32 * MIB, FIXED, "Simple tokens";

    // Writes and the log.
    Writes 1/128, 0, 8 * MIB, FIXED, "Writes in flight, which every member copies";
    HostBurst 1/128, 256 * KIB, 16 * MIB, FIXED, "What one application host may write at once";
    HostMargin 1/16, 0, ANY, FIXED, "Free memory that does not count for a host's rate of writing";
    HeldWrites 1/8, 0, 256 * MIB, FIXED, "Writes that wait for the disk, a quorum or a leader; twice as much for forwarded ones";
    Backlog 1/16, MIB, 64 * MIB, SHRINKS, "Write backlog: entries that wait for the WAL, a quorum, the apply thread or a checkpoint";
    Checkpoint 1/24, 0, 4 * MIB, FIXED, "Applied entries that cause a checkpoint";
    LogSpare 1/48, 0, 4 * MIB, FIXED, "Raft log that no follower is known to lack";
    LogLacked 1/8, 0, 64 * MIB, FIXED, "Raft log for a lagging follower";
    TmpfsRecovering 1/8, 0, 512 * MIB, FIXED, "WAL files on tmpfs that are retained for a follower after its snapshot";
    PeerQueue 1/8, 0, 64 * MIB, FIXED, "Entries that are queued for one peer";

    // Data.
    Tables 1/64, 0, ANY, FIXED, "One copy of the users, roles, members and alarms";
    TablesShort 1/1024, 0, ANY, FIXED, "The size up to which they may grow in low memory";
    V2Keys 3/8, 0, ANY, FIXED, "v2 keys and their last 1,000 changes";
    V2SmallWrites 1/2, 0, ANY, FIXED, "v2 data plus 1,000 sets like the next one, within which that set may exceed the cap";
    V2Checkpoint 1/4, 0, 128 * MIB, FIXED, "The most free memory that a v2 set requires for its checkpoint";
    RecentWrites 1/48, 0, 2 * MIB, FIXED, "The newest versions of keys, which stay in memory";
    Cache 1/8, 0, ANY, FIXED, "Upper bound of the read cache";
    CacheGrowth 1/128, 0, ANY, FIXED, "Size of the read cache beyond 48 MiB";
    Segment 1/40, 0, 24 * MIB, FIXED, "One segment, whose footer is loaded as a whole";
    Tombstones 1/256, MIB, 4 * MIB, FIXED, "Tombstones of a large deletion that are written at once";
    TmpfsFile 1/64, MIB, ANY, FIXED, "One WAL file or segment on tmpfs";
    TmpfsSpares 1/64, 0, ANY, FIXED, "Spare WAL files on tmpfs, but at least two";

    // Backups.
    BackupTail 1/16, 0, 64 * MIB, FIXED, "Entries that await upload";
    BackupSegment 1/64, 0, 4 * MIB, FIXED, "One log object of a backup";
    BackupPart 1/128, 0, 2 * MIB, FIXED, "One part of a full backup";
    BackupWalRead 1/16, 0, 128 * MIB, FIXED, "Entries that backups read back from the WAL at once";
    BackupWalOnTmpfs 1/32, 0, ANY, FIXED, "WAL files on tmpfs that are retained for backups";
    BackupListing 1/32, 0, ANY, FIXED, "One of three copies of a repository's listing";

    // Service discovery.
    ServiceKeys 1/8, 256 * KIB, 512 * MIB, FIXED, "The keys of services. Agents take this and the next four shares of twice their limit";
    DnsAnswers 1/64, 0, 32 * MIB, FIXED, "Cached DNS answers";
    CatalogResponses 1/32, MIB, 64 * MIB, FIXED, "Unread responses of the service catalog";
    ServicePage 1/16, 8 * MIB, 32 * MIB, FIXED, "One page of service keys";
    ServiceV2Keys 1/32, 256 * KIB, 32 * MIB, FIXED, "The response with all service keys of the v2 API";
    ServiceListing 1/2, 0, ANY, FIXED, "The limit from which those shares are calculated for the console";
    ConsoleCall 1/64, 3 * MIB, 128 * MIB, FIXED, "One request of the console, and one preview of its changes";

    // Other programs.
    ProxyStreams 3/4, 0, ANY, FIXED, "gRPC proxy: usage above which new streams are rejected";
    ProxyConnections 7/8, 0, ANY, FIXED, "gRPC proxy: usage above which new connections are closed";
    ProxyUnfinished 1/4, 0, ANY, FIXED, "gRPC proxy: requests that have not arrived completely";
    TrialTail 1/8, 0, 64 * MIB, FIXED, "Trial: changes that await upload";
    TrialResponse 1/16, 16 * MIB, 256 * MIB, FIXED, "Trial: one response of etcd";
}

impl Share {
    /// Its bytes under this limit, without pressure.
    #[inline]
    pub fn of(self, limit: u64) -> u64 {
        self.under(limit, Pressure::None)
    }

    /// Its bytes under this limit and pressure. Shares for messages in transit shrink, because
    /// their full sizes would not fit beside a large state.
    #[inline]
    pub fn under(self, limit: u64, pressure: Pressure) -> u64 {
        let row = self.row();
        let halvings = if row.shrinks { pressure as u8 } else { 0 };
        ((limit / row.denominator * row.numerator) >> halvings).clamp(row.least, row.usual)
    }

    /// Like [`Share::of`], for sizes of buffers.
    pub fn usize_of(self, limit: u64) -> usize {
        usize::try_from(self.of(limit)).unwrap_or(usize::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_keeps_to_its_bounds_and_shrinks_only_if_its_row_says_so() {
        for (share, limit_mib, pressure, mib) in [
            (Share::V2Keys, 256, Pressure::Short, 96),
            (Share::Backlog, 256, Pressure::None, 16),
            (Share::Backlog, 256, Pressure::Tight, 4),
            (Share::Backlog, 64, Pressure::Short, 1),
            (Share::Backlog, 16_384, Pressure::Raised, 64),
        ] {
            let bytes = share.under(limit_mib * MIB, pressure);
            assert_eq!(bytes, mib * MIB, "{share:?} of {limit_mib} MiB");
        }
        for (share, _) in Share::ALL {
            assert!(share.of(0) <= share.of(u64::MAX), "{share:?}");
        }
    }

    fn size(bytes: u64) -> String {
        match bytes {
            0 | ANY => String::new(),
            ..MIB => format!("{} KiB", bytes / KIB),
            _ => format!("{} MiB", bytes / MIB),
        }
    }

    #[test]
    fn the_manual_lists_the_shares() {
        const HEAD: &str =
            "| Purpose | Share | At least | At most | Shrinks |\n|---|--:|--:|--:|---|\n";
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../../docs/reference/resource-limits.md"
        );
        let page = std::fs::read_to_string(path).expect("the page");
        let (before, rest) = page.split_once(HEAD).expect("the table");
        let after = rest.lines().skip_while(|line| line.starts_with('|'));

        let mut expected = format!("{before}{HEAD}");
        for (share, purpose) in Share::ALL {
            let row = share.row();
            expected += &format!(
                "| {purpose} | {}/{} | {} | {} | {} |\n",
                row.numerator,
                row.denominator,
                size(row.least),
                size(row.usual),
                if row.shrinks { "yes" } else { "" }
            );
        }
        expected.extend(after.flat_map(|line| [line, "\n"]));

        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::write(path, expected).expect("written");
        } else {
            assert!(page == expected, "rerun this test with UPDATE_DOCS=1");
        }
    }
}
