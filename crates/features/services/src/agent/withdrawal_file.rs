//! Keeps an agent's [`Withdrawals`] for its next process, also across a reboot.
//! `docs/internals/formats/agent.md` describes the format.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use hosts::Record;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::disk;
use crate::names::Address;
use crate::problems::{Kind, Problems};
use crate::register::Withdrawals;

const NAME: &str = "withdrawn.json";
const BYTES_MAX: u64 = 64 << 20;

#[derive(Serialize, Deserialize)]
struct Saved {
    instances: Vec<(String, String)>,
}

impl Record for Saved {}

pub(super) struct WithdrawalFile {
    path: PathBuf,
    pub found: Withdrawals,
}

impl WithdrawalFile {
    /// A file that is missing or corrupt counts as empty.
    pub(super) fn open(dir: &Path) -> WithdrawalFile {
        let path = dir.join(NAME);
        let found = read(&path).unwrap_or_default();
        WithdrawalFile { path, found }
    }

    pub(super) async fn keep(
        &self,
        withdrawals: &watch::Sender<Withdrawals>,
        problems: &Problems,
    ) -> ! {
        let problem = problems.reporter(Kind::Disk, self.path.display().to_string());
        let mut withdrawals = withdrawals.subscribe();
        // `None` after a failure.
        let mut written = Some(self.found.clone());
        loop {
            let changed = withdrawals
                .wait_for(|now| Some(now) != written.as_ref())
                .await;
            let now = changed.map(|now| now.clone()).expect("it is borrowed");

            let (path, bytes) = (self.path.clone(), encode(&now));
            let write = move || {
                machine::atomic_file::write(&path, &path.with_extension("tmp"), &bytes, 0o600)
            };
            let message = "cannot save the withdrawn instances; a restart could serve them again";
            written = disk::attempt(write, &problem, message).await.then_some(now);
        }
    }
}

fn read(path: &Path) -> Option<Withdrawals> {
    let mut bytes = Vec::new();
    let file = File::open(path).ok()?;
    file.take(BYTES_MAX).read_to_end(&mut bytes).ok()?;
    let instances = Saved::decode(&bytes)?.instances.into_iter();
    let parsed = instances.map(|(key, address)| Some((key, Address::parse(&address).ok()?)));
    parsed.collect::<Option<_>>().map(Withdrawals)
}

fn encode(withdrawals: &Withdrawals) -> bytes::Bytes {
    let instances = withdrawals.0.iter();
    let instances = instances.map(|(key, address)| (key.clone(), address.to_string()));
    let instances = instances.collect();
    Saved { instances }.encode()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIXTURE: &str = include_str!("../../fixtures/version-1.withdrawn");

    #[test]
    fn version_1_is_read_and_written_and_any_other_file_counts_as_empty() {
        let dir = tempfile::tempdir().unwrap();
        let found = |text: &str| {
            std::fs::write(dir.path().join(NAME), text).unwrap();
            WithdrawalFile::open(dir.path()).found
        };
        let expected = [
            ("services/db/1", "[fd00::7]:5432"),
            ("services/web/1", "10.0.0.7"),
            ("services/web/1", "web.example.com:80"),
        ];
        let expected = expected.map(|(key, text)| (key.to_owned(), Address::parse(text).unwrap()));
        let expected = Withdrawals(expected.into());
        assert_eq!(found(FIXTURE), expected);
        assert_eq!(encode(&expected), FIXTURE.trim_end());

        for text in [&FIXTURE[..40], &FIXTURE.replace(":1,", ":2,")] {
            assert_eq!(found(text), Withdrawals::default());
        }
    }
}
