//! A member's identity and peers in `--managed-dir`, where they outlast the data directory.
//! `docs/internals/formats/pki.md` has the format.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster::identity::Process;
use config::Config;
use member::Member;
use member::cluster::survey::own_status;
use member::notices::Topic;
use member::peer::client::survey::urls_of;
use serde::{Deserialize, Serialize};

const FILE: &str = "cluster.json";
const VERSION: u64 = 1;
const INTERVAL: Duration = Duration::from_millis(500);

/// The evidence that this machine has been a member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Registration {
    version: u64,
    /// `None` if the file is missing or corrupt, or its writer did not record the member.
    pub member: Option<Process>,
    /// The peer URLs of the other members.
    pub peer_urls: Vec<String>,
}

impl Registration {
    pub fn new(member: Option<Process>, peer_urls: Vec<String>) -> Registration {
        Registration {
            version: VERSION,
            member,
            peer_urls,
        }
    }

    /// `None`: this machine has not been a member, or has no managed directory.
    pub fn read(config: &Config) -> Option<Registration> {
        let dir = config.managed_dir.as_ref()?;
        let read = |name| machine::text_file::read(dir.join(name)).unwrap_or_default();
        if dir.join(FILE).exists() {
            let stored = serde_json::from_slice::<Registration>(&read(FILE)).ok();
            return Some(
                stored
                    .filter(|stored| stored.version == VERSION)
                    .unwrap_or_default(),
            );
        }

        // Without the file, a completed setup shows that this machine has been a member.
        let setup: serde_json::Value = serde_json::from_slice(&read("setup.json")).ok()?;
        (setup["stage"] == "done").then(Registration::default)
    }

    pub fn store(&self, dir: &Path) -> Result<(), ca::Error> {
        ca::write_file(&dir.join(FILE), serde_json::json!(self).to_string(), 0o600)
    }

    /// Lets the machine become a new member.
    pub fn remove(dir: &Path) -> Result<(), ca::Error> {
        match std::fs::remove_file(dir.join(FILE)) {
            Err(why) if why.kind() != std::io::ErrorKind::NotFound => {
                Err(ca::Error::Write(dir.join(FILE), why))
            }
            _ => Ok(()),
        }
    }
}

/// The peer URLs at which to look for this machine's cluster if its data is missing or corrupt.
pub fn known_urls(config: &Config) -> Vec<String> {
    let mut urls = Registration::read(config).unwrap_or_default().peer_urls;
    urls.extend(crate::startup::markers(config).last_known.peer_urls);
    urls.extend(crate::pod::peer_urls(config));
    let configured = config.bootstrap.initial_cluster.values().flatten();
    urls.extend(
        configured
            .filter(|url| !config.urls.advertise_peer.contains(url))
            .map(ToString::to_string),
    );
    urls
}

/// Keeps the file in `dir` current for as long as the member runs.
pub(crate) async fn maintain(member: Arc<Member>, dir: PathBuf) {
    let mut stored = None;
    loop {
        update(&member, &dir, &mut stored).await;
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Writes the file if it differs from `stored`.
pub(crate) async fn update(member: &Member, dir: &Path, stored: &mut Option<Registration>) {
    let own = own_status(member);
    let others = own
        .members
        .iter()
        .filter(|other| other.id != member.member_id);
    let current = Registration::new(Some(own.process()), urls_of(others));

    // Until this member has a leader and is listed, its member list may be empty or outdated.
    let is_current =
        member.raft.has_leader() && own.members.iter().any(|other| other.id == member.member_id);
    if is_current && stored.as_ref() != Some(&current) {
        let dir = dir.to_owned();
        match tokio::task::spawn_blocking(move || current.store(&dir).map(|()| current))
            .await
            .expect("the write does not panic")
        {
            Ok(current) => {
                *stored = Some(current);
                member.notices().clear(Topic::REGISTRATION);
            }
            Err(why) => member.notices().report(
                Topic::REGISTRATION,
                "cannot record the peers; retrying",
                &why.to_string(),
            ),
        }
    }
}
