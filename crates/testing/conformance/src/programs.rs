//! Finds the programs: our server, real etcd, and the clients.
//!
//! This module installs nothing. It builds only our own server, when a test of this crate runs
//! alone and cargo had no reason to build the server. For a missing program it returns an `Err`
//! with the command that installs it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// A program to start: ours or a peer. Messages use its name.
#[derive(Clone, Debug)]
pub struct Program {
    pub name: String,
    pub path: PathBuf,
}

impl Program {
    pub(crate) fn is_etcd(&self) -> bool {
        self.name.starts_with("etcd")
    }
}

/// The server under test: `QUORATE_BIN`, or the binary that cargo built beside this test.
pub fn quorate() -> Result<Program, String> {
    static FOUND: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let path = FOUND.get_or_init(find_quorate).clone()?;
    Ok(Program {
        name: "quorate".into(),
        path,
    })
}

/// Unpacks `tests/fixtures/NAME.tar.gz`.
pub fn unpack_fixture(name: &str, into: &Path) {
    let file = repository().join(format!(
        "crates/testing/conformance/tests/fixtures/{name}.tar.gz"
    ));
    let unpacked = Command::new("tar")
        .arg("-xf")
        .arg(file)
        .arg("-C")
        .arg(into)
        .status();
    assert!(unpacked.expect("tar starts").success(), "{name}");
}

/// The dynamic loader of this machine's programs.
pub fn loader() -> Result<PathBuf, String> {
    let known = ["/lib64/ld-linux-x86-64.so.2", "/lib/ld-linux-aarch64.so.1"];
    let found = known.into_iter().map(PathBuf::from).find(|it| it.exists());
    found.ok_or_else(|| "this machine has no loader of glibc".to_owned())
}

/// Real etcd from folder `folder` of the peers: `etcd-3.5.1`, `etcd-3.4`, `etcd-late`.
pub fn etcd(folder: &str) -> Result<Program, String> {
    peer(folder, "etcd")
}

/// The folder named by `QUORATE_REFERENCE`. Without it, the best installed reference: the newest
/// etcd 3.5, otherwise 3.5.1, which has bugs that later releases do not have.
pub fn etcd_reference() -> Result<Program, String> {
    match std::env::var("QUORATE_REFERENCE") {
        Ok(folder) => etcd(&folder),
        Err(_) => etcd("etcd-late").or_else(|_| etcd("etcd-3.5.1")),
    }
}

/// A program below the peers' folder.
pub fn peer(folder: &str, program: &str) -> Result<Program, String> {
    let path = peers_folder().join(folder).join(program);
    if !path.is_file() {
        return Err(format!(
            "{} is not there (scripts/install-peers.sh brings it)",
            path.display()
        ));
    }
    Ok(Program {
        name: folder.into(),
        path,
    })
}

/// A binary of this workspace that cargo built with the tests, such as `quorate-bench`.
pub fn beside_quorate(name: &str) -> Result<Program, String> {
    let path = profile_folder().join(name);
    if !path.is_file() {
        return Err(format!(
            "{} is not there (cargo test --workspace builds it)",
            path.display()
        ));
    }
    Ok(Program {
        name: name.into(),
        path,
    })
}

/// Copies a file that is to be run. Another process writes the copy. If this one did, each process
/// that a test starts meanwhile would have it open until its `exec`, and it could not run (`ETXTBSY`).
pub fn install(from: &Path, to: &Path) {
    let done = Command::new("install").args([from, to]).status();
    assert!(done.expect("install starts").success(), "{to:?}");
}

/// The root of the repository.
pub fn repository() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.ancestors()
        .nth(3)
        .expect("the crate lies three folders below the root")
        .to_path_buf()
}

/// The folder into which cargo builds, found from the running test
/// (`<target>/<profile>/build/<package>/<hash>/out/<test>`).
pub fn target_folder() -> PathBuf {
    profile_folder()
        .parent()
        .map_or_else(|| repository().join("target"), Path::to_path_buf)
}

/// The folder of the peers: `QUORATE_PEERS`, or `peers` in the target folder.
pub fn peers_folder() -> PathBuf {
    std::env::var_os("QUORATE_PEERS").map_or_else(|| target_folder().join("peers"), PathBuf::from)
}

fn profile_folder() -> PathBuf {
    let test = std::env::current_exe().expect("a running test has a path");
    test.ancestors()
        .nth(5)
        .expect("cargo puts tests four folders below that of the profile")
        .to_path_buf()
}

fn find_quorate() -> Result<PathBuf, String> {
    if let Some(given) = std::env::var_os("QUORATE_BIN") {
        let path = PathBuf::from(given);
        assert!(path.is_file(), "QUORATE_BIN={} is no file", path.display());
        return Ok(path.canonicalize().unwrap_or(path));
    }
    let profile = profile_folder();
    let built = profile.join("quorate");
    if !built.is_file() {
        let mut build = Command::new(env!("CARGO"));
        build
            .args(["build", "--quiet", "-p", "quorate", "--target-dir"])
            .arg(target_folder())
            .current_dir(repository());
        if profile.ends_with("release") {
            build.arg("--release");
        }
        let done = build
            .status()
            .map_err(|error| format!("cargo cannot be started: {error}"))?;
        if !done.success() || !built.is_file() {
            return Err(format!("cargo build -p quorate: {done}"));
        }
    }
    crate::suite::note(&format!("conformance: testing {}", built.display()));
    Ok(built)
}

/// The server for suites that can also test real etcd: our program, or the etcd in the peers'
/// folder named by `QUORATE_UNDER_TEST`. If real etcd fails too, the fault is the suite's.
pub fn under_test() -> Result<Program, String> {
    match std::env::var("QUORATE_UNDER_TEST") {
        Ok(folder) => etcd(&folder),
        Err(_) => quorate(),
    }
}
