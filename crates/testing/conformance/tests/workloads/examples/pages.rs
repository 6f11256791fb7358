//! Runs the `etcdctl` commands of the concepts and recipes, and compares their output with the page.

use super::SUITE;
use conformance::need;
use conformance::process::ok;
use conformance::programs::{self, repository};
use conformance::server::Server;
use std::os::unix::fs::symlink;
use std::process::Command;

const PAGES: [&str; 9] = [
    "start/concepts",
    "start/keys",
    "develop/config-files",
    "develop/templates",
    "develop/compare-and-swap",
    "develop/watch-cache",
    "develop/registration",
    "develop/election",
    "develop/locks",
];

#[test]
fn the_commands_print_what_the_pages_show() {
    std::thread::scope(|scope| {
        for page in PAGES {
            scope.spawn(move || check(page));
        }
    });
}

fn check(page: &str) {
    let text = std::fs::read_to_string(repository().join(format!("docs/{page}.md"))).expect(page);
    let mut script = String::new();
    let mut expected = Vec::new();
    for block in text.split("```").skip(1).step_by(2) {
        match block.split_once('\n') {
            Some(("sh", commands)) => script += &format!("{commands}echo END-OF-BLOCK\n"),
            Some(("text", output)) => expected.push(output.trim()),
            _ => panic!("{page} has an untested block: {block}"),
        }
    }
    assert!(!expected.is_empty(), "{page} shows no output");

    let quorate = need!(SUITE, programs::quorate());
    let server = Server::start(&quorate);
    let dir = tempfile::tempdir().expect("a directory");
    let resource = repository().join("examples/python/fenced_write.py");
    symlink(resource, dir.path().join("fenced_write.py")).expect("a link");
    symlink(&quorate.path, dir.path().join("etcdctl")).expect("a link");
    symlink(&quorate.path, dir.path().join("quorate")).expect("a link");
    // A leftover job would keep the output open. `timeout` signals the whole process group.
    let prelude = "PATH=$PWD:$PATH; trap 'kill $(jobs -p) || true' EXIT";
    let output = ok(Command::new("timeout")
        .args(["60", "bash", "-ec", &format!("{prelude}\n{script}")])
        .current_dir(&dir)
        .env("QUORATE_ETCDCTL_CONF", "")
        .env("ETCDCTL_ENDPOINTS", server.address()));
    let printed = output.split_terminator("END-OF-BLOCK\n").map(str::trim);
    assert_eq!(printed.collect::<Vec<_>>(), expected, "{page}");
}
