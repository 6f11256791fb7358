//! The agent's on-disk cache of service keys: a file with all of them, and a journal of later changes.
//! `docs/internals/formats/agent.md` describes the formats.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use go::{quote, unquote};
use machine::atomic_file;

use super::journal::{self, Batch};
use crate::directory::{Api, Directory, Key, Lifetime};
use crate::follow::Subscriber as _;
use crate::mirror::Mirror;

const NAME: &str = "services.copy";
const JOURNAL: &str = "services.journal";
const MAGIC: &str = "quorate-services";
const VERSION: &str = "1";
/// No directory makes a larger file.
const FILE_BYTES_MAX: u64 = 1 << 30;
/// Least pause between two writes. While changes are too many for the journal, the pause is twenty times
/// as long as a write.
const PAUSE: Duration = Duration::from_secs(1);
/// Without changes, the age is recorded this often.
const AGE_EVERY: Duration = Duration::from_secs(60);
/// The file is rewritten when the journal exceeds both its size and this.
const JOURNAL_BYTES_MIN: usize = 256 << 10;
/// Larger changes rewrite the file, so that they are not encoded twice.
const BATCH_BYTES_MAX: usize = 1 << 20;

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
        let path = self.folder.join(NAME);
        let copy = match read(&path) {
            Err(why) if why.kind() == io::ErrorKind::NotFound => return,
            Err(why) => Err(why.to_string()),
            Ok(bytes) => decode(&bytes).map(|copy| (copy, sum_of(&bytes))),
        };
        let modified = fs::metadata(&path).and_then(|file| file.modified());
        let path = path.display().to_string();
        let (copy, sum) = match copy {
            Ok((copy, sum)) if copy.user == self.user => (copy, sum),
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

        // Earlier releases write no journal.
        let later = read(&self.folder.join(JOURNAL)).unwrap_or_default();
        let later = journal::decode(&later, sum).unwrap_or_else(|| Batch {
            revision: copy.revision,
            confirmed_unix_ms: modified.map_or(0, unix_ms),
            ..Batch::default()
        });
        let keys = mirror.change(|directory| {
            for (key, value, lifetime) in copy.keys {
                if !later.changes.contains_key(&key) {
                    directory.put(key.api, &key.bytes, &value, lifetime);
                }
            }
            for (key, change) in &later.changes {
                if let Some((value, lifetime)) = change {
                    directory.put(key.api, &key.bytes, value, *lifetime);
                }
            }
            directory.stored().count()
        });

        let age_ms = unix_ms(SystemTime::now()).saturating_sub(later.confirmed_unix_ms);
        let age = go::show_elapsed(Duration::from_secs(age_ms / 1_000));
        tracing::info!(path, keys, age, "serving from the disk cache");
        mirror.set_restored(later.revision, age_ms);
    }

    /// Records changes, and writes the whole file once more when it is dropped, for earlier releases.
    pub(crate) async fn keep(&self, mirror: &Mirror) -> Infallible {
        let mut keeper = Keeper {
            file: self,
            mirror,
            written: mirror.known().map_or(0, |directory| directory.index()),
            journal_room: None,
            has_failed: false,
            writes: 0,
            rewrites: 0,
            newest: Arc::default(),
        };
        loop {
            tokio::select! {
                biased;
                // Otherwise a restart would serve the keys again.
                () = mirror.forgotten.notified() => {
                    for name in [NAME, JOURNAL] {
                        let _ = fs::remove_file(self.folder.join(name));
                    }
                    continue;
                }
                _ = mirror.other_index(keeper.written, Directory::index) => {}
                () = tokio::time::sleep(AGE_EVERY) => if mirror.staleness().is_some() {
                    continue;
                }
            }
            let began = Instant::now();
            if let Some((index, write)) = keeper.prepare() {
                let outcome = tokio::task::spawn_blocking(write).await;
                keeper.note(index, outcome.unwrap_or_else(|why| Err(why.into())));
            }
            let factor = if keeper.rewrites > 1 { 20 } else { 0 };
            tokio::time::sleep(PAUSE.max(factor * began.elapsed())).await;
        }
    }
}

struct Keeper<'a> {
    file: &'a CacheFile,
    mirror: &'a Mirror,
    /// The index of the directory that the files have.
    written: u64,
    /// Bytes that may still be appended. `None`: the next write replaces both files.
    journal_room: Option<usize>,
    has_failed: bool,
    writes: u64,
    /// Consecutive writes of the whole file.
    rewrites: u64,
    /// The number of the newest write that has begun. Locked during a write, because the last one may
    /// meet the one before.
    newest: Arc<Mutex<u64>>,
}

