//! Lets a thread of root act as the user of the member's service.
//!
//! Linux keeps users for each thread, and a thread passes its user on to those that it starts.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use rustix::process::{Gid, Uid};

/// A user, and the groups that it has in its service.
#[derive(Clone, Debug)]
pub struct User {
    pub name: String,
    pub uid: Uid,
    pub gid: Gid,
    pub groups: Vec<Gid>,
}

impl User {
    /// The user with this name or number, if the machine knows it.
    pub fn named(name: &str) -> Option<User> {
        let id = |flag| output("id", &[flag, "--", name]);
        Some(User {
            name: id("-un").map_or_else(|| name.to_owned(), |found| found.trim().to_owned()),
            uid: Uid::from_raw(id("-u")?.trim().parse().ok()?),
            gid: gid(&id("-g")?)?,
            groups: id("-G")?.split(' ').filter_map(gid).collect(),
        })
    }

    /// The owner of `path`, or of the nearest directory above it that exists.
    pub fn owner_of(path: &Path) -> Option<User> {
        let path = std::path::absolute(path).ok()?;
        let found = path.ancestors().find_map(|path| path.metadata().ok())?;
        let unnamed = User::with_ids(found.uid(), found.gid(), Vec::new());
        // The user of a container often has no name.
        User::named(&unnamed.name).or(Some(unnamed))
    }

    /// A user that need not be in the system's user database.
    pub fn with_ids(uid: u32, gid: u32, groups: Vec<Gid>) -> User {
        User {
            name: uid.to_string(),
            uid: Uid::from_raw(uid),
            gid: Gid::from_raw(gid),
            groups,
        }
    }

    /// Permanently drops this thread's privileges to those of the user. Requires root and Linux.
    pub fn enter(&self) -> io::Result<()> {
        crate::os::set_thread_user(self)
    }
}

/// The number of the group with this name.
pub fn group(name: &str) -> Option<Gid> {
    gid(output("getent", &["group", name])?.split(':').nth(2)?)
}

fn gid(text: &str) -> Option<Gid> {
    text.trim().parse().ok().map(Gid::from_raw)
}

/// The standard output of a program that succeeds.
pub fn output(program: &str, args: &[&str]) -> Option<String> {
    let done = Command::new(program).args(args).output().ok()?;
    String::from_utf8(done.stdout)
        .ok()
        .filter(|_| done.status.success())
}
