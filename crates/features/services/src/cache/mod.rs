//! The agent's on-disk cache of service keys: a file with all of them, and a journal of later changes.
//! `docs/internals/formats/agent.md` describes the formats.

mod copy;
mod journal;
pub(crate) mod recorder;

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use machine::atomic_file;

use crate::clock::unix_ms;
use crate::mirror::Version;
use crate::problems::{Kind, Reporter};
use crate::shared_mirror::SharedMirror;
use recorder::{Job, Recorder};

pub(crate) const NAME: &str = "services.copy";
const JOURNAL: &str = "services.journal";
/// No directory makes a larger file.
const FILE_BYTES_MAX: u64 = 1 << 30;
/// The usual pause between two writes. While changes are too many for the journal, the pause is twenty times
/// as long as a write.
const PAUSE: Duration = Duration::from_secs(1);
/// Without changes, the age is recorded this often.
const AGE_EVERY: Duration = Duration::from_secs(60);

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

    /// Fills the directory from the files. A cache that can't be used is replaced later.
    pub(crate) fn restore(&self, mirror: &SharedMirror) {
        let path = self.folder.join(NAME);
        let modified = fs::metadata(&path).and_then(|file| file.modified());
        let journal = read(&self.folder.join(JOURNAL)).unwrap_or_default();
        let saved = match read(&path) {
            Err(why) if why.kind() == io::ErrorKind::NotFound => return,
            Err(why) => Err(why.to_string()),
            Ok(copy) => recorder::read(&copy, &journal, &self.user, modified.map_or(0, unix_ms)),
        };

        let path = path.display().to_string();
        match saved {
            Ok((saved, position)) => {
                mirror.restore(saved, position);
                let keys = mirror.state().directory().stored().count();
                let age = go::show_elapsed(Duration::from_secs(mirror.age_ms() / 1_000));
                tracing::info!(path, keys, age, "serving from the disk cache");
            }
            Err(reason) => tracing::warn!(
                path,
                reason,
                "ignoring the service cache; queries wait for the cluster"
            ),
        }
    }

    /// Records changes, and the last ones when it is dropped.
    pub(crate) async fn keep(&self, mirror: &SharedMirror) -> ! {
        let mut keeper = Keeper::new(self, mirror);
        loop {
            let written = keeper.written;
            tokio::select! {
                biased;
                () = mirror.cache_outdated.notified() => {
                    keeper.delete();
                    continue;
                }
                () = mirror.until(|state| state.version().is_some_and(|now| Some(now) != written)) => {}
                () = tokio::time::sleep(PAUSE), if keeper.has_failed => {}
                () = tokio::time::sleep(AGE_EVERY) => if mirror.staleness().is_some() {
                    continue;
                }
            }

            let began = Instant::now();
            if let Some((version, write)) = keeper.prepare() {
                let outcome = tokio::task::spawn_blocking(write).await;
                keeper.note(version, outcome.unwrap_or_else(|why| Err(why.into())));
            }
            let factor = if keeper.recorder.rewrites > 1 { 20 } else { 0 };
            let rest = factor * began.elapsed();
            tokio::time::sleep(rest).await;
            // After a failure, `written` stays behind, and must not cause a busy loop.
            let is_urgent =
                |now: Version| !keeper.has_failed && now.is_urgent_after(keeper.written);
            let urgent = mirror.until(|state| state.version().is_some_and(is_urgent));
            let _ = tokio::time::timeout(PAUSE.saturating_sub(rest), urgent).await;
        }
    }
}

struct Keeper<'a> {
    folder: &'a Path,
    mirror: &'a SharedMirror,
    recorder: Recorder,
    /// The version of the mirror that the files have.
    written: Option<Version>,
    has_failed: bool,
    problem: Reporter,
    writes: u64,
    /// The number of the newest write that has begun. Locked during a write, because the last one may
    /// meet the one before.
    newest: Arc<Mutex<u64>>,
}

impl<'a> Keeper<'a> {
    fn new(file: &'a CacheFile, mirror: &'a SharedMirror) -> Self {
        Keeper {
            folder: &file.folder,
            mirror,
            recorder: Recorder::new(file.user.clone()),
            written: mirror.state().version(),
            has_failed: false,
            problem: (mirror.environment.problems)
                .reporter(Kind::Disk, file.folder.display().to_string()),
            writes: 0,
            newest: Arc::default(),
        }
    }

    /// Takes the keys as they are now. Returns their version, and a function that writes them and
    /// returns the room in the journal. `None`: they are not known.
    fn prepare(&mut self) -> Option<(Version, impl FnOnce() -> io::Result<usize> + use<>)> {
        let version = self.mirror.state().version()?;
        let now_ms = self.mirror.clock.now_ms();
        let job = self.mirror.record(|state, position| {
            (self.recorder).prepare(state, position, now_ms, unix_ms(SystemTime::now()))
        })?;

        self.writes += 1;
        let (number, newest) = (self.writes, self.newest.clone());
        let folder = self.folder.to_owned();
        let write = move || {
            let mut newest = newest.lock().unwrap_or_else(PoisonError::into_inner);
            if *newest > number {
                return Ok(0);
            }
            *newest = number;
            write(&folder, job)
        };
        Some((version, write))
    }

    fn delete(&self) {
        for name in [NAME, JOURNAL] {
            match fs::remove_file(self.folder.join(name)) {
                Err(why) if why.kind() != io::ErrorKind::NotFound => self.problem.report(
                    "failed to delete the service cache; a restart would serve it again",
                    &why.to_string(),
                    "make this directory writable",
                ),
                _ => {}
            }
        }
    }

