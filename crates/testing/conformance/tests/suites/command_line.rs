//! The command line as a user sees it: help, typos, exit statuses, completion and man pages.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use conformance::need;
use conformance::programs::{self, Program};

const SUITE: &str = "the command line";

/// Runs a line whose first word is the program's name. Returns the exit status and all output.
fn run(program: &Program, line: &str) -> (i32, String) {
    let words: Vec<_> = line.split(' ').collect();
    let mut command = Command::new(&program.path);
    command
        .arg0(words[0])
        .args(&words[1..])
        .env_clear()
        .env("QUORATE_ETCDCTL_CONF", "");
    let done = command.output().expect("it runs");
    let output = String::from_utf8([done.stdout, done.stderr].concat());
    (done.status.code().expect(line), output.expect("UTF-8"))
}

#[test]
fn every_command_has_help_an_example_a_man_page_and_completion() {
    let quorate = need!(SUITE, programs::quorate());
    let ok = |line: &str| {
        let (status, output) = run(&quorate, line);
        assert_eq!(status, 0, "{line}: {output}");
        output
    };
    let dir = tempfile::tempdir().expect("a directory");
    ok(&format!("quorate man {}", dir.path().display()));
    let man = |name: &str| {
        let page = std::fs::read_to_string(dir.path().join(format!("{name}.1")));
        page.expect(name).replace("\\-", "-")
    };
    let script = dir.path().join("completion");
    std::fs::write(&script, ok("quorate completion bash")).expect("written");
    let complete = |line: &str| {
        let code = r#". "$0"; COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1))
            _quorate quorate "${@: -1}" "${@: -2:1}"; echo " ${COMPREPLY[*]} ""#;
        let done = Command::new("bash")
            .args(["-c", code])
            .arg(&script)
            .args(line.split(' '))
            .output();
        String::from_utf8(done.expect("bash runs").stdout).expect("UTF-8")
    };
    // A test in `commands` keeps these headings equal to the rows of the table.
    let reference = std::fs::read_to_string(programs::repository().join("docs/reference/cli.md"));
    let reference = reference.expect("the reference");
    let paths: Vec<_> = reference
        .lines()
        .filter_map(|line| Some(line.split_once("## quorate ")?.1))
        .collect();
    assert!(paths.len() >= 28, "{paths:?}");
    let overview = ok("quorate help");
    assert_eq!(overview, ok("quorate --help"));
    for path in paths {
        let (name, help) = (
            format!("quorate {path}"),
            ok(&format!("quorate help {path}")),
        );
        let (parent, last) = name.rsplit_once(' ').expect("two words");
        assert!(
            path != last || overview.contains(&format!(" {last}")),
            "{path}"
        );
        if !path.starts_with("etcd") {
            assert_eq!(help, ok(&format!("{name} --help")));
        }
        for (text, heading) in [
            (help, "Examples:"),
            (man(&name.replace(' ', "-")), "EXAMPLES"),
        ] {
            let (_, rest) = text.split_once(heading).expect(path);
            assert!(
                rest.contains(&name) && rest.to_lowercase().contains("exit status"),
                "{text}"
            );
        }
        assert!(
            complete(&format!("{parent} ")).contains(&format!(" {last} ")),
            "{name}"
        );
    }
    assert_eq!(
        complete("quorate grpc-proxy start --names").trim(),
        "--namespace"
    );
    assert_eq!(complete("quorate backup undo --endp").trim(), "--endpoints");
    for (page, part) in [
        ("quorate", "--quota-backend-bytes"),
        ("quorate-rejoin", "--set-aside"),
        ("etcdctl-member-list", "Lists all members"),
        ("etcdctl-cluster-health", "check the health"),
        ("etcdutl-snapshot-restore", "--bump-revision"),
    ] {
        assert!(man(page).contains(part), "{page}");
    }
}

/// One case for each path through the dispatcher. The `commands` crate tests the parser's errors.
#[test]
fn typos_get_suggestions_and_exit_statuses_stay() {
    let quorate = need!(SUITE, programs::quorate());
    #[rustfmt::skip]
    let cases = [
        ("quorate version", 0, "\nQuorate Version: "),
        ("quorate bakup list", 1, "Did you mean 'quorate backup'?"),
        ("quorate help rejion", 1, "Did you mean 'quorate rejoin'?"),
        ("quorate help etcdctl member add", 0, "--peer-urls"),
        ("etcdctl gte a", 1, "Did you mean get?"),
        ("etcdctl member dad", 1, "Did you mean add?"),
        ("etcdctl get a --rve 1", 1, "Did you mean --rev?"),
        ("quorate backup restoer", 1, "Did you mean restore?"),
        ("quorate backup list x", 128, "takes only flags"),
        ("quorate --user=a:b service list", 2, "the command: quorate service --user ...\n"),
        ("quorate --user=a:b get service", 2, "Run: quorate etcdctl get"),
        ("quorate migrate chek", 2, "Did you mean check?"),
        ("quorate rejoin --setaside", 2, "Did you mean --set-aside?"),
        ("quorate gateway strat", 0, "Did you mean start?"),
        ("etcd help", 1, "is not a valid flag"),
        ("etcd version", 1, "is not a valid flag"),
        ("etcd --help", 0, "\n  --data-dir ''\n"),
        ("etcd grpc-proxy", 0, "grpc-proxy related command\n\nUsage:\n  etcd grpc-proxy"),
        ("/bin/etcdctl version", 0, "etcdctl version: "),
        ("/bin/backup --help", 0, "quorate backup COMMAND"),
        ("/bin/gateway --version", 0, "etcd Version: "),
    ];
    for (line, expected, part) in cases {
        let (status, output) = run(&quorate, line);
        assert!(
            status == expected && output.contains(part),
            "{line}: {status}: {output}"
        );
    }
}

#[test]
fn the_library_alone_depends_on_no_tool() {
    let tree = |features: &str| {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args("tree --frozen -p quorate -e normal,build --prefix none".split(' '));
        let done = cargo
            .arg(features)
            .current_dir(programs::repository())
            .output()
            .expect("cargo runs");
        assert!(done.status.success(), "{done:?}");
        String::from_utf8(done.stdout).expect("UTF-8")
    };
    let (program, library) = (tree("--features=default"), tree("--no-default-features"));
    for name in ["cli", "commands", "ctl", "proxy", "clap", "libmimalloc-sys"] {
        let line = format!("\n{name} v");
        assert!(
            program.contains(&line) && !library.contains(&line),
            "{name}"
        );
    }
}
