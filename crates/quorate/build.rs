//! Passes the source commit and the optimization level to the compiler.

use std::env;
use std::path::Path;

#[path = "build/commit.rs"]
mod commit;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if let Ok(level) = env::var("OPT_LEVEL") {
        println!("cargo::rustc-env=QUORATE_OPT_LEVEL={level}");
    }
    // Only the program reports its commit.
    if env::var_os("CARGO_FEATURE_CLI").is_some()
        && let Some(commit) = given_commit().or_else(source_commit)
    {
        println!("cargo::rustc-env=QUORATE_COMMIT={commit}");
    }
}

fn given_commit() -> Option<String> {
    println!("cargo::rerun-if-env-changed=QUORATE_GIT_SHA");
    let commit = env::var("QUORATE_GIT_SHA").ok();
    commit.filter(|commit| !commit.is_empty())
}

fn source_commit() -> Option<String> {
    let (commit, inputs) = commit::find(Path::new("../.."));
    for path in inputs {
        println!("cargo::rerun-if-changed={}", path.display());
    }
    commit
}
