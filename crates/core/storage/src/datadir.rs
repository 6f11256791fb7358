//! The data directory of a member: access and lock, layout, and how a member is created in it.
//!
//! ```text
//!   <data-dir>/lock                exists while a process uses the directory
//!   <data-dir>/member/wal/         the raft log (or elsewhere: --wal-dir)
//!   <data-dir>/member/store/       segments and catalog
//!   <data-dir>/member/wal-dir      where the raft log lies, if --wal-dir was given
//!   <data-dir>/member/peers        the program that each other member runs
//!   <data-dir>/member/fenced       why the member must not run; see [`marker_files`]
//!   <data-dir>/member/forced       the last start had --force-new-cluster
//!   <data-dir>/member.tmp/         a member being created; becomes member/ in one rename
//! ```
//!
//! A member exists if and only if `member/` exists, and then it is complete: everything in it was
//! durable before the rename. A crash during creation leaves `member.tmp/`, which marks the raft
//! log as unfinished too. If the log lies elsewhere, the file `wal-dir` in it says where. The next
//! start removes both.
//!
//! A log without `member/` and `member.tmp/` belongs to a member that lost its store, and the start
//! is refused: a member that starts empty under an old name could vote twice.
//!
//! [`conversion`] converts the directory from etcd to Quorate and back, and [`swap`] replaces its
//! member.
//!
//! The raft log names the member that owns the directory ([`crate::wal::Identity`]). This module
//! never decides which member this should be, and never touches the contents of the store. Start
//! with [`DataDir::acquire`].

pub mod conversion;
mod lock;
mod log_conflict;
pub mod marker_files;
pub mod swap;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::{self, Disk, Open, parent_of, remove_all};
use crate::fault::{Fault, FaultKind};
use crate::wal::{self, Identity, Recovered, Wal};

pub use lock::DirLock;

/// The file that marks the directory of `quorate trial`.
pub const TRIAL_MARKER: &str = "quorate-trial";

/// An empty directory in `member.tmp/`: see [`Layout::is_half_restored`].
const RESTORE_MARK: &str = "restore";

/// Paths of the data directory and the log directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    data_dir: PathBuf,
    wal_dir: Option<PathBuf>,
}

impl Layout {
    /// The layout of `--data-dir`, and of `--wal-dir` if it is given.
    pub fn new(data_dir: impl Into<PathBuf>, wal_dir: Option<PathBuf>) -> Layout {
        Layout {
            data_dir: data_dir.into(),
            wal_dir,
        }
    }

    /// The data directory itself.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// The file of [`DirLock`].
    pub fn lock_file(&self) -> PathBuf {
        self.data_dir.join("lock")
    }

    /// The directory whose existence means that there is a member.
    pub fn member_dir(&self) -> PathBuf {
        self.data_dir.join("member")
    }

    /// The directory of segments and catalog.
    pub fn store_dir(&self) -> PathBuf {
        self.member_dir().join("store")
    }

    /// The directory of the raft log.
    pub fn wal_dir(&self) -> PathBuf {
        self.wal_dir
            .clone()
            .unwrap_or_else(|| self.member_dir().join("wal"))
    }

    /// Whether the directory has a member, of Quorate or of etcd. An empty `member/` does not
    /// count: an operator has deleted its content in order to start again.
    ///
    /// # Errors
    /// The directory can't be read.
    pub fn has_member(&self, disk: &dyn Disk) -> io::Result<bool> {
        let dir = self.member_dir();
        Ok(disk.exists(&dir)? && !disk.list(&dir)?.is_empty())
    }

    /// Whether the only data is that of an etcd member.
    ///
    /// # Errors
    /// The directory can't be read.
    pub fn is_etcds(&self, disk: &dyn Disk) -> io::Result<bool> {
        Ok(disk.exists(&self.etcds_dir())? && !disk.exists(&self.store_dir())?)
    }

    /// The directory in which etcd stores its keys. An etcd that is started on Quorate's data
    /// creates it before failing to read the log.
    pub fn etcds_dir(&self) -> PathBuf {
        self.member_dir().join("snap")
    }

