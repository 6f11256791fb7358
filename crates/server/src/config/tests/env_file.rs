//! Mistakes in the file that systemd reads the variables from.

use super::super::env_file::parse;
use super::super::{Env, Exit, Outcome, read, table};
use super::reading::WALKTHROUGH;
use super::{exit, mistakes};
use std::io;

const PATH: &str = "/etc/etcd/etcd.conf";
const PACKAGED: &str = include_str!("../../../../../packaging/etcd.conf");

/// Runs the program as systemd does with this file, after `args`.
fn read_unit(args: &[&str], file: &str) -> Outcome {
    let lines = parse(file)
        .into_iter()
        .filter(|line| !line.name.contains(' '));
    let env = lines.map(|line| (line.name, line.value)).collect();
    read_beside(args, env, file)
}

fn read_beside(args: &[&str], env: Vec<(String, String)>, file: &str) -> Outcome {
    let args: Vec<_> = args.iter().map(|arg| (*arg).to_owned()).collect();
    let read_file = |path: &str| match path {
        PATH => Ok(file.to_owned()),
        _ => Err(io::Error::from(io::ErrorKind::NotFound)),
    };
    let process = Env {
        program: "etcd".into(),
        env,
        read_file: &read_file,
        default_host: &|| None,
    };
    read(&args, &process)
}

/// All notes of a start, and whether there was one.
fn said(outcome: Outcome) -> (bool, String) {
    match outcome {
        Outcome::Run(_, notes) => (true, format!("{notes:?}")),
        Outcome::Exit(Exit { notes, .. }) => (false, format!("{notes:?}")),
    }
}

#[test]
fn the_line_of_a_mistake_is_named() {
    for (file, starts, expected) in [
        (
            "# name\nETCD_NAME=\"etcd1\" ##the name\n",
            true,
            "check the value of ETCD_NAME (line 2 of /etc/etcd/etcd.conf: the text behind the value became part of it",
        ),
        (
            "ETCD_LISTEN_PEER_URLS=http://h:2380 # peers\n",
            false,
            "(line 1 of /etc/etcd/etcd.conf: the text behind",
        ),
        (
            "ETCD_NAME=\"a\nETCD_DATA_DIR=\"/d\"\n",
            false,
            "invalid value for ETCD_NAME (line 1 of /etc/etcd/etcd.conf: a quote is missing, so the next lines",
        ),
        (
            "\nETCD_DATADIR=/d\n",
            true,
            "(\"set-by\", String(\"line 2 of /etc/etcd/etcd.conf\")), (\"did-you-mean\", String(\"ETCD_DATA_DIR\"))",
        ),
        (
            "ETCD_NAME=a\nexport ETCD_DATA_DIR=/d\n",
            true,
            "line 2 of /etc/etcd/etcd.conf: not NAME=value, so it sets nothing",
        ),
        (
            "ETCD_NAME=a\nETC_PROXY=on\n",
            true,
            "line 2 of /etc/etcd/etcd.conf: ETC_PROXY sets no option; did you mean ETCD_PROXY?",
        ),
        (
            "ETCD_MAX_WALS=five\n",
            false,
            "parse error (line 1 of /etc/etcd/etcd.conf)",
        ),
    ] {
        let (started, notes) = said(read_unit(&[], file));
        assert_eq!(started, starts, "{file}: {notes}");
        assert!(notes.contains(expected), "{file}: {notes}");
    }
}

#[test]
fn a_variable_with_another_value_is_not_from_the_file() {
    let env = vec![("ETCD_MAX_WALS".to_owned(), "x".to_owned())];
    let (_, notes) = said(read_beside(&[], env, "ETCD_MAX_WALS=5\n"));
    assert!(!notes.contains("line 1"), "{notes}");
}

/// The unit of CentOS gives three options both ways.
#[test]
fn a_flag_may_repeat_its_variable() {
    let env = [
        ("ETCD_NAME", "etcd1"),
        ("ETCD_DATA_DIR", "/d"),
        ("ETCD_LISTEN_CLIENT_URLS", "http://0.0.0.0:2379"),
        ("ETCD_ADVERTISE_CLIENT_URLS", "http://0.0.0.0:2379"),
    ];
    let args = [
        "--name=etcd1",
        "--data-dir=/d",
        "--listen-client-urls=http://0.0.0.0:2379",
    ];
    let (config, _) = super::run_in(&args, &env, None);
    assert_eq!(config.name, "etcd1");
    let other = exit(&["--name=etcd1", "--data-dir=/other"], &env[..2], None);
    assert_eq!(other.notes.last().map(|note| note.fields.len()), Some(1));
    assert_eq!(mistakes(&other), [""; 0]);
}

#[test]
fn check_config_says_what_a_member_would_say() {
    let check = |file: &str| match read_beside(&["check-config"], Vec::new(), file) {
        Outcome::Exit(exit) => (exit.code, exit.stdout),
        Outcome::Run(..) => panic!("it started a member"),
    };
    let (code, text) = check("ETCD_NAME=a\nETCD_MAX_WALS=x\n");
    assert!(
        code == 1 && text.contains("(line 2 of /etc/etcd/etcd.conf)"),
        "{text}"
    );
    for slip in [
        "export ETCD_NAME=a",
        "ETCD_DATA_DIR=\"/d\" # remark",
        "ETCD_INITIAL_CLUSTER_TOKEN=“t”",
        "ETCD_DATADIR=/d",
        "ECTD_DATA_DIR=/d",
        "ETCDNAME=a",
        "etcd_name=a",
    ] {
        let (code, text) = check(slip);
        assert!(text.contains("line 1 of /etc/etcd/etcd.conf"), "{text}");
        assert!(code == 1 && text.ends_with("not as meant\n"), "{text}");
    }
    assert_eq!(check("ETCD_MAX_WALS=x\nETCD_MAX_WALS=\n").0, 0);
    let of_others = "ETCDCTL_DEBUG=true\nGOMAXPROCS=2\nDAEMON_ARGS=\nNAME=a\n";
    assert_eq!(check(of_others).0, 0);
    let listed = "ETCD_INITIAL_CLUSTER=b=http://127.0.0.1:2380\nETCD_INITIAL_ADVERTISE_PEER_URLS=http://127.0.0.1:2380\nETCD_NAME=";
    let (code, text) = check(&format!("{listed}a\n"));
    assert!(
        code == 1 && text.contains("couldn't find local name \"a\""),
        "{text}"
    );
    assert_eq!(check(&format!("{listed}b\n")).0, 0);
    let (code, text) = check(PACKAGED);
    assert_eq!(code, 0);
    assert!(
        text.ends_with("/etc/etcd/etcd.conf: a member would start with it\n")
            && !text.contains("line"),
        "{text}"
    );
}

#[test]
fn the_packaged_file_explains_every_variable_of_the_walkthrough() {
    let all = PACKAGED.replace("\n#ETCD_", "\nETCD_");
    let lines = parse(&all);
    for (name, _) in WALKTHROUGH {
        // Real etcd never honours it: it would print the version and end.
        if *name != "ETCD_VERSION" {
            assert!(lines.iter().any(|line| line.name == *name), "{name}");
        }
    }
    // What stands behind `#` is the default.
    let active = parse(PACKAGED);
    for line in &lines {
        let row = table::rows().find(|row| row.env() == line.name);
        let row = row.unwrap_or_else(|| panic!("{} is no option", line.name));
        let is_active = active.iter().any(|other| other.name == line.name);
        assert!(is_active || line.value == row.default, "{}", line.name);
    }
}
