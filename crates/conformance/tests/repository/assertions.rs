//! The core crates assert their invariants, and the share of assertions does not fall.

use super::{RustFile, names, rust_files};

/// The least number of assertions for a hundred functions. redb has 22.
const FLOORS: &[(&str, usize)] = &[
    ("storage", 22),
    ("state", 22),
    ("replica", 22),
    ("http2", 20),
    ("migrate", 20),
    ("backup", 2),
];

/// Assertions that a release build runs, and functions with a body. Tests do not count.
fn count(file: &RustFile) -> (usize, usize) {
    let (mut assertions, mut functions) = (0, 0);
    let mut is_in_signature = false;
    for (_, line) in file.code_lines().filter(|_| !file.is_test()) {
        let line = line.trim();
        let is_assertion = ["assert!", "assert_eq!", "assert_ne!"]
            .iter()
            .any(|name| line.starts_with(name));
        assertions += usize::from(is_assertion);
        is_in_signature |= names(line, "fn") && line.contains("fn ");
        if is_in_signature && (line.contains('{') || line.ends_with(';')) {
            functions += usize::from(line.contains('{'));
            is_in_signature = false;
        }
    }
    (assertions, functions)
}

#[test]
fn core_crates_assert_their_invariants() {
    for (name, floor) in FLOORS {
        let files = rust_files(&format!("crates/{name}/src"));
        let (assertions, functions): (Vec<_>, Vec<_>) = files.iter().map(count).unzip();
        let (assertions, functions): (usize, usize) =
            (assertions.iter().sum(), functions.iter().sum());
        let found = format!("{name} has {assertions} assertions in {functions} functions");
        println!("{found}");
        assert!(
            functions > 0 && 100 * assertions >= floor * functions,
            "{found}, fewer than {floor} in a hundred. Assert what new code relies on; \
             what a client, a member or a file can break stays an error."
        );
    }
}

#[test]
fn only_assertions_of_a_release_build_count() {
    let text = [
        "const _: () = assert!(A > 1);",
        "trait Disk {",
        "    fn sync(&self) -> Result<(), Fault>;",
        "}",
        "fn read(",
        "    bytes: [u8; 4],",
        "    by: fn(u8),",
        ") {",
        "    assert_eq!(a, b);",
        "    debug_assert!(c);",
        "    // assert!(d);",
        "}",
        "impl Lock for File {}",
        "#[cfg(test)]",
        "mod tests {",
        "    fn it_reads() {",
        "        assert!(e);",
    ];
    let file = |name: &str| RustFile {
        name: name.to_owned(),
        text: text.join("\n"),
    };
    assert_eq!(count(&file("crates/state/src/view.rs")), (1, 1));
    assert_eq!(count(&file("crates/state/src/v2/tests.rs")), (0, 0));
}
