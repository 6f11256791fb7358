//! An open directory, in which root can work although another user may change its path and entries.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, Stat};

/// Linux has the same limit.
const LINKS_MAX: usize = 40;
/// On Linux, this needs no permission to list a directory.
const SEARCH: OFlags = cfg_select! {
    target_os = "linux" => OFlags::PATH,
    _ => OFlags::RDONLY,
};
const NO_LINK: OFlags = OFlags::NOFOLLOW.union(OFlags::CLOEXEC);

pub(crate) struct Directory {
    /// `None`: it does not exist.
    handle: Option<OwnedFd>,
    /// Without symbolic links.
    pub path: PathBuf,
}

pub(crate) fn is_trusted(user: u32) -> bool {
    user == 0 || user == rustix::process::geteuid().as_raw()
}

impl Directory {
    /// The directory and the name of the file that `path` leads to. It follows only the links of
    /// root and of this process's user.
    pub(crate) fn resolve(path: &Path) -> io::Result<(Directory, OsString)> {
        // The next part is the last.
        let parts_of = |path: &Path| {
            let parts = path.components().filter(|part| *part != Component::CurDir);
            Vec::from_iter(parts.rev().map(|part| part.as_os_str().to_owned()))
        };
        let (mut parts, mut links, mut is_linked) =
            (parts_of(&std::path::absolute(path)?), 0, false);
        let mut dir = Directory {
            handle: Some(fs::open("/", SEARCH | NO_LINK, Mode::empty())?),
            path: "/".into(),
        };
        while let Some(name) = parts.pop() {
            let kind = dir
                .stat(&name)?
                .map(|it| FileType::from_raw_mode(it.st_mode));
            match (kind, parts.is_empty()) {
                (Some(FileType::Symlink), is_last) if links < LINKS_MAX => {
                    (links, is_linked) = (links + 1, is_linked || is_last);
                    parts.extend(parts_of(&dir.read_link(&name)?));
                }
                (Some(FileType::Symlink), _) => return Err(rustix::io::Errno::LOOP.into()),
                (None, true) if is_linked => return Err(io::Error::other("a link to nothing")),
                (None | Some(FileType::RegularFile), true) => return Ok((dir, name)),
                (Some(_), true) => break,
                (kind, false) => {
                    let flags = SEARCH | NO_LINK | OFlags::DIRECTORY;
                    let enter = |_| dir.open_with(&name, flags).map(OwnedFd::from);
                    dir.handle = kind.map(enter).transpose()?;
                    match name.as_bytes() {
                        b".." => _ = dir.path.pop(),
                        _ => dir.path.push(name),
                    }
                }
            }
        }
        Err(io::Error::other("not a regular file"))
    }

    fn read_link(&self, name: &OsStr) -> io::Result<PathBuf> {
        let stamp = || {
            let stat = self.stat(name)?.ok_or(ErrorKind::NotFound)?;
            io::Result::Ok((stat.st_uid, stat.st_ino, stat.st_ctime, stat.st_ctime_nsec))
        };
        let before = stamp()?;
        let target = fs::readlinkat(self.handle()?, name, [])?;
        // The owner of the directory could have put another link there meanwhile.
        if !is_trusted(before.0) || stamp()? != before {
            return Err(io::Error::other(format!(
                "the link {} belongs to another user; name its target, or give it to root with \
                 `chown -h`",
                self.path.join(name).display()
            )));
        }
        Ok(OsStr::from_bytes(target.as_bytes()).into())
    }

    fn handle(&self) -> io::Result<&OwnedFd> {
        (self.handle.as_ref()).ok_or_else(|| rustix::io::Errno::NOENT.into())
    }

    /// Does not follow a link.
    pub(crate) fn stat(&self, name: &OsStr) -> io::Result<Option<Stat>> {
        let stat = |handle| Ok(fs::statat(handle, name, AtFlags::SYMLINK_NOFOLLOW)?);
        unless_missing(self.handle().and_then(stat))
    }

    fn open_with(&self, name: &OsStr, flags: OFlags) -> io::Result<File> {
        let private = Mode::RUSR | Mode::WUSR;
        Ok(fs::openat(self.handle()?, name, flags, private)?.into())
    }

    /// Opens a regular file for reading.
    pub(crate) fn open(&self, name: &OsStr) -> io::Result<Option<File>> {
        let file = unless_missing(self.open_with(name, NO_LINK | OFlags::NONBLOCK))?;
        match file {
            Some(file) if !file.metadata()?.is_file() => {
                Err(io::Error::other("not a regular file"))
            }
            file => Ok(file),
        }
    }

    /// Creates a private file, which must not exist.
    pub(crate) fn create(&self, name: &OsStr) -> io::Result<File> {
        self.open_with(
            name,
            NO_LINK | OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL,
        )
    }

    /// A missing file is no error.
    pub(crate) fn remove(&self, name: &OsStr) -> io::Result<()> {
        let remove = |handle| Ok(fs::unlinkat(handle, name, AtFlags::empty())?);
        unless_missing(self.handle().and_then(remove)).map(drop)
    }

    pub(crate) fn rename(&self, from: &OsStr, to: &OsStr) -> io::Result<()> {
        Ok(fs::renameat(self.handle()?, from, self.handle()?, to)?)
    }

    /// Gives a file a second name, in place of any leftover.
    pub(crate) fn link(&self, from: &OsStr, to: &OsStr) -> io::Result<()> {
        self.remove(to)?;
        Ok(fs::linkat(
            self.handle()?,
            from,
            self.handle()?,
            to,
            AtFlags::empty(),
        )?)
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.open_with(".".as_ref(), NO_LINK)?.sync_all()
    }

    /// Whether any user could have created a file of this owner here, as in `/tmp`.
    pub(crate) fn is_planted_by(&self, owner: u32) -> io::Result<bool> {
        let own = fs::fstat(self.handle()?)?;
        let is_public = Mode::from_raw_mode(own.st_mode).contains(Mode::WOTH | Mode::SVTX);
        Ok(is_public && owner != own.st_uid && !is_trusted(owner))
    }
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
