//! The mounts that this process sees, from `/proc/self/mountinfo` (proc(5)).

use std::path::PathBuf;

/// One line of the mount table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// Unique while the mount exists.
    pub id: u64,
    /// The mounted directory's current path within its file system. It follows a rename. `None`
    /// if the kernel reports the directory as deleted.
    pub root: Option<PathBuf>,
    pub point: PathBuf,
}

/// Lists the mounts. Finds none on a system without `/proc`.
pub fn read() -> Vec<Mount> {
    let table = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
    let table = String::from_utf8_lossy(&table);
    table.lines().filter_map(parse).collect()
}

fn parse(line: &str) -> Option<Mount> {
    let mut fields = line.split(' ');
    let id = fields.next()?.parse().ok()?;
    let root = fields.nth(2)?;
    Some(Mount {
        id,
        root: (!root.ends_with("//deleted")).then(|| unescape(root)),
        point: unescape(fields.next()?),
    })
}

fn unescape(path: &str) -> PathBuf {
    path.replace(r"\040", " ")
        .replace(r"\011", "\t")
        .replace(r"\012", "\n")
        .replace(r"\134", r"\")
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_unescaped_and_a_deleted_root_has_none() {
        let mount = parse(r"36 35 98:0 /srv/a\040b /data rw - ext4 /dev/sda rw").expect("a mount");
        assert_eq!((mount.id, mount.point), (36, "/data".into()));
        assert_eq!(mount.root, Some("/srv/a b".into()));

        let deleted = parse("36 35 98:0 /srv/a//deleted /data rw").expect("a mount");
        assert_eq!(deleted.root, None);
        assert_eq!(parse("36 35"), None);
    }
}
