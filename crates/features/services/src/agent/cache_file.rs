//! The agent's on-disk cache of service keys. `docs/formats/agent.md` describes the format.

use std::convert::Infallible;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use go::{quote, unquote};
use machine::atomic_file;

use crate::directory::{Api, Directory, Key, Lifetime};
use crate::follow::Mirror;

const NAME: &str = "services.copy";
const MAGIC: &str = "quorate-services";
const VERSION: &str = "1";
/// No directory makes a larger file.
const FILE_BYTES_MAX: u64 = 1 << 30;
/// Least pause between two writes. A large copy pauses twenty times as long as it takes to write.
const PAUSE: Duration = Duration::from_secs(1);

/// The content of the file.
#[derive(Debug, PartialEq)]
struct Copy {
    /// The user who has read the keys. Another user must not serve them.
    user: String,
    revision: i64,
    keys: Vec<(Key, Bytes, Lifetime)>,
}

/// Exclusive access to the agent's on-disk cache.
pub(crate) struct CacheFile {
    folder: PathBuf,
    user: String,
    /// Keeps other agents out.
    _lock: File,
}

impl CacheFile {
    pub(crate) fn open(folder: &Path, user: String) -> io::Result<CacheFile> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(folder)?;
        let lock = create(&folder.join("agent.lock"))?;
        lock.try_lock()
            .map_err(|_| io::Error::other("in use by another agent"))?;
        Ok(CacheFile {
            folder: folder.to_owned(),
            user,
            _lock: lock,
        })
    }

    /// Fills the directory from the file. One that can't be used is replaced later.
    pub(crate) fn restore(&self, mirror: &Mirror) {
        let (path, mut bytes) = (self.folder.join(NAME), Vec::new());
        let copy = match File::open(&path)
            .and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes))
        {
            Err(why) if why.kind() == io::ErrorKind::NotFound => return,
            Err(why) => Err(why.to_string()),
            Ok(_) => decode(&bytes),
        };
        let path = path.display().to_string();
        let copy = match copy {
            Ok(copy) if copy.user == self.user => copy,
            unused => {
                let reason = unused
                    .err()
                    .unwrap_or_else(|| "it belongs to another user".to_owned());
                return tracing::warn!(
                    path,
                    reason,
                    "ignoring the service cache; queries wait for the cluster"
                );
            }
        };
        tracing::info!(path, keys = copy.keys.len(), "serving from the disk cache");
        mirror.change(|directory| {
            for (key, value, lifetime) in copy.keys {
                directory.put(key.api, &key.bytes, &value, lifetime);
            }
        });
        mirror.revision.set(copy.revision);
        mirror.set_known(Api::V3);
        mirror.set_known(Api::V2);
    }

    /// Writes the file after changes, and once more when it is dropped.
    pub(crate) async fn keep(&self, mirror: &Mirror) -> Infallible {
        let written = mirror.known().map_or(0, |directory| directory.index());
        let mut keeper = Keeper {
            file: self,
            mirror,
            written,
            has_failed: false,
            newest: Arc::default(),
        };
        loop {
            let index = tokio::select! {
                biased;
                // Otherwise a restart would serve the keys again.
                () = mirror.forgotten.notified() => {
                    let _ = fs::remove_file(self.folder.join(NAME));
                    continue;
                }
                index = mirror.other_index(keeper.written, Directory::index) => index,
            };
            let (began, write) = (Instant::now(), keeper.writer());
            let outcome = tokio::task::spawn_blocking(write).await;
            keeper.note(index, outcome.unwrap_or_else(|why| Err(why.into())));
            tokio::time::sleep(PAUSE.max(20 * began.elapsed())).await;
        }
    }
}

struct Keeper<'a> {
    file: &'a CacheFile,
    mirror: &'a Mirror,
    /// The index of the directory that the file has.
    written: u64,
    has_failed: bool,
    /// The index of the newest write that has begun. Locked during a write, because the last one may
    /// meet the one before.
    newest: Arc<Mutex<u64>>,
}

impl Keeper<'_> {
    /// Takes the keys as they are now, and returns what writes them.
    fn writer(&self) -> impl FnOnce() -> io::Result<()> + use<> {
        let directory = self
            .mirror
            .known()
            .expect("only a known directory is written");
        let copy = Copy {
            user: self.file.user.clone(),
            revision: self.mirror.revision.get(),
            keys: directory.stored().collect(),
        };
        let (folder, index, newest) = (
            self.file.folder.clone(),
            directory.index(),
            self.newest.clone(),
        );
        move || {
            let mut newest = newest.lock().unwrap_or_else(PoisonError::into_inner);
            if *newest > index {
                return Ok(());
            }
            *newest = index;
            replace(&folder, encode(&copy).as_bytes())
        }
    }

    fn note(&mut self, index: u64, outcome: io::Result<()>) {
        match &outcome {
            Ok(()) => self.written = index,
            Err(_) if self.has_failed => {}
            Err(why) => {
                let path = self.file.folder.join(NAME).display().to_string();
                tracing::warn!(path, error = %why, "failed to write the service cache; a restart would load stale data");
            }
        }
        self.has_failed = outcome.is_err();
    }
}

impl Drop for Keeper<'_> {
    fn drop(&mut self) {
        let index = self.mirror.known().map(|directory| directory.index());
        if let Some(index) = index.filter(|index| *index != self.written) {
            let outcome = self.writer()();
            self.note(index, outcome);
        }
    }
}

fn create(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)
}

/// After a crash the file is the old one or the new one.
fn replace(folder: &Path, bytes: &[u8]) -> io::Result<()> {
    let new = folder.join(format!("{NAME}.new"));
    atomic_file::write(&folder.join(NAME), &new, bytes, 0o600)
}

