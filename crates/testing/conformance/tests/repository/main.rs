//! The rules of the repository: permitted dependencies between crates and between modules,
//! forbidden calls in core crates, and requirements for every file.
//!
//! These tests scan the sources as text. They run on any machine, and name the file and line that
//! breaks a rule. The `clippy.toml` of each core crate forbids the same calls, checked by the
//! compiler.

mod advice;
mod builds;
mod costs;
mod documents;
mod layers;
mod lints;
mod problems;
mod sources;

use conformance::programs::repository;
use sources::{
    Manifest, RustFile, all_rust_files, crates, in_crate, names, read, rust_files, without_text,
};
use std::collections::{BTreeMap, BTreeSet};

/// The folders of `crates/`, from top to bottom. A crate may use those of its own and lower groups.
const GROUPS: &[&str] = &[
    "testing", "quorate", "program", "server", "features", "network", "core", "support",
];

/// Dependencies that the order permits, but the design does not: who, on what, and why. Either side
/// is a crate or a group. An indirect dependency counts too.
const FORBIDDEN_DEPENDENCIES: &[(&str, &str, &str)] = &[
    ("core", "machine", "it reaches the operating system"),
    ("core", "logging", "it starts threads"),
    ("network", "storage", "it knows no stored data"),
    ("services", "storage", "a client, even inside a member"),
    ("proxy", "storage", "it stores no data"),
    ("keys", "storage", "a client"),
    ("template", "storage", "a client"),
    ("cli", "server", "it only parses and prints"),
    ("ctl", "member", "it works on files, or as a client"),
    ("conformance", "network", "its clients are independent"),
    ("bench", "transport", "its clients are independent"),
    ("sim", "transport", "it simulates the network"),
];

/// Crates whose results depend only on their inputs.
const CORE: &[&str] = &[
    "cluster",
    "go",
    "proto",
    "storage",
    "state",
    "replica",
    "migrate",
    "backup",
    "http2",
    "pki",
    "protojson",
    "health",
];

/// Names that core crates must not use, with the reason. Only the files in `OS_DISK` may.
const FORBIDDEN_IN_CORE: &[(&str, &str)] = &[
    ("Instant::now", "time comes in as an argument"),
    ("SystemTime", "time comes in as an argument"),
    ("time::Instant", "time comes in as an argument"),
    ("thread::spawn", "the server owns the threads"),
    ("thread::sleep", "nothing waits in a core crate"),
    ("thread::Builder", "the server owns the threads"),
    ("thread_rng", "randomness comes in as an argument"),
    ("rand::rng", "randomness comes in as an argument"),
    ("rand::random", "randomness comes in as an argument"),
    ("fastrand", "randomness comes in as an argument"),
    ("getrandom", "randomness comes in as an argument"),
    ("Backoff::new", "randomness comes in as an argument"),
    ("OsRng", "randomness comes in as an argument"),
    ("RandomState", "iteration order is behaviour"),
    (
        "HashMap",
        "iteration order is behaviour: BTreeMap or a sorted Vec",
    ),
    (
        "HashSet",
        "iteration order is behaviour: BTreeSet or a sorted Vec",
    ),
    ("std::net", "the server owns the sockets"),
    ("std::process", "a core crate starts and ends nothing"),
    ("std::env", "configuration comes in as an argument"),
    ("tokio", "core crates are synchronous"),
    ("std::fs", "bytes go down through trait Disk"),
    ("fs::File", "bytes go down through trait Disk"),
];

/// The disk of the operating system: the only core files that open, read or write files.
const OS_DISK: &[&str] = &[
    "crates/core/storage/src/disk/os.rs",
    "crates/core/storage/src/disk/os/space.rs",
];

/// Code that a generator writes. The rules for the head and the length of a file do not apply to it.
const GENERATED: &str = "crates/core/proto/src/generated/";

/// Longest file, in lines. Tables have no exception, because they can be split.
const LINES_MAX: usize = 900;

