//! Stores the last valid version of each service file, so that it survives a restart.
//! `docs/internals/formats/agent.md` describes the format.

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File};
use std::io::{self, Read as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::disk;
use super::version::Version;
use crate::problems::Reporter;

pub(super) const NAME: &str = "service-files.saved";
const HEADER: &str = "quorate-service-files 1";
const BYTES_MAX: usize = 64 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Saved {
    /// The absolute path of the services directory.
    pub directory: String,
    /// By path.
    pub files: BTreeMap<String, Version>,
}

impl Saved {
    /// `None`: nothing was saved.
    pub(super) fn load(path: &Path) -> Result<Option<Saved>, String> {
        let mut bytes = Vec::new();
        let read = File::open(path).map(|file| file.take(BYTES_MAX as u64));
        match read.and_then(|mut file| file.read_to_end(&mut bytes)) {
            Ok(_) => Saved::decode(&bytes).map(Some).map_err(str::to_owned),
            Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(why) => Err(why.to_string()),
        }
    }

    fn decode(bytes: &[u8]) -> Result<Saved, &'static str> {
        let corrupt = "it is corrupt";
        let text = str::from_utf8(bytes).map_err(|_| corrupt)?;
        let (first, body) = text.split_once('\n').ok_or(corrupt)?;
        let (header, sum) = first.rsplit_once(' ').ok_or(corrupt)?;
        if header != HEADER {
            return Err("it has an unknown format or version");
        }
        if sum != checksum(body) {
            return Err(corrupt);
        }
        serde_json::from_str(body).map_err(|_| corrupt)
    }

    fn encode(&self) -> String {
        let body = serde_json::to_string(self).expect("strings and numbers") + "\n";
        format!("{HEADER} {}\n{body}", checksum(&body))
    }

    fn store(&self, path: &Path) -> io::Result<()> {
        let text = self.encode();
        if text.len() > BYTES_MAX {
            return Err(io::Error::other("the services are larger than 64 MiB"));
        }
        if let Some(folder) = path.parent() {
            let mut builder = DirBuilder::new();
            builder.recursive(true).mode(0o700).create(folder)?;
        }
        machine::atomic_file::write(path, &path.with_extension("tmp"), text.as_bytes(), 0o600)
    }
}

fn checksum(body: &str) -> String {
    format!("{:08x}", crc32c::crc32c(body.as_bytes()))
}

/// Writes each new value of `wanted` on another thread, and retries after a failure.
pub(super) async fn keep(
    path: &Path,
    mut wanted: watch::Receiver<Option<Saved>>,
    problem: Reporter,
) -> ! {
    loop {
        if wanted.changed().await.is_err() {
            std::future::pending::<!>().await;
        }
        let Some(saved) = wanted.borrow_and_update().clone() else {
            continue;
        };

        let path = path.to_owned();
        let message = "cannot save the last valid version of the service files";
        if !disk::attempt(move || saved.store(&path), &problem, message).await {
            wanted.mark_changed();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::definition;

    const FIXTURE: &str = include_str!("../../fixtures/version-1.saved");
    const WITH_CHECKS: &str = include_str!("../../fixtures/version-1-checks.saved");

    #[test]
    fn standalone_checks_are_read_and_written() {
        let text =
            r#"{"checks": [{"id": "beat", "service_id": "web", "ttl": "9s"}, {"args": ["x"]}]}"#;
        let version = Version::default().after(&definition::read("a", text.as_bytes()).unwrap());
        let saved = Saved {
            directory: "/etc/etcd/services.d".to_owned(),
            files: [("/etc/etcd/services.d/a.json".to_owned(), version)].into(),
        };
        assert_eq!(saved.encode(), WITH_CHECKS);
        assert_eq!(Saved::decode(WITH_CHECKS.as_bytes()), Ok(saved));
    }

    #[test]
    fn version_1_is_read_and_written() {
        let valid = "- {name: web, port: 80, check: /}\n\
                     - {Name: db, Address: 10.0.0.7, Port: 5432, Tags: ['a,b']}";
        let edits = [valid.to_owned(), valid.replace("check", "chek")];
        let version = edits.iter().fold(Version::default(), |version, text| {
            version.after(&definition::read("a", text.as_bytes()).unwrap())
        });
        let saved = Saved {
            directory: "/etc/etcd/services.d".to_owned(),
            files: [("/etc/etcd/services.d/a.yaml".to_owned(), version)].into(),
        };
        assert_eq!(saved.encode(), FIXTURE);
        assert_eq!(Saved::decode(FIXTURE.as_bytes()), Ok(saved));
    }

    #[test]
    fn a_truncated_or_altered_file_is_rejected() {
        for end in 0..FIXTURE.len() {
            assert!(Saved::decode(&FIXTURE.as_bytes()[..end]).is_err());
        }
        for (old, new) in [(":80", ":81"), ("files 1", "files 2")] {
            assert!(Saved::decode(FIXTURE.replace(old, new).as_bytes()).is_err());
        }
    }
}