fn encode(copy: &Copy) -> String {
    let mut text = format!(
        "{MAGIC} {VERSION}\n{} {}\n",
        copy.revision,
        quote(&copy.user)
    );
    for (key, value, lifetime) in &copy.keys {
        let (api, lease) = match (key.api, *lifetime) {
            (Api::V3, Lifetime::Lease(id)) => ("v3", id),
            (Api::V3, _) => ("v3", 0),
            (Api::V2, lifetime) => ("v2", i64::from(lifetime != Lifetime::Lasting)),
        };
        text += &format!("{api} {lease} {} {}\n", quote(&key.bytes), quote(value));
    }
    let sum = crc32c::crc32c(text.as_bytes());
    text + &format!("{sum:08x}\n")
}

fn decode(bytes: &[u8]) -> Result<Copy, String> {
    let first = bytes
        .split(|byte| *byte == b'\n')
        .next()
        .unwrap_or_default();
    match str::from_utf8(first)
        .ok()
        .and_then(|line| line.split_once(' '))
    {
        Some((MAGIC, VERSION)) => decode_lines(bytes).ok_or_else(|| "it is corrupt".to_owned()),
        Some((MAGIC, _)) => Err("it was written by another Quorate version".to_owned()),
        _ => Err("it is not a service cache".to_owned()),
    }
}

fn decode_lines(bytes: &[u8]) -> Option<Copy> {
    let text = str::from_utf8(bytes).ok()?;
    let (text, sum) = text.split_at_checked(text.len().checked_sub(9)?)?;
    if sum != format!("{:08x}\n", crc32c::crc32c(text.as_bytes())) {
        return None;
    }
    let mut lines = text.lines().skip(1);
    let (revision, user) = lines.next()?.split_once(' ')?;
    let keys = lines.map(|line| {
        let (api, rest) = line.split_once(' ')?;
        let (lease, rest) = rest.split_once(' ')?;
        let (key, rest) = unquote(rest)?;
        let (value, _) = unquote(rest.strip_prefix(' ')?)?;
        let (api, lifetime) = match (api, lease.parse().ok()?) {
            ("v3", id) => (Api::V3, Lifetime::of_lease(id)),
            ("v2", 0) => (Api::V2, Lifetime::Lasting),
            ("v2", _) => (Api::V2, Lifetime::Until { ms: 0 }),
            _ => return None,
        };
        Some((
            Key {
                api,
                bytes: key.into(),
            },
            value.into(),
            lifetime,
        ))
    });
    Some(Copy {
        keys: keys.collect::<Option<_>>()?,
        user: String::from_utf8(unquote(user)?.0).ok()?,
        revision: revision.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::Prefixes;

    const FIXTURE: &[u8] = include_bytes!("../../fixtures/version-1.copy");

    fn restored(bytes: &[u8], user: &str) -> Option<usize> {
        let folder = tempfile::tempdir().expect("a folder");
        fs::write(folder.path().join(NAME), bytes).expect("written");
        let mirror = Mirror::new(Prefixes::default(), true, crate::Host::standalone());
        CacheFile::open(folder.path(), user.to_owned())
            .expect("opened")
            .restore(&mirror);
        mirror.known().map(|directory| directory.stored().count())
    }

    #[test]
    fn a_file_of_version_1_is_read_and_written_as_ever() {
        let key = |api, key: &'static str, value: &'static str, lifetime| {
            (
                Key {
                    api,
                    bytes: key.into(),
                },
                value.into(),
                lifetime,
            )
        };
        let expected = Copy {
            user: "dns".to_owned(),
            revision: 42,
            keys: vec![
                key(
                    Api::V3,
                    "/skydns/org/example/a",
                    r#"{"host":"10.0.0.9"}"#,
                    Lifetime::Lasting,
                ),
                key(
                    Api::V3,
                    "services/web/é",
                    "10.0.0.7:80\n",
                    Lifetime::Lease(-7),
                ),
                key(
                    Api::V2,
                    "/services/web/2",
                    "10.0.0.8:80",
                    Lifetime::Until { ms: 0 },
                ),
            ],
        };
        assert_eq!(encode(&expected), String::from_utf8_lossy(FIXTURE));
        assert_eq!(decode(FIXTURE), Ok(expected));
        assert_eq!(restored(FIXTURE, "dns"), Some(3));
    }

    #[test]
    fn a_file_that_is_cut_changed_or_of_another_user_is_not_served() {
        assert_eq!(restored(FIXTURE, ""), None);
        for at in 0..FIXTURE.len() {
            let mut changed = FIXTURE.to_vec();
            changed[at] ^= 1;
            assert!(
                decode(&changed).is_err() && decode(&FIXTURE[..at]).is_err(),
                "byte {at}"
            );
        }
    }

    #[test]
    fn two_agents_do_not_share_a_folder() {
        let folder = tempfile::tempdir().expect("a folder");
        let _first = CacheFile::open(folder.path(), String::new()).expect("opened");
        assert!(CacheFile::open(folder.path(), String::new()).is_err());
    }

    #[test]
    fn changed_copies_are_read_or_refused() {
        fuzz::target("agent-copy", &[&FIXTURE[..FIXTURE.len() - 9]], |lines| {
            let sum = format!("{:08x}\n", crc32c::crc32c(lines));
            if let Ok(copy) = decode(&[lines, sum.as_bytes()].concat()) {
                assert_eq!(decode(encode(&copy).as_bytes()), Ok(copy));
            }
        });
    }
}
