//! Lets a member in the container image stay the user that wrote its volume.
//!
//! The image starts as root, as etcd's does. A volume of the image's own user then would get files of
//! root, and a member that ran without privileges would gain them.

use std::os::unix::fs::MetadataExt as _;

use config::Config;
use machine::user::User;
use rustix::process::{geteuid, getgroups};

/// The image sets it to the id of its user and of that user's group.
const VARIABLE: &str = "QUORATE_IMAGE_USER";

/// Changes from root to the image's user if that user owns the member. Must run while the process has
/// one thread.
pub(crate) fn resume(config: &Config) -> Result<(), String> {
    let named = std::env::var(VARIABLE).ok();
    let Some(id) = named.and_then(|text| text.parse::<u32>().ok()) else {
        return Ok(());
    };
    let owner = std::fs::metadata(lifecycle::member_dir(config)).map(|found| found.uid());
    if !geteuid().is_root() || owner.ok() != Some(id) {
        return Ok(());
    }
    // A pod's `fsGroup` is among these groups, and may be needed to read its keys.
    let change = getgroups()
        .map_err(std::io::Error::from)
        .and_then(|mut groups| {
            groups.retain(|group| !group.is_root());
            User::with_ids(id, id, groups).enter()
        });
    change.map_err(|why| {
        format!(
            "data directory {}: belongs to the user {id}, and this process cannot become that user ({why}); \
             start the container as that user (--user, runAsUser).",
            config.data_dir.display()
        )
    })
}
