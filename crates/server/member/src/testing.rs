//! A member on a disk in memory, for the tests of this crate and of `api`.

use std::sync::Arc;

use replica::boot::{self, Booted, Params};
use replica::{Config, MemberId, duties};
use storage::datadir::Layout;
use storage::disk::{Disk, MemDisk};
use storage::wal::{self, Identity};
use transport::tls::{Role, TlsIdentities};

use crate::peer::client::PeerClient;
use crate::peer::dial;
use crate::threads::Inboxes;
use crate::{Limits, Member, Settings};

/// Parts of a member that is not running yet.
pub struct Parts {
    pub booted: Booted,
    pub inboxes: Inboxes,
    pub member: Arc<Member>,
}

pub fn parts() -> Parts {
    let disk = MemDisk::new();
    for dir in ["data/wal", "data/store"] {
        disk.create_dir_all(dir.as_ref()).expect("a directory");
    }
    let booted = boot::start(Arc::new(disk), params()).expect("a new member starts");
    let inboxes = Inboxes::new(1);
    let limits = Limits {
        request_bytes_max: 1 << 20,
        txn_ops_max: 128,
        quota_bytes: None,
    };
    let view = booted.apply.published().view;
    let config = config::Config::default();
    let (clients, members) = (config.tls(Role::Clients), config.tls(Role::Members));
    let (tls, _) = TlsIdentities::load(&clients, &members).expect("no files");
    let member = Member::new(crate::Parts {
        cluster_id: 77,
        member_id: 1,
        ids: booted.ids.clone(),
        lineage: booted.lineage.clone(),
        limits,
        settings: Settings::default(),
        view,
        core: inboxes.core(),
        peer_client: PeerClient::new(dial::to_members(&config, tls.members.clone())),
        tls,
        audit: None,
        backups: None,
    });
    Parts {
        booted,
        inboxes,
        member,
    }
}

fn params() -> Params {
    let identity = Identity {
        cluster_id: 77,
        member_id: 1,
    };
    Params {
        past: replica::lost_log::PriorMembership::Nothing,
        initial_members: vec![state::membership::Member {
            id: 1,
            peer_urls: Some(vec!["http://127.0.0.1:2380".into()]),
            ..Default::default()
        }],
        config: Config {
            tick_us: 5_000,
            request_timeout_us: 60_000_000,
            log_keep_entries: 100,
            log_limits: replica::LogLimits {
                lacked: 1 << 20,
                ..Default::default()
            },
            checkpoint_every_us: 10_000,
            checkpoint_bytes: 16 << 10,
            duties: duties::Config {
                name: "m1".into(),
                cluster_version: Some("3.7.0".into()),
                election_us: 50_000,
                ..duties::Config::new(MemberId(1))
            },
            ..Config::new(MemberId(1))
        },
        wal: wal::Options::with_segment_bytes(256 << 10, 4 << 10),
        ..Params::new(Layout::new("data", None), identity, 1)
    }
}
