//! Mistakes in the file that systemd reads the variables from.

use std::io;

use super::super::env_file::EnvFile;
use super::super::value::Kind;
use super::super::{Env, Exit, Outcome, check, read, table};
use super::reading::WALKTHROUGH;

const PATH: &str = "/etc/etcd/etcd.conf";
const PACKAGED: &str = include_str!("../../../../../packaging/etcd.conf");

fn variables(file: &str) -> Vec<(String, String)> {
    EnvFile::new(PATH, file.as_bytes()).environment()
}

/// Calls `act` in a process that has these variables, on a machine with this file.
fn beside<T>(env: Vec<(String, String)>, file: &[u8], act: impl Fn(&Env<'_>) -> T) -> T {
    let read_file = |path: &str| match path {
        PATH => Ok(file.to_owned()),
        _ => Err(io::Error::from(io::ErrorKind::NotFound)),
    };
    act(&Env {
        program: "etcd".into(),
        env,
        read_file: &read_file,
        default_host: &|| None,
    })
}

/// Runs the program as systemd does with this file.
fn read_unit(file: &str) -> Outcome {
    beside(variables(file), file.as_bytes(), |env| read(&[], env))
}

/// Exit code and output of `check-config`, for a member without data.
pub(super) fn checked(file: impl AsRef<[u8]>) -> (u8, String) {
    let exit = beside(Vec::new(), file.as_ref(), |env| {
        check(
            None,
            env,
            &crate::Service::default(),
            &|_, config, report| {
                for text in config.check_bootstrap(&|_| None) {
                    report.stop(text);
                }
            },
        )
    });
    (exit.code, exit.stdout)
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
            "check the value of ETCD_NAME (line 2 of /etc/etcd/etcd.conf, character 19: the text after the value became part of it",
        ),
        (
            "ETCD_LISTEN_PEER_URLS=http://h:2380 // peers\n",
            false,
            "(line 1 of /etc/etcd/etcd.conf, character 37: the text after",
        ),
        (
            "ETCD_NAME=\"a\nETCD_DATA_DIR=\"/d\"\n",
            false,
            "invalid value for ETCD_NAME (line 1 of /etc/etcd/etcd.conf, character 11: a quote is missing, so the next lines",
        ),
        (
            "\nETCD_DATADIR=/d\n",
            true,
            "(\"set-by\", String(\"line 2 of /etc/etcd/etcd.conf, character 1\")), (\"did-you-mean\", String(\"ETCD_DATA_DIR\"))",
        ),
        (
            "ETCD_NAME=a\nexport ETCD_DATA_DIR=/d\n",
            true,
            "line 2 of /etc/etcd/etcd.conf, character 1: not NAME=value, so the line is ignored",
        ),
        (
            "ETCD_NAME=a\nETC_PROXY=on\n",
            true,
            "line 2 of /etc/etcd/etcd.conf, character 1: ETC_PROXY is not an option; did you mean ETCD_PROXY?",
        ),
        (
            "ETCD_MAX_WALS=five\n",
            false,
            "parse error (line 1 of /etc/etcd/etcd.conf, character 15: must be an integer",
        ),
        (
            "ETCD_NAME=a\nexport ETCD_CLIENT_CERT_AUTH=true\n",
            false,
            "ETCD_CLIENT_CERT_AUTH would restrict access, but has no effect (line 2 of",
        ),
        (
            "ETCD_NAME=a\n\u{a0}ETCD_PEER_CA_FILE=\"a\"\n",
            false,
            "ETCD_PEER_CA_FILE would restrict access, but has no effect (line 2 of",
        ),
    ] {
        let (started, notes) = said(read_unit(file));
        assert_eq!(started, starts, "{file}: {notes}");
        assert!(notes.contains(expected), "{file}: {notes}");
    }
}

#[test]
fn a_variable_with_another_value_is_not_from_the_file() {
    let env = vec![("ETCD_MAX_WALS".to_owned(), "x".to_owned())];
    let (_, notes) = said(beside(env, b"ETCD_MAX_WALS=5\n", |env| read(&[], env)));
    assert!(!notes.contains("line 1"), "{notes}");
}