impl Keeper<'_> {
    /// Takes the keys as they are now. Returns their index, and a function that writes them and
    /// returns the room in the journal. `None`: they are not known.
    fn prepare(&mut self) -> Option<(u64, impl FnOnce() -> io::Result<usize> + use<>)> {
        drop(self.mirror.known()?);
        let changed = self.mirror.change(Directory::take_changes);
        let directory = self.mirror.known()?;
        let batch_of = |keys: BTreeSet<Key>| {
            let change_of = |key| {
                let stored = directory.get(&key);
                (
                    key,
                    stored.map(|(value, lifetime)| (value.clone(), lifetime)),
                )
            };
            journal::encode(&Batch {
                changes: keys.into_iter().map(change_of).collect(),
                revision: self.mirror.revision(),
                confirmed_unix_ms: unix_ms(SystemTime::now()).saturating_sub(self.mirror.age_ms()),
            })
        };

        let is_small = |keys: &BTreeSet<Key>| {
            let value_size = |key| directory.get(key).map_or(0, |(value, _)| value.len());
            let sizes = keys.iter().map(|key| key.bytes.len() + value_size(key));
            sizes.sum::<usize>() <= BATCH_BYTES_MAX
        };
        let appended = self
            .journal_room
            .take()
            .zip(changed.filter(is_small))
            .and_then(|(room, keys)| {
                let batch = batch_of(keys);
                Some((room.checked_sub(batch.len())?, batch))
            });
        self.rewrites = appended.as_ref().map_or(self.rewrites + 1, |_| 0);
        let job = match appended {
            Some((room, batch)) => Job::Append { batch, room },
            None => Job::Replace {
                copy: Copy {
                    user: self.file.user.clone(),
                    revision: self.mirror.revision(),
                    keys: directory.stored().collect(),
                },
                batch: batch_of(BTreeSet::new()),
            },
        };

        self.writes += 1;
        let (number, newest) = (self.writes, self.newest.clone());
        let folder = self.file.folder.clone();
        let write = move || {
            let mut newest = newest.lock().unwrap_or_else(PoisonError::into_inner);
            if *newest > number {
                return Ok(0);
            }
            *newest = number;
            job.run(&folder)
        };
        Some((directory.index(), write))
    }

    fn note(&mut self, index: u64, outcome: io::Result<usize>) {
        match &outcome {
            Ok(_) => self.written = index,
            Err(_) if self.has_failed => {}
            Err(why) => {
                let path = self.file.folder.join(NAME).display().to_string();
                tracing::warn!(path, error = %why, "failed to write the service cache; a restart would load stale data");
            }
        }
        self.has_failed = outcome.is_err();
        self.journal_room = outcome.ok();
    }
}

impl Drop for Keeper<'_> {
    fn drop(&mut self) {
        self.journal_room = None;
        if let Some((index, write)) = self.prepare() {
            self.note(index, write());
        }
    }
}

enum Job {
    /// Without a sync, because a lost batch only makes the cache older.
    Append {
        batch: String,
        room: usize,
    },
    Replace {
        copy: Copy,
        batch: String,
    },
}

impl Job {
    /// Returns the room that is left in the journal.
    fn run(self, folder: &Path) -> io::Result<usize> {
        match self {
            Job::Append { batch, room } => {
                let mut file = File::options().append(true).open(folder.join(JOURNAL))?;
                file.write_all(batch.as_bytes())?;
                Ok(room)
            }
            Job::Replace { copy, batch } => {
                let text = encode(&copy);
                replace(folder, NAME, &text)?;
                replace(
                    folder,
                    JOURNAL,
                    &(journal::header(sum_of(text.as_bytes())) + &batch),
                )?;
                Ok(text.len().max(JOURNAL_BYTES_MIN))
            }
        }
    }
}

