//! Tests file permissions and error reports of the directory backend.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

use backup::StoreErrorKind;

use super::*;

#[test]
fn only_a_group_that_may_write_the_parent_gets_access() {
    for (parent, shared) in [
        (0o700, 0),
        (0o755, 0),
        (0o1777, 0),
        (0o2770, 0o70),
        (0o777, 0o70),
    ] {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(&dir, Permissions::from_mode(parent)).unwrap();
        let root = dir.path().join("backups");
        let archive = writer(root.to_str().unwrap(), &[], false).unwrap();
        let file = root.join(archive.put(TIMELINE, KIND, "x".into()).unwrap().to_string());
        let modes = file
            .ancestors()
            .take(3)
            .map(|path| path.metadata().unwrap().mode() & 0o77);
        assert_eq!(
            Vec::from_iter(modes),
            [shared & 0o60, shared, shared],
            "{parent:o}"
        );

        fs::remove_dir_all(root).unwrap();
        assert_eq!(archive.list().unwrap_err().kind, StoreErrorKind::NotFound);
    }
}
