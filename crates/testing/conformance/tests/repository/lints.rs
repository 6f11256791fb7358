//! The lints of the workspace apply to every crate, and unsafe code stays in the listed files.

use crate::sources::{all_rust_files, crates, in_crate, names, read, without_text};

/// The files and folders that may allow unsafe code. The workspace only denies it, because a crate
/// cannot make an exception to a lint that it inherits as forbidden.
const UNSAFE_CODE: &[&str] = &[
    "crates/quorate/src/allocator.rs",
    "crates/server/api/src/heap.rs",
    "crates/support/machine/src/",
    "crates/support/yaml/src/events.rs",
    "crates/testing/bench/src/procfs.rs",
    "crates/testing/conformance/tests/smoke/main.rs",
    "crates/testing/conformance/tests/suites/resolver.rs",
    "crates/testing/fuzz/src/guided.rs",
    "crates/testing/slow-syncs/src/lib.rs",
];

#[test]
fn every_crate_inherits_the_lints_of_the_workspace() {
    let lacking: Vec<String> = crates()
        .keys()
        .map(|name| in_crate(name, "Cargo.toml"))
        .filter(|manifest| !read(manifest).contains("\n[lints]\nworkspace = true\n"))
        .collect();
    assert!(
        lacking.is_empty(),
        "add `[lints]` with `workspace = true` to {lacking:?}"
    );
}

#[test]
fn only_the_listed_files_allow_unsafe_code() {
    assert!(
        read("Cargo.toml").contains("\nunsafe_code = \"deny\"\n"),
        "the workspace does not deny unsafe code"
    );
    let allows = |line: String| names(&line, "unsafe_code") && line != "#![forbid(unsafe_code)]";
    let allowing: Vec<String> = all_rust_files()
        .into_iter()
        .filter(|file| file.text.lines().map(without_text).any(allows))
        .map(|file| file.name)
        .collect();
    for name in &allowing {
        let is_listed = UNSAFE_CODE.iter().any(|path| name.starts_with(path));
        assert!(is_listed, "{name} may not allow unsafe code");
    }
    for path in UNSAFE_CODE {
        let is_needed = allowing.iter().any(|name| name.starts_with(path));
        assert!(is_needed, "remove {path} from UNSAFE_CODE");
    }
}