#[test]
fn a_door_that_an_old_systemd_takes_for_a_remark_stops_the_start() {
    let file = "ETCD_NAME=a\n# remark \\\nETCD_CLIENT_CERT_AUTH=true\n";
    let before_254 = beside(variables("ETCD_NAME=a"), file.as_bytes(), |env| {
        read(&[], env)
    });
    assert!(!said(before_254).0);
    assert!(said(read_unit(file)).0);
}

#[test]
fn check_config_says_what_a_member_would_say() {
    let check = |file: &str| checked(file);
    let (code, text) = check("ETCD_NAME=a\nETCD_MAX_WALS=x\n");
    assert!(
        code == 1 && text.contains("(line 2 of /etc/etcd/etcd.conf, "),
        "{text}"
    );
    for lint in [
        "export ETCD_NAME=a",
        "ETCD_DATA_DIR=\"/d\" # remark",
        "ETCD_INITIAL_CLUSTER_TOKEN=“t”",
        "ETCD_DATADIR=/d",
        "ECTD_DATA_DIR=/d",
        "ETCDNAME=a",
        "etcd_name=a",
    ] {
        let (code, text) = check(lint);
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
    let lines = variables(&all);
    for (name, _) in WALKTHROUGH {
        // Real etcd never honours it: it would print the version and end.
        if *name != "ETCD_VERSION" {
            assert!(lines.iter().any(|(known, _)| known == name), "{name}");
        }
    }
    // What stands behind `#` is the default.
    let active = variables(PACKAGED);
    for (name, value) in &lines {
        let row = table::find_variable(name).unwrap_or_else(|| panic!("{name} is no option"));
        let is_active = active.iter().any(|(other, _)| other == name);
        assert!(is_active || value == row.default, "{name}");
    }
}

#[test]
fn files_that_systemd_reads_as_meant_pass() {
    for file in [
        &b"ETCD_INITIAL_CLUSTER=\"a=http://a:1,\\\ndefault=http://localhost:2380\"\n"[..],
        b"ETCD_INITIAL_CLUSTER=a=http://a:1,\\\ndefault=http://localhost:2380\n",
        b"ETCD_INITIAL_CLUSTER=\"\\\ndefault=http://localhost:2380\\\n\"\nETCD_MAX_WALS=1",
        b"ETCD_CORS=\"http://a:1,\\\n    http://b:1\"\n",
        b"ETCD_CORS=\"http://a:1,\n    http://b:1\"\n",
        b"# \xc3\xfb\xb3\xc6=\xb3\xc9\n; f\xfcr\nETCD_NAME=a\n",
        b"\xef\xbb\xbf# remark\r\nETCD_NAME=\"a\"\r\n",
        b"\xef\xbb\xbf#ETCD_NAME=\"b\"\n\xc2\xa0\nETCD_NAME=a\n",
        b"\xef\xbb\xbf\nETCD_NAME=a\n",
        b"# remark \\\n# remark \\\n\nETCD_NAME=a\n",
        b"ETCD_DATA_DIR='/x/${a}'\nETCD_WAL_DIR=\"/x#\\$a\"\nETCD_NAME=\xe8\x8a\x82\xe7\x82\xb9",
        b"ETCD_DISCOVERY_PASSWORD=a#$b\n",
        b"ETCD_LOG_ROTATION_CONFIG_JSON={\"maxsize\": 1}\n",
        b"\xef\xbb\xbfname: a\nclient-transport-security:\n  auto-tls: true\n",
        b"{\"name\": \"a\"}",
    ] {
        let (code, text) = checked(file);
        assert!(
            code == 0 && !text.contains("line"),
            "{}: {text}",
            file.escape_ascii()
        );
    }
}

/// Asserts that `check-config` fails, and names the line, the character and the cause.
#[track_caller]
fn assert_named(file: &[u8], (line, character): (usize, usize), cause: &str) {
    let (code, text) = checked(file);
    let place = format!("line {line} of {PATH}, character {character}: ");
    let mut causes = text.lines().filter_map(|said| said.split_once(&place));
    let is_named = causes.any(|(_, said)| said.contains(cause));
    assert!(code == 1 && is_named, "{}: {text}", file.escape_ascii());
}

#[test]
fn a_lint_is_named_with_its_line_and_character() {
    #[rustfmt::skip]
    let lints = [
        ("\n\u{a0}ETCD_DATA_DIR=/x", (2, 1), "the name contains a no-break space (U+00A0)"),
        ("ETCD_DATA_DIR\u{200b}=/x", (1, 14), "an invisible character (U+200B)"),
        ("\u{feff}ETCD_DATA_DIR=/x", (1, 1), "a byte order mark"),
        ("ETCD_DATA_DIR＝/x", (1, 14), "a full-width equals sign"),
        ("ETCD_DATA-DIR=/x", (1, 10), "the name contains \"-\""),
        ("ETCD_DATA_DIR=/é\u{a0}", (1, 17), "a no-break space"),
        ("ETCD_DATA_DIR=“/x”", (1, 15), "a typographic quote"),
        ("# a \\\nETCD_DATA_DIR=/x", (1, 5), "systemd before 254"),
        ("ETCD_DATA_DIR=/x#remark", (1, 17), "the text after the value"),
        ("ETCD_DATA_DIR=\"/x\";", (1, 19), "the text after the value"),
        ("ETCD_DATA_DIR=/x // remark", (1, 18), "the text after the value"),
        ("ETCD_DATA_DIR=/x ETCD_NAME=a", (1, 17), "the second variable"),
        ("ETCD_DATA_DIR={{ dir }}", (1, 15), "the template"),
        ("Environment=ETCD_DATA_DIR=/x", (1, 1), "belongs in a unit"),
        ("Environment=\"ETCD_CLIENT_CERT_AUTH=true\"", (1, 1), "belongs in a unit"),
        ("ETCD_DATA_DIR=/x\"", (1, 17), "a quote is missing, so the other"),
        ("ETCD_DATA_DIR=\"/x/${ETCD_NAME}\"", (1, 19), "not expand $NAME"),
        ("ETCD_NAME=$(hostname)", (1, 11), "not expand $NAME"),
        ("ETCD_NAME=`hostname`", (1, 11), "not expand $NAME"),
        ("ETCD_NAME=%H", (1, 11), "not expand $NAME"),
        ("ETCD_DATA_DIR=~/x", (1, 15), "not expand $NAME"),
        ("ETCD_NAME=\"a\n", (1, 11), "the next lines"),
        ("ETCD_NAME='a\n# it's\n", (1, 11), "the next lines"),
        ("ARGS=\"a\nETCD_DATA_DIR=\"/x\"", (1, 6), "the next lines"),
        ("ETCD_NAME=a \\\nETCD_DATA_DIR=/x", (1, 13), "the backslash made"),
        ("ETCD_CORS=http://a:1,\\ \nhttp://b:1", (1, 22), "does not continue"),
        ("ETCD_CORS=\"http://a:1,\\\r\nhttp://b:1\"\r\n", (1, 23), "does not continue"),
        ("ETCD_CORS='http://a:1,\\\nhttp://b:1'", (1, 23), "does not continue"),
        ("ETCD_INITIAL_CLUSTER=default=http://localhost:2380,\nb=http://b:1", (1, 51), "with a backslash"),
        ("ETCD_LISTEN_METRICS_URLS=http://0.0.0.0:1,http://127.0.0.1:1", (1, 43), "http://0.0.0.0:1 in"),
        ("ETCD_LISTEN_METRICS_URLS=http://127.0.0.1:2380", (1, 26), "--listen-peer-urls uses"),
        ("name: a\ndata-dir: /x/${NAME}", (2, 14), "variables are not expanded"),
        ("name: “a”", (1, 7), "a typographic quote"),
    ];
    for (file, place, cause) in lints {
        assert_named(file.as_bytes(), place, cause);
    }
    assert_named(b"\nETCD_NAME=a # f\xfcr", (2, 16), "invalid UTF-8");
    assert_named(b"\xff\xfe#\0\n\0", (1, 4), "UTF-16");
    assert_named(&b"x\n".repeat(3000), (2001, 1), "is this the right file?");
}

#[test]
fn a_wrong_list_is_named_with_its_cause() {
    #[rustfmt::skip]
    let lists = [
        ("INITIAL_CLUSTER=http://a:1", 22, "has no name="),
        ("INITIAL_CLUSTER=a=http://a:1,b", 35, "has no =URL"),
        ("INITIAL_CLUSTER=a=10.0.0.1:1", 24, "has no scheme"),
        ("INITIAL_CLUSTER=a=http://a", 24, "has no port"),
        ("INITIAL_CLUSTER=a=http://a:1 b=http://b:1", 34, "a space is not a separator"),
        ("INITIAL_CLUSTER=a=http://a:1, default=http://b:1", 35, "a space is part of the name"),
        ("INITIAL_CLUSTER=default =http://b:1", 29, "a space is part of the name"),
        ("INITIAL_CLUSTER=a=http://a:1，b=http://b:1", 34, "a full-width comma"),
        ("INITIAL_CLUSTER=a=http://a:1;b=http://b:1", 34, "is not a separator"),
        ("INITIAL_CLUSTER=a=http://a:1,b=http://b:1", 22, "--name must be one of: \"a\", \"b\""),
        ("LISTEN_PEER_URLS=http://a:1,", 33, "an item is empty"),
        ("LISTEN_PEER_URLS=[http://a:1]", 23, "without brackets"),
        ("LISTEN_PEER_URLS=http://a：1", 31, "a full-width colon"),
        ("ADVERTISE_CLIENT_URLS=http://a:1,b:1", 39, "has no scheme"),
        ("CORS=a.test", 11, "has no scheme"),
        ("HOST_WHITELIST=a, b", 23, "the space is part of the item"),
        ("PEER_CERT_ALLOWED_CN=a b;c", 30, "is not a separator"),
        ("LOG_OUTPUTS=stderr, stdout", 25, "the space is part of the item"),
        ("CIPHER_SUITES=TLS_AES_128_GCM_SHA256:a", 20, "must be one of: TLS_"),
        ("CIPHER_SUITES=TLS_AES_128_GCM_SHA256, a", 43, "the space is part of the item"),
        ("FEATURE_GATES=AllBeta=true,X=true", 33, "must be one of: StopGRPC"),
    ];
    for (line, character, cause) in lists {
        assert_named(format!("ETCD_{line}").as_bytes(), (1, character), cause);
    }
    // This member starts. The other one would not.
    let (code, text) = checked("ETCD_INITIAL_CLUSTER=default=http://localhost:2380, b=http://b:1");
    assert!(
        code == 1 && text.contains("character 52: a space is part of the name"),
        "{text}"
    );
}

#[test]
fn every_option_with_choices_names_them() {
    let of_kind = table::rows().filter_map(|row| match row.kind {
        Kind::Choice(words) => Some((row.name, words.join(", "))),
        Kind::Bool if row.name != "version" => Some((row.name, "true, false".to_owned())),
        _ => None,
    });
    let of_rules = [
        ("logger", "zap"),
        ("log-level", "debug, info, warn, error, panic, fatal"),
        ("log-format", "json, console"),
        ("metrics", "basic, extensive"),
        ("auto-compaction-mode", "periodic, revision"),
        ("backend-bbolt-freelist-type", "array, map"),
        ("tls-min-version", "TLS1.2, TLS1.3"),
        ("tls-max-version", "TLS1.2, TLS1.3"),
        ("auth-token", "simple, or jwt"),
        ("version-for-peers", "auto or a version"),
    ];
    for (name, choices) in of_kind.chain(of_rules.map(|(name, words)| (name, words.to_owned()))) {
        let key = table::find(name).expect("an option").env();
        let (code, text) = checked(format!("\n{key}=exist"));
        let is_named = |said: &str| said.contains(&choices) && said.contains("line 2 of");
        assert!(code == 1 && text.lines().any(is_named), "{key}: {text}");
    }
}

#[test]
fn changed_files_of_variables_get_a_verdict() {
    let samples: [&[u8]; 3] = [
        b"\xef\xbb\xbf# a \\\nETCD_NAME='a' \"b\\\n$c\" d\\ \r\nexport ETCD_CA_FILE=\xc2\xa0a\n",
        b"ETCD_INITIAL_CLUSTER=a=http://a:1, default=http://[::1]:2,\\\nb=unix://b\nETCD_CORS=*,http://a\n",
        b"ETCD_HOST_WHITELIST=a\xef\xbc\x8cb\nETCD_FEATURE_GATES=AllBeta=true\nETCD_CLIENT_AUTH=1\n",
    ];
    fuzz::target("config-variables", &samples, |bytes| {
        let (_, text) = checked(bytes);
        assert!(text.contains("member would start"), "{text}");
    });
}