#[test]
fn crates_have_only_the_allowed_dependencies() {
    let crates = crates();
    let rank = |name: &str| {
        let group = &crates[name].group;
        let found = GROUPS.iter().position(|listed| listed == group);
        found.unwrap_or_else(|| panic!("GROUPS lacks {group}"))
    };
    let is_part = |name: &str, part: &str| name == part || crates[name].group == part;

    for part in FORBIDDEN_DEPENDENCIES
        .iter()
        .flat_map(|rule| [rule.0, rule.1])
    {
        let exists = crates.keys().any(|name| is_part(name, part));
        assert!(exists, "{part} is neither a crate nor a group");
    }

    let mut wrong = Vec::new();
    for name in crates.keys() {
        for used in used_crates(&crates, name) {
            if rank(used) < rank(name) {
                wrong.push(format!("{name} -> {used}: a higher group"));
            }
            for (user, target, why) in FORBIDDEN_DEPENDENCIES {
                if is_part(name, user) && is_part(used, target) {
                    wrong.push(format!("{name} -> {used}: {why}"));
                }
            }
        }
    }
    assert!(
        wrong.is_empty(),
        "dependencies that the architecture does not allow:\n{}",
        wrong.join("\n")
    );
}

/// The workspace's crates that `name` is built from, directly or indirectly.
fn used_crates<'a>(crates: &'a BTreeMap<String, Manifest>, name: &'a str) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    let mut pending = vec![name];
    while let Some(next) = pending.pop() {
        let used = crates[next].dependencies.iter().map(String::as_str);
        pending.extend(used.filter(|used| crates.contains_key(*used) && found.insert(*used)));
    }
    found
}

#[test]
fn core_crates_name_no_clock_thread_socket_file_or_random_order() {
    let mut wrong = Vec::new();
    for name in CORE {
        for file in rust_files(&in_crate(name, "src")) {
            if OS_DISK.contains(&file.name.as_str()) || file.is_test() {
                continue;
            }
            for (number, line) in file.code_lines() {
                for (word, why) in FORBIDDEN_IN_CORE {
                    if names(&line, word) {
                        wrong.push(format!("{}:{number}: {word} ({why})", file.name));
                    }
                }
            }
        }
    }
    assert!(wrong.is_empty(), "in core crates:\n{}", wrong.join("\n"));
}

#[test]
fn only_the_table_of_shares_divides_the_memory_limit() {
    let mut wrong = Vec::new();
    let crates = crates();
    for (name, _) in crates.iter().filter(|(_, it)| it.group != "testing") {
        for file in rust_files(&in_crate(name, "src")) {
            for (number, line) in file.code_lines() {
                let divides = line.contains("limit() /") || line.contains("memory_limit /");
                // That quotient is a number of threads.
                if divides && !line.contains("MEMORY_PER_THREAD") {
                    wrong.push(format!("{}:{number}", file.name));
                }
            }
        }
    }
    assert!(
        wrong.is_empty(),
        "add a row to `machine::shares::Share` instead:\n{}",
        wrong.join("\n")
    );
}

/// In the static binary that could crash: decision 0012.
#[test]
fn no_name_is_looked_up_by_the_c_library() {
    let outside = ["conformance", "bench", "fleet"].map(|name| format!("crates/testing/{name}/"));
    let mut wrong = Vec::new();
    for file in all_rust_files() {
        if file.is_test() || outside.iter().any(|path| file.name.starts_with(path)) {
            continue;
        }
        for (number, line) in file.code_lines() {
            // Given a slice of addresses, `connect` looks nothing up.
            let connects = names(&line, "TcpStream::connect") && !line.contains("[..]");
            let looks_up = line.contains("net::") && names(&line, "lookup_host");
            if connects || looks_up || names(&line, "to_socket_addrs") {
                wrong.push(format!("{}:{number}", file.name));
            }
        }
    }
    assert!(wrong.is_empty(), "use transport::dns in {wrong:?}");
}

#[test]
fn core_crates_forbid_unsafe_code_and_carry_the_lint_list() {
    for name in CORE {
        let library = read(&in_crate(name, "src/lib.rs"));
        assert!(
            library.contains("#![forbid(unsafe_code)]"),
            "{name}/src/lib.rs does not forbid unsafe code"
        );
        let lints = read(&in_crate(name, "clippy.toml"));
        for word in [
            "std::time::Instant",
            "std::collections::HashMap",
            "std::thread::spawn",
            "std::net::TcpStream",
            "std::fs::File",
        ] {
            assert!(
                lints.contains(word),
                "{name}/clippy.toml does not name {word}"
            );
        }
    }
}