    /// Whether a restore was interrupted or is still running. If so, a start must not bootstrap an
    /// empty member.
    pub fn is_half_restored(&self, disk: &dyn Disk) -> io::Result<bool> {
        disk.exists(&self.staging_dir().join(RESTORE_MARK))
    }

    fn staging_dir(&self) -> PathBuf {
        self.data_dir.join("member.tmp")
    }

    fn staging_wal_dir(&self) -> PathBuf {
        self.wal_dir
            .clone()
            .unwrap_or_else(|| self.staging_dir().join("wal"))
    }
}

/// File in a member that names the log's directory, if that is elsewhere. For an unfinished member,
/// it identifies the log to remove. For a finished one, it supplies the value of a missing
/// `--wal-dir` to the error message.
const WAL_DIR_NAME: &str = "wal-dir";
/// The longest path that Linux accepts.
const PATH_BYTES_MAX: usize = 4_096;

/// Reaction to a data directory that users other than its owner may enter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permissions {
    /// Refuse it.
    Refuse,
    /// Add a warning to [`DataDir::warnings`], as etcd does.
    Warn,
}

/// Whether the directory has a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// No member yet: [`DataDir::create`] makes one.
    Fresh,
    /// A member: [`DataDir::open_wal`] opens its log.
    Member,
}

/// A data directory locked for this process until this value is dropped. Meanwhile its directories
/// are [held](Disk::hold), so nothing is written into one that replaces them.
pub struct DataDir {
    disk: Arc<dyn Disk>,
    layout: Layout,
    state: State,
    warnings: Vec<String>,
    made: CreatedDirs,
    lock: DirLock,
}

/// A locked directory and what was found in it.
struct Prepared {
    state: State,
    warnings: Vec<String>,
    lock: DirLock,
}

/// Directories created by [`DataDir::acquire`], innermost first.
#[derive(Default)]
struct CreatedDirs {
    dirs: Vec<PathBuf>,
}

impl CreatedDirs {
    /// Records the missing directories on the path to `dir`.
    fn will_make(&mut self, disk: &dyn Disk, dir: &Path) {
        let mut at = dir;
        while !at.as_os_str().is_empty() && matches!(disk.exists(at), Ok(false)) {
            self.dirs.push(at.to_path_buf());
            at = parent_of(at);
        }
    }

    /// Removes them again. If another program has put files there meanwhile, they stay, and so do
    /// the directories around them.
    fn undo(&self, disk: &dyn Disk) {
        for dir in &self.dirs {
            let _ = disk.remove(dir);
        }
    }
}

impl DataDir {
    /// Creates the data directory if there is none, checks it and takes its lock. Faults, each of
    /// its own kind:
    ///
    /// - `Permission`: other users may enter it (with [`Permissions::Refuse`]), or we may not;
    /// - `ReadOnly`, `NoSpace`: we cannot write to it;
    /// - `Locked`: another process uses it;
    /// - `Format`: it holds the data of an etcd, or of an etcd proxy;
    /// - `Gap`: a member without its log or store, or a log without its member.
    pub fn acquire(
        disk: Arc<dyn Disk>,
        layout: Layout,
        permissions: Permissions,
    ) -> Result<DataDir, Fault> {
        let mut made = CreatedDirs::default();
        let acquired = prepare(&disk, &layout, permissions, &mut made);
        match acquired {
            Ok(Prepared {
                state,
                warnings,
                lock,
            }) => Ok(DataDir {
                disk,
                layout,
                state,
                warnings,
                made,
                lock,
            }),
            Err(fault) => {
                made.undo(&*disk);
                Err(fault)
            }
        }
    }

    /// Whether there is a member.
    pub fn state(&self) -> State {
        self.state
    }

    /// Warnings for the operator. None of them stops the member.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Paths of the data directory and the log directory.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Marks the creation as a restore, and returns the new store directory. [`DataDir::create`]
    /// keeps its content, so the caller may fill it before it knows the identity.
    ///
    /// # Errors
    /// A fault of the disk.
    pub fn begin_restore(&self) -> Result<PathBuf, Fault> {
        let store = self.stage()?;
        create_dir(&*self.disk, &self.layout.staging_dir().join(RESTORE_MARK))?;
        Ok(store)
    }

