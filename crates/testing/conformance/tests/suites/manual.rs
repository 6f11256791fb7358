//! Runs the manual's commands as they are printed, on isolated [machines](crate::machine).
//! [`crate::switch`] does the same for `migration.md`.

mod disaster_recovery;
mod quickstart;
mod reboots;
mod resolved;
mod root_password;
mod shell;
mod tutorial;
mod two_machines;

use conformance::programs;

pub use shell::matches;

const SUITE: &str = "manual";

/// The second-level headings of a page in `docs/`, each with the contents of its code blocks.
pub fn sections(page: &str) -> Vec<(String, Vec<String>)> {
    let text = std::fs::read_to_string(programs::repository().join("docs").join(page));
    let without_language = |block: &str| block.split_once('\n').expect("a fence").1.to_owned();
    let section = |text: &str| {
        let heading = text.lines().next().unwrap_or_default().to_owned();
        let blocks = text.split("```").skip(1).step_by(2);
        (heading, blocks.map(without_language).collect())
    };
    text.expect(page).split("\n## ").map(section).collect()
}

/// All code blocks of a page. Panics if the page has a block that the caller does not expect.
fn blocks<const COUNT: usize>(page: &str) -> [String; COUNT] {
    let sections = sections(page).into_iter();
    let blocks: Vec<_> = sections.flat_map(|(_, blocks)| blocks).collect();
    blocks.try_into().expect("the test uses every block")
}

/// A command that succeeds once the backups at `url` contain `revision`.
fn is_backed_up(url: &str, revision: u64) -> String {
    format!("quorate backup restore --from {url} --revision {revision} --data-dir /none --dry-run")
}
