//! Quorate runs on the hosts that etcd runs on: with old kernels, NAT, and the restrictions of the
//! packaged unit.

mod addresses;
mod kernel;
mod unit;

use std::path::PathBuf;

const SUITE: &str = "hosts";

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in:\n{text}");
}

/// The newest build of the smoke tests, which have one test of each feature.
fn smoke_tests() -> PathBuf {
    let own = std::env::current_exe().expect("a path");
    // Cargo puts each test of a package into its own `HASH/out`.
    let package = own.ancestors().nth(3).expect("a folder");
    let units = package.read_dir().expect("a folder").flatten();
    let files = units.flat_map(|unit| unit.path().join("out").read_dir());
    let files = files.flatten().flatten();
    let builds = files.filter(|file| {
        file.file_name().to_string_lossy().starts_with("smoke-")
            && file.path().extension().is_none()
    });
    let newest = builds.max_by_key(|file| file.metadata().and_then(|found| found.modified()).ok());
    newest
        .expect("`cargo test --workspace --no-run` has built the smoke tests")
        .path()
}