    /// Writes a marker file that [`DataDir::create`] commits together with the member.
    ///
    /// # Errors
    /// A fault of the disk.
    pub fn stage_marker(&self, marker: marker_files::MarkerFile, text: &str) -> Result<(), Fault> {
        self.stage()?;
        let dir = self.layout.staging_dir();
        marker
            .write(&*self.disk, &dir, text)
            .map_err(|error| Fault::write_failed(marker.path(&dir).display(), &error))
    }

    fn stage(&self) -> Result<PathBuf, Fault> {
        assert_eq!(self.state, State::Fresh, "a member exists already");
        let staging = self.layout.staging_dir();
        let store = staging.join("store");

        if !self
            .disk
            .exists(&store)
            .map_err(|error| no_access(&store, &error))?
        {
            // First make `member.tmp/` durable. It marks the log as unfinished, so it must exist
            // before the log's first byte.
            create_dir(&*self.disk, &staging)?;
            name_wal_dir(&*self.disk, &self.layout, &staging)?;
            create_dir(&*self.disk, &store)?;
        }
        Ok(store)
    }

    /// Creates the member: an empty log for `identity` and an empty store directory. `fill` may
    /// write to both (a restored snapshot does; a new member leaves them empty) and must leave them
    /// durable; the last batch it appends needs `sync`. A crash at any point leaves either no
    /// member or a complete one.
    ///
    /// Panics if there is a member already.
    pub fn create(
        &mut self,
        identity: Identity,
        options: wal::Options,
        fill: impl FnOnce(&mut Wal, &Path) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        assert_eq!(
            self.state,
            State::Fresh,
            "a member is created where there is none"
        );

        let staging = self.layout.staging_dir();
        let member = self.layout.member_dir();
        let store = self.stage()?;
        let mut wal = Wal::create(
            Arc::clone(&self.disk),
            &self.layout.staging_wal_dir(),
            options,
            identity,
        )?;
        fill(&mut wal, &store)?;
        drop(wal);

        // The rename is the commit point.
        self.disk
            .rename(&staging, &member)
            .map_err(|error| Fault::write_failed(member.display(), &error))?;
        sync_dir(&*self.disk, &self.layout.data_dir)?;

        if self
            .disk
            .exists(&member.join(RESTORE_MARK))
            .unwrap_or(false)
        {
            // The mark has a meaning only in `member.tmp/`, so a failed removal is harmless.
            let _ = self.disk.remove(&member.join(RESTORE_MARK));
        }

        self.lock.hold_member(&self.layout)?;
        self.state = State::Member;
        Ok(())
    }

    /// Unlocks the directory before the process exits. Its paths stay bound to it, for any task
    /// that is still running.
    pub fn unlock_at_exit(mut self) {
        std::mem::forget(std::mem::take(&mut self.lock.held));
    }

    /// Undoes a creation that failed: removes everything that [`DataDir::create`] and
    /// [`DataDir::acquire`] have made. Best effort: the next start removes whatever is left.
    ///
    /// # Errors
    /// A fault, if something cannot be removed.
    ///
    /// # Panics
    /// If there is a member.
    pub fn abandon(mut self) -> Result<(), Fault> {
        assert_eq!(self.state, State::Fresh, "a member is not thrown away");

        let staging = self.layout.staging_dir();
        let member = self.layout.member_dir();
        let failed = |error: io::Error| Fault::write_failed(member.display(), &error);
        if self.disk.exists(&member).map_err(failed)? {
            // The rename succeeded, then the sync of the directory failed.
            self.disk.rename(&member, &staging).map_err(failed)?;
        }

        discard_unfinished(&*self.disk, &self.layout)?;
        self.lock.discard_file();
        drop(self.lock);
        self.made.undo(&*self.disk);
        Ok(())
    }

    /// Opens the member's log. If the log belongs to a member other than `expected`, returns a
    /// fault of kind `Identity` and changes nothing.
    ///
    /// Panics if there is no member.
    pub fn open_wal(
        &self,
        options: wal::Options,
        expected: Option<Identity>,
    ) -> Result<(Wal, Recovered), Fault> {
        assert_eq!(
            self.state,
            State::Member,
            "a log is opened where there is a member"
        );

        let dir = self.layout.wal_dir();
        if let Some(expected) = expected {
            let found = Wal::identity_of(&*self.disk, &dir)?;
            check_identity(&self.layout, found, expected)?;
        }
        Wal::open(Arc::clone(&self.disk), &dir, options)
    }
}