#[test]
fn every_source_file_opens_with_what_it_is() {
    let mut wrong = Vec::new();
    for file in all_rust_files() {
        let is_exempt = file.is_unit_test() || file.name.starts_with(GENERATED);
        if !is_exempt && !file.text.trim_start().starts_with("//!") {
            wrong.push(file.name);
        }
    }
    assert!(
        wrong.is_empty(),
        "files that do not open with //! documentation: {}",
        wrong.join(", ")
    );
}

#[test]
fn no_source_file_is_longer_than_one_can_read() {
    let long: Vec<String> = all_rust_files()
        .into_iter()
        .filter(|file| !file.name.starts_with(GENERATED))
        .filter(|file| file.text.lines().count() > LINES_MAX)
        .map(|file| format!("{} ({} lines)", file.name, file.text.lines().count()))
        .collect();
    assert!(
        long.is_empty(),
        "longer than {LINES_MAX} lines: {}",
        long.join(", ")
    );
}

/// Elsewhere a method is a value, `proto::methods::Method`.
#[test]
fn paths_of_grpc_methods_stand_in_one_table() {
    // Programs that know the server only from outside.
    let outside = ["crates/testing/conformance/", "crates/testing/bench/"];
    let mut found = BTreeSet::new();
    for file in all_rust_files() {
        let product = file.text.split("#[cfg(test)]\nmod tests {").next();
        let is_product = !file.is_test() && !outside.iter().any(|path| file.name.starts_with(path));
        if is_product && product.is_some_and(|text| text.contains("\"/etcdserverpb")) {
            found.insert(file.name);
        }
    }
    let table = "crates/core/proto/src/methods.rs";
    found.remove(table);
    assert!(
        found.is_empty(),
        "paths of methods outside of {table}: {found:?}"
    );
}

#[test]
fn nothing_is_left_to_do_without_a_condition() {
    // Spelt in pieces, so that the test does not find this file.
    let marks = [
        ["TO", "DO"].concat(),
        ["FIX", "ME"].concat(),
        ["XX", "X"].concat(),
    ];
    let left = ["todo", "unimplemented"].map(|name| format!("{name}!("));
    let mut wrong = Vec::new();
    for file in all_rust_files() {
        for (number, line) in file.text.lines().enumerate() {
            let marked = marks
                .iter()
                .any(|mark| names(line, mark) && !line.contains(&format!("{mark}(when ")));
            if marked || left.iter().any(|word| line.contains(word.as_str())) {
                wrong.push(format!("{}:{}: {}", file.name, number + 1, line.trim()));
            }
        }
    }
    assert!(
        wrong.is_empty(),
        "say when it is to be done, as in `{}(when …)`, or do it:\n{}",
        marks[0],
        wrong.join("\n")
    );
}

#[test]
fn every_dependency_has_its_sentence() {
    let text = read("docs/internals/dependencies.md");
    let mut sentences: BTreeMap<String, usize> = BTreeMap::new();
    for line in text.lines().filter_map(|line| line.strip_prefix("- `")) {
        let (name, sentence) = line.split_once("`: ").unwrap_or_else(|| {
            panic!("docs/internals/dependencies.md: not `name`: sentence: {line}")
        });
        assert!(
            sentence.ends_with('.') && sentence.len() > 20,
            "docs/internals/dependencies.md: {name} has no sentence: {sentence}"
        );
        *sentences.entry(name.to_string()).or_default() += 1;
    }
    let ours: BTreeSet<String> = crates().into_keys().collect();
    let used: BTreeSet<String> = crates()
        .into_values()
        .flat_map(|manifest| manifest.all())
        .filter(|name| !ours.contains(name))
        .collect();
    let told: BTreeSet<String> = sentences.keys().cloned().collect();
    let missing: Vec<_> = used.difference(&told).collect();
    let stale: Vec<_> = told.difference(&used).collect();
    assert!(
        missing.is_empty(),
        "docs/internals/dependencies.md has no sentence for {missing:?}"
    );
    assert!(
        stale.is_empty(),
        "docs/internals/dependencies.md speaks of {stale:?}, which nothing uses"
    );
    let twice: Vec<_> = sentences.iter().filter(|(_, count)| **count > 1).collect();
    assert!(
        twice.is_empty(),
        "docs/internals/dependencies.md names {twice:?} more than once"
    );
}

