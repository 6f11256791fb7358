//! The README's two commands share one build, and a release has none of the code for tests.

use std::collections::BTreeSet;
use std::process::Command;

use conformance::programs::repository;

use crate::sources::read;

const TEST_FEATURES: [&str; 2] = ["test-util", "testing"];

/// One line for each package that Cargo builds with these arguments, which ends with its features.
fn packages(arguments: &str) -> BTreeSet<String> {
    let mut tree = Command::new(env!("CARGO"));
    tree.current_dir(repository())
        .args(["tree", "--locked", "--offline", "--prefix=none"])
        .arg("--format={p} {f}")
        .args(arguments.split(' '));
    let text = conformance::process::ok(&mut tree);
    let lines = text.lines().map(|line| line.trim_end_matches(" (*)"));
    lines.map(str::to_owned).collect()
}

#[test]
fn the_tests_reuse_every_dependency_of_the_readmes_first_command() {
    let readme = read("README.md");
    let (_, rest) = readme.split_once("\ncargo run ").expect("a first command");
    let (arguments, _) = rest.split_once('#').expect("its comment");

    let program = packages(&format!("--edges=normal,build {}", arguments.trim()));
    let tests = packages("--edges=normal,build,dev --workspace");
    let mut differing = Vec::from_iter(program.difference(&tests));
    differing.retain(|line| !line.starts_with("quorate "));
    assert!(
        differing.is_empty(),
        "the tests give these packages other features. Add those to `[workspace.dependencies]`, or \
         to the feature `dev` of `quorate` if only tests may have them: {differing:#?}"
    );
}

#[test]
fn a_release_has_no_feature_for_tests() {
    for line in packages("--edges=normal,build") {
        let mut words = line.split([' ', ',']);
        assert!(!words.any(|word| TEST_FEATURES.contains(&word)), "{line}");
    }
}