/// Returns a fault if the data directory belongs to another member or cluster.
pub fn check_identity(layout: &Layout, found: Identity, expected: Identity) -> Result<(), Fault> {
    if found == expected {
        return Ok(());
    }

    let whose = if found.cluster_id == expected.cluster_id {
        "another member"
    } else {
        "another cluster"
    };
    Err(Fault::new(
        FaultKind::Identity,
        format!(
            "data directory {}: belongs to {whose} (member {:x} of cluster {:x}; this is member \
             {:x} of cluster {:x}); use this member's data directory.",
            layout.data_dir.display(),
            found.member_id,
            found.cluster_id,
            expected.member_id,
            expected.cluster_id,
        ),
    ))
}

/// The steps of [`DataDir::acquire`].
fn prepare(
    shared: &Arc<dyn Disk>,
    layout: &Layout,
    permissions: Permissions,
    made: &mut CreatedDirs,
) -> Result<Prepared, Fault> {
    let disk = &**shared;
    let mut warnings = Vec::new();
    let wal_dir = layout.wal_dir.iter();
    for dir in std::iter::once(&layout.data_dir).chain(wal_dir) {
        let mut missing = CreatedDirs::default();
        missing.will_make(disk, dir);
        // `undo` removes in list order. The log directory may be inside the data directory, so it
        // goes to the front.
        made.dirs.splice(0..0, missing.dirs);
        prepare_dir(disk, dir, permissions, &mut warnings)?;
    }

    let mut lock = DirLock::take(shared.clone(), layout)?;
    check_foreign(disk, layout, &mut warnings)?;
    let state = find_state(disk, layout)?;
    if state == State::Fresh {
        discard_unfinished(disk, layout)?;
    } else {
        lock.hold_member(layout)?;
    }

    lock.hold_until_exit();
    Ok(Prepared {
        state,
        warnings,
        lock,
    })
}

/// Creates the directory if needed, makes its name durable, and checks which users may enter it.
fn prepare_dir(
    disk: &dyn Disk,
    dir: &Path,
    permissions: Permissions,
    warnings: &mut Vec<String>,
) -> Result<(), Fault> {
    let existed = disk.exists(dir).map_err(|error| no_access(dir, &error))?;
    // The path may be a link to a directory.
    let is_dir = match disk.is_dir(&dir.join(".")) {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => Ok(false),
        found => found,
    };
    if existed && !is_dir.map_err(|error| no_access(dir, &error))? {
        return Err(Fault::new(
            FaultKind::Permission,
            format!(
                "data directory {}: is not a directory; use another path or move the file away.",
                dir.display()
            ),
        ));
    }

    match disk::create_dir_durable(disk, dir) {
        Ok(()) => {}
        // The directory existed already, but we may not read its parent, so we cannot sync its
        // name. Only warn: its creator was responsible for that.
        Err(error) if existed && error.kind() == io::ErrorKind::PermissionDenied => {
            warnings.push(format!(
                "cannot sync the directory that holds {}: {error}",
                dir.display()
            ));
        }
        Err(error) => return Err(no_access(dir, &error)),
    }

    let mode = disk.mode(dir).map_err(|error| no_access(dir, &error))?;
    if mode & 0o077 == 0 {
        return Ok(());
    }

    // Text from upstream client/pkg/fileutil/fileutil.go, CheckDirPermission.
    let text = format!(
        "directory \"{}\" exist, but the permission is \"d{}\". The recommended permission is \"-rwx------\" to prevent \
         possible unprivileged access to the data",
        dir.display(),
        mode_letters(mode),
    );
    match permissions {
        Permissions::Warn => warnings.push(text),
        Permissions::Refuse => {
            let text = format!("{text}; run chmod 700 \"{}\".", dir.display());
            return Err(Fault::new(FaultKind::Permission, text));
        }
    }
    Ok(())
}

