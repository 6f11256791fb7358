//! Comments after the values in an environment file.

use std::io::ErrorKind;
use std::path::Path;

use super::env_file::checked;
use crate::env_file::{EnvFile, PLACES};
use crate::{Config, Env, Outcome, ProxyMode, read};

const PASTED: &str = r#"#[Member]
ETCD_DATA_DIR="/d"  ##修改
ETCD_LISTEN_PEER_URLS="http://127.0.0.1:2380"  ##修改
ETCD_NAME="a"  ##修改
ETCD_INITIAL_CLUSTER="a=http://localhost:2380"  ##修改
ETCD_WAL_DIR=""  ##修改
"#;

/// Starts as systemd does, on a machine with these directories.
fn start(file: &str, args: &[&str], directories: &[&str]) -> Option<Config> {
    let read_file = |path: &str| match path {
        _ if path == PLACES[0] => Ok(file.as_bytes().to_vec()),
        _ if directories.contains(&path) => Err(ErrorKind::IsADirectory.into()),
        _ => Err(ErrorKind::NotFound.into()),
    };
    let env = Env {
        program: "etcd".into(),
        env: EnvFile::new(PLACES[0], file.as_bytes()).environment(),
        read_file: &read_file,
        default_host: &|| None,
    };
    let args: Vec<_> = args.iter().map(ToString::to_string).collect();
    match read(&args, &env) {
        Outcome::Run(config, _) => Some(*config),
        Outcome::Exit(_) => None,
    }
}

#[test]
fn a_pasted_file_starts_with_one_warning() {
    for file in [
        PASTED.to_owned(),
        format!("\u{feff}{}", PASTED.replace('\n', "\r\n")),
        PASTED.replace('\n', "\r"),
        PASTED.replace("  ", "\u{3000}\u{a0} "),
        PASTED.replace("  ", ""),
        PASTED.replace("##", "＃"),
        PASTED.replace('"', ""),
        PASTED.replace('"', "'"),
        PASTED.replace("修改", " it's \"$HOST\"，# ETCD_NAME=b"),
    ] {
        let config = start(&file, &[], &[]).expect(&file);
        assert_eq!(config.name, "a", "{file}");
        assert_eq!((config.data_dir, config.wal_dir), ("/d".into(), None));

        let (code, text) = checked(&file);
        assert_eq!((code, text.lines().count()), (0, 2), "{text}");
        assert!(text.contains("in lines 2, 3, 4, 5, 6 of"), "{text}");
    }
    let proxy = start("ETCD_PROXY=\"on\" # x", &[], &[]).expect("a proxy");
    assert_eq!(proxy.proxy.mode, ProxyMode::On);
}

#[test]
fn flags_that_repeat_a_variable_lose_its_comment() {
    let peer = "--listen-peer-urls=http://127.0.0.1:2380##修改,http://127.0.0.1:7001";
    let config = start(PASTED, &["--name", "a##修改", peer], &[]).expect("a start");
    assert_eq!((&*config.name, config.urls.listen_peer.len()), ("a", 2));
}

#[test]
fn a_comment_never_separates_a_member_from_its_data() {
    let valid = "ETCD_DATA_DIR=\"/d\" ##修改";
    let named = "ETCD_NAME=\"a\" #x\nETCD_MAX_WALS=1 #x";
    for (file, directories, expected) in [
        (PASTED, &["/d##修改/member"][..], "/d##修改"),
        (PASTED, &["/d##修改/member", "/d/member"], "/d##修改"),
        (PASTED, &["/d##修改/proxy"], "/d##修改"),
        (PASTED, &["/d##修改"], "/d"),
        (valid, &[], "/d##修改"),
        (valid, &["/d##修改/member", "/d/member"], "/d##修改"),
        (valid, &["/d/member"], "/d"),
        (named, &["a#x.etcd/member"], "a#x.etcd"),
        (named, &[], "a.etcd"),
    ] {
        let config = start(file, &[], directories).expect(file);
        assert_eq!(config.data_dir, Path::new(expected), "{directories:?}");
    }
}

#[test]
fn a_listed_name_loses_its_comment_at_every_start() {
    let file = "ETCD_NAME=\"a\" #x\nETCD_DATA_DIR=/d\nETCD_INITIAL_CLUSTER=a=http://localhost:2380";
    for directories in [&[][..], &["/d/member"]] {
        assert_eq!(start(file, &[], directories).expect("a start").name, "a");
    }
}

#[test]
fn other_number_signs_are_no_comments() {
    for line in [
        "ETCD_ROOT_PASSWORD=a #b",
        "AWS_SECRET_ACCESS_KEY=a #b",
        "ETCD_NAME=a#b",
        "ETCD_NAME=\"a #b\"",
        "ETCD_NAME=a \\#b",
        "ETCD_NAME=\"a\" #b\\\nETCD_CLIENT_CERT_AUTH=true",
    ] {
        let file = EnvFile::new("f", line.as_bytes());
        assert!(file.variables[0].without_comment.is_none(), "{line}");
    }
}

#[test]
fn one_check_lists_all_findings_in_line_order() {
    let (code, text) = checked(
        "ETCD_MAX_WALS=x\nETCD_NAME=$HOST\nETCD_LOG_LEVEL=loud\nETCD_DATADIR=/d\n\
         ETCD_LISTEN_CLIENT_URLS=\"http://127.0.0.1:1\" # valid\nETCD_ADVERTISE_CLIENT_URLS=x\n",
    );
    let cited = text
        .lines()
        .filter_map(|it| it.split_once(" of /etc")?.0.rsplit(' ').next());
    // The warning about comments comes first.
    assert_eq!(
        Vec::from_iter(cited),
        ["5", "1", "2", "3", "4", "6"],
        "{text}"
    );
    assert_eq!(code, 1);
}

#[test]
fn a_certificate_path_loses_its_comment_only_if_a_listener_needs_it() {
    for (scheme, keeps_comment) in [("https", false), ("http", true)] {
        let file = format!(
            "ETCD_LISTEN_PEER_URLS={scheme}://127.0.0.1:2380\n\
             ETCD_PEER_CERT_FILE=\"/c\" #remark\nETCD_PEER_KEY_FILE=/k\n"
        );
        let tls = start(&file, &[], &[]).expect(&file).peer_tls;
        assert_eq!(format!("{tls:?}").contains("#remark"), keeps_comment);
    }
}
