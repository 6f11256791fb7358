//! The records of `scripts/long-tests.sh`, in a small repository whose builds and tests are mocks.

use std::fs;
use std::process::Command;

use conformance::{process, programs};

const SETUP: &str = r#"
    git init --quiet
    mkdir -p scripts bin docs crates/core crates/testing/fuzz/corpus $SUITES/witness
    cp "$SCRIPT" scripts
    echo target >.gitignore
    for mock in bin/cargo bin/rustc scripts/install-peers.sh; do echo '#!/bin/sh' >$mock; done
    printf '#!/bin/sh\necho "ran $1"; eval "$DURING"' >scripts/ignored-tests.sh
    printf '#!/bin/sh\necho ran fuzz; echo >>crates/testing/fuzz/corpus/a.txt' >scripts/fuzz.sh
    chmod +x bin/* scripts/*
    touch crates/core/lib.rs docs/page.md $SUITES/main.rs $SUITES/helper.rs $SUITES/other.rs
    echo 'use crate::helper::start;' >$SUITES/witness.rs
    echo '#[ignore = "witness: slow"]' >$SUITES/witness/slow.rs
    echo '#[ignore = "soak: slow"] read("docs/page.md")' >$SUITES/soak.rs
    git add .
"#;

#[test]
fn only_areas_that_have_not_passed_with_the_same_inputs_run() {
    let directory = tempfile::tempdir().expect("a directory");
    let root = fs::canonicalize(&directory).expect("a path");
    let path = format!(
        "{}/bin:{}",
        root.display(),
        std::env::var("PATH").expect("PATH")
    );
    let check = |script: &str, code: i32, areas: &str| {
        let script = format!("long() {{ scripts/long-tests.sh \"$@\" witness soak; }}\n{script}");
        let output = process::run(
            Command::new("bash")
                .args(["-ec", &script])
                .current_dir(&root)
                .env_clear()
                .env("PATH", &path)
                .env("SUITES", "crates/testing/conformance/tests/suites")
                .env(
                    "SCRIPT",
                    programs::repository().join("scripts/long-tests.sh"),
                ),
        );
        let ran: Vec<_> = output
            .out
            .lines()
            .filter_map(|line| line.strip_prefix("ran "))
            .collect();
        assert_eq!(
            (output.code, &*ran.join(" ")),
            (code, areas),
            "{script}\n{output:?}"
        );
    };
    check(SETUP, 0, "");
    check("long unknown", 2, "");
    check("long --status", 3, "");

    // A failed or interrupted area runs again, even if it has passed before.
    check("DURING='[ $1 = witness ]' long", 1, "witness soak");
    check("long --status", 1, "");
    check("long", 0, "soak");
    check("long --status", 0, "");
    check(
        "DURING='kill 0' setsid -w scripts/long-tests.sh --force soak >/dev/null || exit 9",
        9,
        "",
    );
    check("long", 0, "soak");

    // A change affects the areas that depend on it.
    check("echo >>$SUITES/other.rs; long", 0, "");
    check("echo >>$SUITES/helper.rs; long", 0, "witness");
    check("rm docs/page.md; long", 0, "soak");
    check("touch crates/core/new.rs; long", 0, "witness soak");
    check("QUORATE_SOAK_SECONDS=1 long", 0, "witness soak");

    // A run during which the sources changed proves nothing about either version.
    check("DURING='echo >>crates/core/lib.rs' long", 3, "witness soak");
    check(": >crates/core/lib.rs; long", 0, "witness soak");

    // The inputs that fuzzing finds do not count as such a change.
    check("scripts/long-tests.sh decoders", 0, "fuzz");
    check("scripts/long-tests.sh decoders", 0, "");
}