/// Refuses a directory with data of etcd or its proxy, and warns about files that we don't know.
fn check_foreign(
    disk: &dyn Disk,
    layout: &Layout,
    warnings: &mut Vec<String>,
) -> Result<(), Fault> {
    let data_dir = &layout.data_dir;
    let names = disk
        .list(data_dir)
        .map_err(|error| no_access(data_dir, &error))?;
    let has = |name: &str| names.iter().any(|found| found == name);
    let foreign = |text: String| Err(Fault::new(FaultKind::Format, text));

    if has(TRIAL_MARKER) {
        return foreign(format!(
            "data directory {}: belongs to `quorate trial`, whose copy cannot become a member; use another directory.",
            data_dir.display()
        ));
    }
    if has("proxy") && has("member") {
        return foreign("invalid datadir; both member and proxy directories exist".to_string());
    }
    if has("proxy") {
        return foreign(format!(
            "data directory {}: belongs to an etcd proxy; use another directory.",
            data_dir.display()
        ));
    }

    let etcds_dir = layout.etcds_dir();
    let failed = |error: io::Error| no_access(&etcds_dir, &error);
    if conversion::is_interrupted(disk, layout)? {
        return foreign(format!(
            "data directory {}: a migration between etcd and Quorate was interrupted; start the member, or repeat `quorate migrate back`.",
            data_dir.display()
        ));
    }
    if layout.is_etcds(disk).map_err(failed)? {
        return foreign(format!(
            "data directory {}: holds the data of an etcd member; start Quorate to migrate it.",
            data_dir.display()
        ));
    }
    if disk.exists(&etcds_dir).map_err(failed)? {
        warnings.push(format!(
            "{} is not used: etcd was started once with this directory; remove it once the member is running",
            etcds_dir.display()
        ));
    }

    for name in names {
        let fence = marker_files::MarkerFile::Fence.name();
        let known = ["member", "member.tmp", "lock", "fixtures", ".touch", fence];
        let is_ours =
            name == marker_files::MarkerFile::Intent.name() || name.starts_with(swap::ASIDE);
        if !known.contains(&name.as_str()) && !is_ours {
            warnings.push(format!(
                "found invalid file under data directory: {}",
                data_dir.join(name).display()
            ));
        }
    }
    Ok(())
}

fn find_state(disk: &dyn Disk, layout: &Layout) -> Result<State, Fault> {
    let exists = |path: &Path| disk.exists(path).map_err(|error| no_access(path, &error));
    let has_log = Wal::exists(disk, &layout.wal_dir())?;
    let object = format!("data directory {}", layout.data_dir.display());

    // Without a log, an empty `member/` is removed here and counts as no member.
    let has_member =
        exists(&layout.member_dir())? && (has_log || !is_removed_if_empty(disk, layout)?);
    if has_member {
        if !has_log {
            return Err(log_elsewhere(disk, layout, &object)?);
        }
        if !exists(&layout.store_dir())? {
            let detail = format!(
                "there is a WAL, but no store in {}",
                layout.store_dir().display()
            );
            return Err(Fault::gap(object, detail));
        }
        log_conflict::check(disk, layout)?;

        // The process that created it may have been killed before it synced the name. From now on
        // we rely on the name.
        sync_dir(disk, &layout.data_dir)?;
        return Ok(State::Member);
    }

    if has_log && !is_log_unfinished(disk, layout)? {
        let detail = format!(
            "there is a WAL in {}, but no member",
            layout.wal_dir().display()
        );
        return Err(Fault::gap(object, detail));
    }
    Ok(State::Fresh)
}

/// Removes the empty directory of a member. Returns whether it was empty.
fn is_removed_if_empty(disk: &dyn Disk, layout: &Layout) -> Result<bool, Fault> {
    let dir = layout.member_dir();
    let has_member = layout.has_member(disk);
    if has_member.map_err(|error| no_access(&dir, &error))? {
        return Ok(false);
    }

    let is_plain = disk.is_dir(&dir).map_err(|error| no_access(&dir, &error))?;
    if !is_plain || disk.remove(&dir).is_err() {
        return Err(Fault::new(
            FaultKind::Permission,
            format!(
                "{}: is empty and can't be replaced, which a new member requires; if it is a link or a mount point, use one for {} instead.",
                dir.display(),
                layout.data_dir.display()
            ),
        ));
    }
    sync_dir(disk, &layout.data_dir)?;
    Ok(true)
}

