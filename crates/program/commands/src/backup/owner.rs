//! Gives the directories that root has restored to the user who will run the member.
//!
//! The restore itself stays root, because that user may not be able to read the backups.

use std::ffi::CString;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, absolute};

use config::Env;
use machine::user::User;
use rustix::fs::{Dir, FileType, Mode, OFlags, fchown, fstat, open, openat};

use crate::local::unit::Unit;

/// The user of `etcd.service` if `data_dir` is among its directories, and otherwise the owner of the
/// nearest existing directory. `None` unless root runs this for another user.
pub(super) fn member_user(data_dir: &Path) -> Option<User> {
    if !rustix::process::geteuid().is_root() {
        return None;
    }

    let data_dir = absolute(data_dir).ok()?;
    let is_used_by = |unit: &Unit| {
        let read = config::read_for_tool(&[], &Env::without_variables(), &unit.options());
        let configured =
            read.map(|(config, ..)| Path::new(unit.working_directory()).join(config.data_dir));
        configured.is_ok_and(|dir| dir == data_dir)
            || unit
                .directories()
                .iter()
                .any(|dir| data_dir.starts_with(dir))
    };
    let of_service = Unit::find().filter(is_used_by).and_then(|unit| unit.user());
    let user = of_service.or_else(|| User::owner_of(&data_dir))?;
    (!user.uid.is_root()).then_some(user)
}

/// A directory that is about to be restored, with the parents that the restore will create.
///
/// The user may own a parent, and replace a name by a link. So this holds the nearest existing
/// directory open, and follows no links below it.
pub(super) struct Destination {
    existing: OwnedFd,
    /// The first name below `existing`. `None` if that is the directory itself.
    created: Option<CString>,
}

impl Destination {
    pub(super) fn open(dir: &Path) -> io::Result<Destination> {
        let dir = absolute(dir)?;
        let existing = dir.ancestors().find(|path| path.exists()).unwrap_or(&dir);
        let created = dir.iter().nth(existing.iter().count());
        Ok(Destination {
            existing: open(existing, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?,
            created: created
                .map(|name| CString::new(name.as_bytes()))
                .transpose()?,
        })
    }

    pub(super) fn give_to(&self, user: &User) -> io::Result<()> {
        match &self.created {
            Some(name) => give(&open_below(&self.existing, name)?, user),
            None => give(&self.existing, user),
        }
    }
}

fn open_below(dir: &OwnedFd, name: &std::ffi::CStr) -> io::Result<OwnedFd> {
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(openat(dir, name, flags, Mode::empty())?)
}

/// Changes a directory after its content, so that the user cannot add to it meanwhile.
fn give(file: &OwnedFd, user: &User) -> io::Result<()> {
    let found = fstat(file)?;
    if FileType::from_raw_mode(found.st_mode) == FileType::Directory {
        for entry in Dir::read_from(file)? {
            let entry = entry?;
            if ![c".", c"..", c"lost+found"].contains(&entry.file_name()) {
                give(&open_below(file, entry.file_name())?, user)?;
            }
        }
    } else if found.st_nlink > 1 {
        return Err(io::Error::other("it contains a hard link"));
    }
    Ok(fchown(file, Some(user.uid), Some(user.gid))?)
}
