//! The commit in `quorate version`, for each way of obtaining the source.

use std::fs;
use std::path::Path;
use std::process::Command;

#[path = "../../build/commit.rs"]
mod commit;

fn shell(directory: &Path, script: &str) -> String {
    let output = Command::new("sh")
        .args(["-ec", script])
        .current_dir(directory)
        // The user's Git settings and a hook's GIT_DIR must not apply.
        .env_clear()
        .env("PATH", std::env::var_os("PATH").expect("PATH"))
        .output()
        .expect("sh starts");
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

fn new_commit(root: &Path) -> Option<String> {
    let script = "git -c user.name=test -c user.email=test@localhost commit -qm x --allow-empty
        git rev-parse --short=12 HEAD";
    Some(shell(root, script))
}

#[test]
fn the_program_reports_its_version_and_commit() {
    let mut program = Command::new(env!("CARGO_BIN_EXE_quorate"));
    let output = program.arg("version").output().expect("it starts");
    let text = String::from_utf8_lossy(&output.stdout);
    let commit = option_env!("QUORATE_COMMIT").unwrap_or("Not provided");
    assert!(text.contains(&format!("Git SHA: {commit}\n")), "{text}");
    let version = concat!("Quorate Version: ", env!("CARGO_PKG_VERSION"));
    assert!(text.contains(version), "{text}");
    let is_debug_build = cfg!(debug_assertions);
    assert_eq!(text.contains("not optimized"), is_debug_build, "{text}");
}

#[test]
#[ignore = "needs git"]
fn checkouts_and_archives_know_their_commit() {
    let directory = tempfile::tempdir().expect("a directory");
    let root = directory.path();
    shell(
        root,
        "git init -q; mkdir -p crates/quorate archive vendored",
    );
    let attributes = include_str!("../../../../.gitattributes");
    fs::write(root.join(".gitattributes"), attributes).expect("written");
    fs::write(root.join(commit::ARCHIVE_COMMIT), "$Format:%H$\n").expect("written");
    shell(root, "git add .");
    assert_eq!(commit::find(root).0, None);

    let first = new_commit(root);
    assert_eq!(commit::find(root).0, first);
    assert_eq!(commit::read_head(root, &mut Vec::new()), first);

    shell(root, "git archive HEAD | tar -xf - -C archive");
    shell(root, "git worktree add -q worktree; git pack-refs --all");
    let (packed, inputs) = commit::find(root);
    assert_eq!(packed, first);
    assert!(inputs.contains(&root.join(".git/refs/heads")), "{inputs:?}");

    let second = new_commit(root);
    assert_eq!(commit::find(root).0, second);
    assert_eq!(commit::find(&root.join("archive")).0, first);
    assert_eq!(commit::find(&root.join("worktree")).0, first);
    assert_eq!(commit::find(&root.join("vendored")).0, None);
}