/// Checks that the member's log is where `layout` says.
///
/// # Errors
/// It is not. The fault names the right flag if the log is found.
pub fn need_log(disk: &dyn Disk, layout: &Layout) -> Result<(), Fault> {
    if Wal::exists(disk, &layout.wal_dir())? {
        return log_conflict::check(disk, layout);
    }
    let object = format!("data directory {}", layout.data_dir.display());
    Err(log_elsewhere(disk, layout, &object)?)
}

/// Rejects the log of member `found` if the data directory contains, or points to, the log of
/// another member.
///
/// # Errors
/// A fault of kind `Identity`; those of the disk.
pub fn check_log_owner(disk: &dyn Disk, layout: &Layout, found: Identity) -> Result<(), Fault> {
    let member = layout.member_dir();
    let recorded = recorded_wal_dir(disk, &member)?;
    if layout.wal_dir.is_none() {
        return Ok(());
    }

    let (own, advice) = match recorded {
        Some(dir) => {
            let note = member.join(WAL_DIR_NAME);
            let advice = format!(
                "use --wal-dir={}, or delete {} if the WAL was moved",
                dir.display(),
                note.display()
            );
            (dir, advice)
        }
        None => (member.join("wal"), "omit --wal-dir".to_owned()),
    };

    match Wal::identity_of(disk, &own) {
        Ok(own) if own != found => Err(Fault::new(
            FaultKind::Identity,
            format!(
                "the WAL in {} belongs to another member ({:x}) than data directory {} ({:x}); {advice}.",
                layout.wal_dir().display(),
                found.member_id,
                layout.data_dir.display(),
                own.member_id,
            ),
        )),
        _ => Ok(()),
    }
}

/// The fault of a member whose log is not where the flags say. It names the right flag if the log
/// is found.
fn log_elsewhere(disk: &dyn Disk, layout: &Layout, object: &str) -> Result<Fault, Fault> {
    let expected = layout.wal_dir();
    let expected = expected.display();
    let inside = layout.member_dir().join("wal");
    if layout.wal_dir.is_some() && Wal::exists(disk, &inside)? {
        return Ok(Fault::new(
            FaultKind::Gap,
            format!(
                "{object}: this member's WAL is in {}, not in {expected}; start it without \
                 --wal-dir. To move the WAL, stop the member and move the WAL files to {expected}.",
                inside.display(),
            ),
        ));
    }

    let Some(recorded) = recorded_wal_dir(disk, &layout.member_dir())? else {
        let detail = format!("there is a member, but no WAL in {expected}");
        return Ok(Fault::gap(object, detail));
    };
    let path = recorded.display();
    if Wal::exists(disk, &recorded)? {
        return Ok(Fault::new(
            FaultKind::Gap,
            format!("{object}: this member's WAL is in {path}; start it with --wal-dir={path}"),
        ));
    }

    let detail = format!(
        "there is a member, but no WAL in {expected}, nor in {path}, where it was when the member was created"
    );
    Ok(Fault::gap(object, detail))
}

/// The log directory that was recorded in the directory `member` at its creation, whether or not
/// the creation finished. `None`: the log is inside `member`.
fn recorded_wal_dir(disk: &dyn Disk, member: &Path) -> Result<Option<PathBuf>, Fault> {
    let path = member.join(WAL_DIR_NAME);
    let exists = disk.exists(&path);
    if !exists.map_err(|error| no_access(&path, &error))? {
        return Ok(None);
    }

    let read_failed = |error: io::Error| Fault::read_failed(path.display(), &error);
    let file = disk.open(&path, Open::Read).map_err(read_failed)?;
    let mut text = vec![0; PATH_BYTES_MAX];
    let read = disk::read_full_at(&*file, 0, &mut text).map_err(read_failed)?;
    let text = String::from_utf8_lossy(&text[..read]);
    Ok(Some(PathBuf::from(&*text)).filter(|path| !path.as_os_str().is_empty()))
}

