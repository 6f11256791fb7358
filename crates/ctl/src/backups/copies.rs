//! Warns of copies of a repository that have less than all of them together.

use archive::{Access, Archive, Location};
use backup::{Inventory, Store as _};

use super::times::show;

/// Lists each copy on its own. Returns whether the names in one of them show damage.
pub(super) fn compare(copies: &[Location], access: &Access, all: &Inventory) -> bool {
    let mut is_damaged = false;
    for copy in copies {
        let archive = Archive::reader(vec![copy.clone()], access, Vec::new());
        // The listing of all has warned of a failure.
        let Ok(own) = archive.and_then(|archive| archive.list()) else {
            continue;
        };
        let mut problems = own.lines.values().flat_map(|history| history.problems());
        match (problems.next(), own.newest(..)) {
            (Some(problem), _) => {
                is_damaged = true;
                eprintln!("warning: {copy} has damage: {}", problem.what);
            }
            (None, None) => eprintln!(
                "warning: {copy} has no backups; check the URL, and that its disk is mounted"
            ),
            (None, Some(end)) if Some(end) < all.newest(..) => {
                eprintln!(
                    "warning: {copy} is behind another copy: it ends at {}",
                    end.1.text(&show)
                );
            }
            _ => {}
        }
    }
    is_damaged
}