/// An exact version blocks security updates, also for users of the library.
#[test]
fn no_dependency_is_pinned_or_called_by_a_private_symbol() {
    let manifests = crates()
        .into_keys()
        .map(|name| in_crate(&name, "Cargo.toml"));
    for manifest in manifests.chain(["Cargo.toml".to_string()]) {
        assert!(
            !read(&manifest).contains("\"="),
            "{manifest} pins a version"
        );
    }
    for file in all_rust_files() {
        let links = file.code_lines().any(|(_, line)| names(&line, "link_name"));
        assert!(!links, "{} links to a symbol by name", file.name);
    }
}

#[test]
fn every_dependency_is_used() {
    let mut unused = Vec::new();
    for (name, manifest) in crates() {
        let sources = rust_files(&in_crate(&name, ""));
        for dependency in manifest.all() {
            let word = dependency.replace('-', "_");
            let is_used = |file: &RustFile| {
                let mut lines = file.text.lines().map(without_text);
                lines.any(|line| names(&line, &word))
            };
            if !sources.iter().any(is_used) {
                unused.push(format!("{name}: {dependency}"));
            }
        }
    }
    assert!(
        unused.is_empty(),
        "dependencies that no code names: {}",
        unused.join(", ")
    );
}

/// A target without tests is switched off, because building and starting it takes time.
#[test]
fn no_test_is_switched_off_by_a_manifest() {
    let mut wrong = Vec::new();
    for name in crates().keys() {
        let manifest = read(&in_crate(name, "Cargo.toml"));
        let is_off = |section: &str, key: &str| {
            let mut sections = manifest.split("\n\n");
            sections
                .any(|text| text.starts_with(section) && text.contains(&format!("\n{key} = false")))
        };
        for file in rust_files(&in_crate(name, "src")) {
            let is_program = file.name.ends_with("/main.rs") || file.name.contains("/bin/");
            let section = if is_program { "[[bin]]" } else { "[lib]" };
            let has_test = file.text.contains("#[test]") || file.text.contains("#[tokio::test");
            let comments = file.text.lines().map(str::trim_start);
            let comments =
                comments.filter_map(|line| line.strip_prefix("///").or(line.strip_prefix("//!")));
            let fences = comments.filter_map(|text| text.trim().strip_prefix("```"));
            let has_example = fences.step_by(2).any(|language| language != "text");
            if has_test && is_off(section, "test") || has_example && is_off(section, "doctest") {
                wrong.push(file.name);
            }
        }
    }
    assert!(
        wrong.is_empty(),
        "tests or examples that never run: {wrong:?}"
    );
}

/// Cargo does not notice a file in the folder of a test program that its `main.rs` does not name.
#[test]
fn every_suite_is_a_module_of_its_program() {
    let mut wrong = Vec::new();
    for file in all_rust_files() {
        if let Some((program, suite)) = file.name.rsplit_once('/')
            && program.rsplit('/').nth(1) == Some("tests")
        {
            let main = repository().join(program).join("main.rs");
            let line = format!("\nmod {};", suite.trim_end_matches(".rs"));
            let lacks_it = std::fs::read_to_string(main).is_ok_and(|text| !text.contains(&line));
            if suite != "main.rs" && lacks_it {
                wrong.push(file.name);
            }
        }
    }
    assert!(wrong.is_empty(), "suites that never run: {wrong:?}");
}

#[test]
fn the_licence_is_there_and_every_crate_names_it() {
    let text = read("LICENSE");
    assert!(text.contains("Apache License") && text.contains("Version 2.0"));
    for name in crates().keys() {
        assert!(
            read(&in_crate(name, "Cargo.toml")).contains("license.workspace = true"),
            "{name} names no licence"
        );
    }
}

#[test]
fn the_rules_see_what_they_forbid() {
    let file = RustFile { name: "x.rs".into(), text: "use std::fs; // std::net\nlet s = \"HashMap\";\n#[cfg(test)]\nmod tests {\n HashMap\n}\n".into() };
    let code: Vec<String> = file.code_lines().map(|(_, line)| line).collect();
    assert_eq!(code.len(), 2);
    assert!(
        names(&code[0], "std::fs") && !names(&code[0], "std::net") && !names(&code[1], "HashMap")
    );
    assert!(
        names("HashMap<u8>", "HashMap")
            && !names("MyHashMap", "HashMap")
            && !names("HashMapper", "HashMap")
    );
}