/// Writes the path of the log's directory into `member`, durably, if the log lies
/// elsewhere. Without it, a later start with a different log directory would take another member's
/// log there for an unfinished one, and remove it.
fn name_wal_dir(disk: &dyn Disk, layout: &Layout, member: &Path) -> Result<(), Fault> {
    let Some(wal_dir) = &layout.wal_dir else {
        return Ok(());
    };

    let path = member.join(WAL_DIR_NAME);
    let failed = |error: io::Error| Fault::write_failed(path.display(), &error);
    let file = disk.open(&path, Open::Create).map_err(failed)?;
    file.write_at(0, absolute(wal_dir).to_string_lossy().as_bytes())
        .map_err(failed)?;
    file.sync()
        .map_err(|error| Fault::sync_failed(path.display(), &error))?;
    sync_dir(disk, member)
}

/// Whether the log belongs to a creation that was interrupted. For a log inside the data directory,
/// `member.tmp/` alone says so.
fn is_log_unfinished(disk: &dyn Disk, layout: &Layout) -> Result<bool, Fault> {
    let staging = layout.staging_dir();
    let exists = |path: &Path| disk.exists(path).map_err(|error| no_access(path, &error));
    let Some(wal_dir) = &layout.wal_dir else {
        return exists(&staging);
    };
    let named = recorded_wal_dir(disk, &staging)?;
    // The marker of an early release has the path as it was given, which may be relative.
    Ok(named.is_some_and(|named| named == absolute(wal_dir) || named == *wal_dir))
}

/// Makes the path absolute, so that it is valid for a process in another working directory.
fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_path_buf())
}

/// Removes what an interrupted creation left. The log goes first, because `member.tmp` marks it as
/// unfinished.
fn discard_unfinished(disk: &dyn Disk, layout: &Layout) -> Result<(), Fault> {
    let staging = layout.staging_dir();
    if !disk
        .exists(&staging)
        .map_err(|error| no_access(&staging, &error))?
    {
        return Ok(());
    }

    if let Some(wal_dir) = &layout.wal_dir
        && is_log_unfinished(disk, layout)?
    {
        Wal::discard(disk, wal_dir)?;
        sync_dir(disk, wal_dir)?;
    }

    remove_all(disk, &staging).map_err(|error| Fault::write_failed(staging.display(), &error))?;
    sync_dir(disk, &layout.data_dir)
}

fn create_dir(disk: &dyn Disk, dir: &Path) -> Result<(), Fault> {
    disk::create_dir_durable(disk, dir).map_err(|error| Fault::write_failed(dir.display(), &error))
}

fn sync_dir(disk: &dyn Disk, dir: &Path) -> Result<(), Fault> {
    disk.sync_dir(dir)
        .map_err(|error| Fault::sync_failed(dir.display(), &error))
}

/// The fault for a directory that cannot be used. The text is upstream's where it has one.
fn no_access(dir: &Path, error: &io::Error) -> Fault {
    if disk::is_symlink_error(error) {
        return Fault::symlink(dir.display());
    }

    let why = format!("cannot access data directory: {}: {error}", dir.display());
    let (kind, advice) = match error.kind() {
        io::ErrorKind::ReadOnlyFilesystem => (
            FaultKind::ReadOnly,
            "remount the file system read-write, or use another directory",
        ),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            (FaultKind::NoSpace, "free some space")
        }
        io::ErrorKind::PermissionDenied => (
            FaultKind::Permission,
            "use `chown -R` to make this process's user the owner of the data directory",
        ),
        io::ErrorKind::NotADirectory => (
            FaultKind::Permission,
            "part of the path is not a directory; use another path",
        ),
        _ => (
            FaultKind::ReadFailed,
            "check the disk, or use another directory",
        ),
    };

    let parent = parent_of(dir).display();
    Fault::new(kind, format!("{why}; {advice} (parent: {parent})."))
}

/// Permission bits as letters, such as `rwxr-xr-x`.
fn mode_letters(mode: u32) -> String {
    "rwxrwxrwx"
        .chars()
        .enumerate()
        .map(|(bit, letter)| {
            if mode & (0o400 >> bit) != 0 {
                letter
            } else {
                '-'
            }
        })
        .collect()
}

#[cfg(test)]
mod tests;