    fn note(&mut self, version: Version, outcome: io::Result<usize>) {
        match &outcome {
            Ok(room) => {
                self.written = Some(version);
                self.recorder.succeeded(*room);
                self.problem.clear();
            }
            Err(why) => self.problem.report(
                "failed to write the service cache; a restart would load stale data",
                &why.to_string(),
                "free space in this directory, or correct its permissions",
            ),
        }
        self.has_failed = outcome.is_err();
    }
}

impl Drop for Keeper<'_> {
    fn drop(&mut self) {
        if let Some((version, write)) = self.prepare() {
            self.note(version, write());
        }
    }
}

/// Returns the room that is left in the journal.
fn write(folder: &Path, job: Job) -> io::Result<usize> {
    let texts = job.encode();
    match &texts.copy {
        Some(copy) => {
            replace(folder, NAME, copy)?;
            replace(folder, JOURNAL, &texts.journal)?;
        }
        // Without a sync, because a lost batch only makes the cache older.
        None => {
            let mut file = File::options().append(true).open(folder.join(JOURNAL))?;
            file.write_all(texts.journal.as_bytes())?;
        }
    }
    Ok(texts.room)
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(FILE_BYTES_MAX)
        .read_to_end(&mut bytes)?;
    Ok(bytes)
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

#[cfg(test)]
mod tests {
    use super::copy::{Copy, decode, encode};
    use super::*;
    use crate::directory::{Api, Key, Lifetime, Unknown};
    use crate::environment::Environment;
    use crate::layout::Prefixes;
    use crate::mirror::Input;
    use crate::update::Update;
    use crate::update::V2Update;
    use bytes::Bytes;
    use proto::mvccpb::event::EventType;
    use proto::mvccpb::{Event, KeyValue};

    const FIXTURE: &[u8] = include_bytes!("../../fixtures/version-1.copy");
    const CURRENT: &[u8] = include_bytes!("../../fixtures/version-2.copy");

    fn restored(bytes: &[u8], user: &str) -> Option<usize> {
        let folder = tempfile::tempdir().expect("a folder");
        fs::write(folder.path().join(NAME), bytes).expect("written");
        let mirror = SharedMirror::new(Prefixes::default(), true, Environment::standalone());
        CacheFile::open(folder.path(), user.to_owned())
            .expect("opened")
            .restore(&mirror);
        mirror.served().map(|directory| directory.stored().count())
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
            lacks: None,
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
    fn a_restart_finds_a_name_absent_only_if_the_file_says_so() {
        let copy = decode(CURRENT).expect("a valid file");
        assert_eq!(encode(&copy), String::from_utf8_lossy(CURRENT));

        let [unread, denied, full] = [Unknown::Unread, Unknown::Denied, Unknown::Full].map(Err);
        for (bytes, expected) in [
            (FIXTURE, [Ok(2), unread, unread, unread]),
            (CURRENT, [Ok(1), Ok(0), denied, full]),
        ] {
            let folder = tempfile::tempdir().expect("a folder");
            fs::write(folder.path().join(NAME), bytes).expect("written");
            let file = CacheFile::open(folder.path(), "dns".to_owned()).expect("opened");
            let mirror = mirror_of(&file);
            let directory = mirror.served().expect("keys");
            let count = |name| Ok(directory.find(name, |_| true)?.len());
            assert_eq!(["web", "absent", "db", "batch"].map(count), expected);
        }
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

    fn mirror_of(file: &CacheFile) -> SharedMirror {
        let mirror = SharedMirror::new(Prefixes::default(), true, Environment::standalone());
        file.restore(&mirror);
        mirror
    }

    fn keys_of(mirror: &SharedMirror) -> Vec<(Key, Bytes, Lifetime)> {
        mirror.served().expect("keys").stored().collect()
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
        assert_eq!(mirror.state().revision(), 43);
        assert!(mirror.staleness().is_some());
    }

    #[test]
    fn changes_cost_about_their_own_size_and_every_restart_finds_them() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = CacheFile::open(folder.path(), String::new()).expect("opened");
        let mirror = mirror_of(&file);
        mirror.apply(Input::V3(Update::Loaded { revision: 1 }));
        mirror.apply(Input::V2(V2Update::Loaded));
        let mut keeper = Keeper::new(&file, &mirror);
        let event = |kind: EventType, number, value: String| Event {
            r#type: kind.into(),
            kv: Some(KeyValue {
                key: format!("services/web/{number}").into(),
                value: value.into(),
                lease: 1,
                ..KeyValue::default()
            }),
            prev_kv: None,
        };

        let mut rewrites = 0;
        for round in 0..60 {
            let value = format!(r#"{{"Addr":"10.0.0.{round}:80","Tags":"{round:9000}"}}"#);
            mirror.apply(Input::V3(Update::Events(&[
                event(EventType::Put, round % 7, value),
                event(EventType::Delete, round % 5, String::new()),
            ])));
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
        mirror.apply(Input::V3(Update::Readable(&[])));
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
        let seeds = [FIXTURE, CURRENT].map(|file| &file[..file.len() - 9]);
        fuzz::target("agent-copy", &seeds, |lines| {
            let sum = format!("{:08x}\n", crc32c::crc32c(lines));
            if let Ok(copy) = decode(&[lines, sum.as_bytes()].concat()) {
                assert_eq!(decode(encode(&copy).as_bytes()), Ok(copy));
            }
        });
    }
}
