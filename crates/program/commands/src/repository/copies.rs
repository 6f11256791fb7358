//! Warns about copies of a repository that lack objects which the other copies have.

use archive::Listing;

use crate::times::show;

/// With several copies, prints the warnings and returns whether any listing shows corruption.
pub(super) fn compare(Listing { all, copies }: &Listing) -> bool {
    if copies.len() == 1 {
        return false;
    }

    let mut is_corrupt = false;
    for (archive, listed) in copies {
        let (copy, own) = match listed {
            Ok(own) => (archive.location(), own),
            Err(why) => {
                eprintln!("warning: {why}. Newer points and timelines in that copy are ignored");
                continue;
            }
        };
        let mut problems = own
            .timelines
            .values()
            .flat_map(|history| history.problems());
        match (problems.next(), own.newest(..)) {
            (Some(problem), _) => {
                is_corrupt = true;
                eprintln!("warning: {copy} is corrupt: {}", problem.what);
            }
            (None, None) => eprintln!(
                "warning: {copy} has no backups; check the URL, and that its disk is mounted"
            ),
            (None, Some(end)) if own.is_behind(all) => {
                eprintln!(
                    "warning: {copy} is behind another copy: it ends at {}",
                    end.1.text(&show)
                );
            }
            _ => {}
        }
    }
    is_corrupt
}
