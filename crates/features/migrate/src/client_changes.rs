//! The changes of etcd's later releases that clients notice after a migration.
//!
//! Old behavior that Quorate still serves needs no row. `docs/migrate/migration.md` lists both kinds.

use std::fmt;

use state::version::Version;

/// A difference between an older etcd and Quorate.
#[derive(Debug)]
pub struct ClientChange {
    /// The last etcd 3.x with the old behavior. A data directory does not show the patch release.
    last_minor: u8,
    /// It applies only if authentication is enabled, and can then lock clients out.
    pub needs_auth: bool,
    change: &'static str,
    affected: &'static str,
    remedy: &'static str,
}

const CHANGES: &[ClientChange] = &[
    ClientChange {
        last_minor: 6,
        needs_auth: true,
        change: "Member lists, status, alarms and leases require a login, and compaction the role \
                 root, as since etcd 3.4.42, 3.5.28 and 3.6.9 (CVE-2026-33413)",
        affected: "Patroni before 4.1.1 with a password, which is locked out and demotes its \
                   primary; monitoring and compaction jobs",
        remedy: "before migrating, upgrade Patroni or set `use_proxies: true` in its `etcd3` \
                 section, and give the jobs a user",
    },
    ClientChange {
        last_minor: 6,
        needs_auth: true,
        change: "Permissions also cover nested transactions, `prev_kv` and leases in transactions, \
                 and the whole range of a watch (CVE-2026-33343, CVE-2026-44283)",
        affected: "users whose roles lack keys that they access in these ways",
        remedy: "grant those keys with `etcdctl role grant-permission`",
    },
    ClientChange {
        last_minor: 6,
        needs_auth: false,
        change: "A `keys_only` range omits lease IDs",
        affected: "clients that read leases from such a range",
        remedy: "omit `keys_only`",
    },
    ClientChange {
        last_minor: 6,
        needs_auth: false,
        change: "Invalid requests fail: a negative watch revision, an unknown sort order, a user or \
                 role name that is not UTF-8, or JSON that sets a field or a comparison's value twice",
        affected: "clients that build their own requests",
        remedy: "correct the request",
    },
    ClientChange {
        last_minor: 6,
        needs_auth: false,
        change: "TLS requires at least version 1.2 with ECDHE and an AEAD cipher, RSA keys of at \
                 least 2048 bits, and certificates without \
                 SHA-1 signatures or negative serial numbers. A member's certificate needs a \
                 subject alternative name",
        affected: "old TLS libraries and certificates",
        remedy: "upgrade the library, or reissue the certificate",
    },
    ClientChange {
        last_minor: 5,
        needs_auth: false,
        change: "The JSON gateway returns status 501 instead of 405 for a wrong method, and 400 \
                 instead of 412 (until etcd 3.4) for a failed precondition",
        affected: "scripts that compare the HTTP status",
        remedy: "compare the field `code`",
    },
    ClientChange {
        last_minor: 4,
        needs_auth: false,
        change: "`/health` has the additional field `reason`, and logs are JSON",
        affected: "checks that compare the whole response, and log parsers",
        remedy: "check the HTTP status, and parse logs as JSON",
    },
    ClientChange {
        last_minor: 3,
        needs_auth: false,
        change: "`etcdctl` uses the v3 API for commands that both APIs have",
        affected: "scripts that read v2 keys with `etcdctl get`",
        remedy: "set `ETCDCTL_API=2`, or install the package `etcdctl-v2`",
    },
];

/// The changes for a cluster of this version; all of them if the version is unknown.
pub fn since(version: Option<Version>, has_auth: bool) -> Vec<&'static ClientChange> {
    let applies = |change: &&ClientChange| {
        let last = Version::new(3, change.last_minor.into(), 0);
        (has_auth || !change.needs_auth)
            && version.is_none_or(|version| version.minor_only() <= last)
    };
    CHANGES.iter().filter(applies).collect()
}

impl fmt::Display for ClientChange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{}.\nAffected: {}.\nRemedy: {}.",
            self.change, self.affected, self.remedy
        )
    }
}
