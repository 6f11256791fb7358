//! Lets a member in the container image stay the user that wrote its volume.
//!
//! The image starts as root, as etcd's does. A volume of the image's own user then would get files of
//! root, and a member that ran without privileges would gain them.

use std::os::unix::fs::MetadataExt as _;

use config::Config;
use machine::user::User;
use rustix::process::{geteuid, getgroups};

/// Changes from root to the image's user if that user owns the member. Must run while the process has
/// one thread.
pub(super) fn resume(config: &Config, id: u32) -> Result<(), String> {
    let owner = std::fs::metadata(lifecycle::member_dir(config)).map(|found| found.uid());
    if !geteuid().is_root() || owner.ok() != Some(id) {
        return Ok(());
    }
    switch(config, id, id)
}

/// Permanently drops root's privileges.
pub(super) fn switch(config: &Config, id: u32, gid: u32) -> Result<(), String> {
    // A pod's `fsGroup` is among these groups, and may be needed to read its keys.
    let change = getgroups()
        .map_err(std::io::Error::from)
        .and_then(|mut groups| {
            groups.retain(|group| !group.is_root());
            User::with_ids(id, gid, groups).enter()
        });
    change.map_err(|why| {
        format!(
            "data directory {}: belongs to the user {id}, and this process cannot become that user ({why}); \
             start the container as that user (--user, runAsUser, or `user:` in Compose).",
            config.data_dir.display()
        )
    })
}