fn unix_ms(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH);
    since.unwrap_or_default().as_millis() as u64
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(FILE_BYTES_MAX)
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The checksum in the last line of a valid file.
fn sum_of(file: &[u8]) -> u32 {
    crc32c::crc32c(&file[..file.len() - 9])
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
fn replace(folder: &Path, name: &str, text: &str) -> io::Result<()> {
    let new = folder.join(format!("{name}.new"));
    atomic_file::write(&folder.join(name), &new, text.as_bytes(), 0o600)
}

fn encode(copy: &Copy) -> String {
    let mut text = format!(
        "{MAGIC} {VERSION}\n{} {}\n",
        copy.revision,
        quote(&copy.user)
    );
    for (key, value, lifetime) in &copy.keys {
        text += &encode_key(key, value, *lifetime);
    }
    let sum = crc32c::crc32c(text.as_bytes());
    text + &format!("{sum:08x}\n")
}

pub(super) fn api_name(api: Api) -> &'static str {
    match api {
        Api::V3 => "v3",
        Api::V2 => "v2",
    }
}

pub(super) fn encode_key(key: &Key, value: &[u8], lifetime: Lifetime) -> String {
    let lease = match (key.api, lifetime) {
        (Api::V3, Lifetime::Lease(id)) => id,
        (Api::V3, _) => 0,
        (Api::V2, lifetime) => i64::from(lifetime != Lifetime::Lasting),
    };
    let api = api_name(key.api);
    format!("{api} {lease} {} {}\n", quote(&key.bytes), quote(value))
}

pub(super) fn decode_key(line: &str) -> Option<(Key, Bytes, Lifetime)> {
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
    let bytes = key.into();
    Some((Key { api, bytes }, value.into(), lifetime))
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
    Some(Copy {
        keys: lines.map(decode_key).collect::<Option<_>>()?,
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

    fn mirror_of(file: &CacheFile) -> Mirror {
        let mirror = Mirror::new(Prefixes::default(), true, crate::Host::standalone());
        file.restore(&mirror);
        mirror
    }

    fn keys_of(mirror: &Mirror) -> Vec<(Key, Bytes, Lifetime)> {
        mirror.known().expect("keys").stored().collect()
    }

    #[test]
    fn the_journal_applies_to_its_own_file_and_dates_it() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = CacheFile::open(folder.path(), "dns".to_owned()).expect("opened");
        fs::write(folder.path().join(NAME), FIXTURE).expect("written");
        assert!(mirror_of(&file).age_ms() < 3_600_000);

        fs::write(folder.path().join(JOURNAL), journal::tests::FIXTURE).expect("written");
        let mirror = mirror_of(&file);
        let keys: Vec<_> = keys_of(&mirror)
            .into_iter()
            .map(|(key, ..)| key.bytes)
            .collect();
        assert_eq!(
            keys,
            ["/skydns/org/example/a", "services/web/3", "services/web/é"]
        );
        assert_eq!(mirror.revision(), 43);
        assert!(mirror.staleness().is_some());
    }

    #[test]
    fn changes_cost_about_their_own_size_and_every_restart_finds_them() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = CacheFile::open(folder.path(), String::new()).expect("opened");
        let mirror = mirror_of(&file);
        mirror.set_restored(1, 0);
        let mut keeper = Keeper {
            file: &file,
            mirror: &mirror,
            written: 0,
            journal_room: None,
            has_failed: false,
            writes: 0,
            rewrites: 0,
            newest: Arc::default(),
        };

        let mut rewrites = 0;
        for round in 0..60 {
            mirror.change(|directory| {
                let key = format!("services/web/{}", round % 7);
                let value = format!(r#"{{"Addr":"10.0.0.{round}:80","Tags":"{round:9000}"}}"#);
                directory.put(
                    Api::V3,
                    key.as_bytes(),
                    value.as_bytes(),
                    Lifetime::Lease(1),
                );
                directory.remove(&Key::v3(format!("services/web/{}", round % 5).into()));
            });
            let before = fs::read(folder.path().join(NAME)).ok();
            let (index, write) = keeper.prepare().expect("keys");
            keeper.note(index, write());
            rewrites += usize::from(before != fs::read(folder.path().join(NAME)).ok());
            assert_eq!(
                keys_of(&mirror_of(&file)),
                keys_of(&mirror),
                "round {round}"
            );
        }
        assert_eq!(rewrites, 2);

        // Neither file keeps what the user may no longer read.
        mirror.change(|directory| directory.retain(Api::V3, None, |_| false));
        let (_, write) = keeper.prepare().expect("keys");
        write().expect("written");
        for name in [NAME, JOURNAL] {
            let text = fs::read_to_string(folder.path().join(name)).expect("a file");
            assert!(!text.contains("services/web"), "{name}");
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
