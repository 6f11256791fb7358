//! Damage that an import notices, and so must not apply.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::symlink;
use std::process::Command;

use conformance::process;

use super::{Fixture, keys};

/// The import and its dry run must fail, and the diff must say so.
#[track_caller]
fn assert_refused(fixture: &Fixture, arguments: &str, flags: &str, cause: &str) {
    let before = fixture.revision();
    for mode in ["-y", "--dry-run"] {
        fixture.expect(&format!("import {arguments} {mode} {flags}"), 1, cause);
    }
    fixture.expect(&format!("diff {arguments}"), 1, cause);
    assert_eq!(fixture.revision(), before);
}

#[test]
fn a_key_whose_file_is_ignored_is_pruned_only_by_force() {
    let fixture = Fixture::quorate(&[]);
    fixture.put("/a/", &keys("a=1 b=2"));
    fixture.expect("export /a/ in", 0, "2 keys");
    let import = "import /a/ in -y --prune";

    for (file, name) in [
        (".env", ".env"),
        ("site.orig", "site.orig"),
        ("db/100%25~", "db/100%~"),
        (".gitignore", ".gitignore"),
        (".ssh/keys/host", ".ssh/keys/host"),
        ("db/old.bak/port", "db/old.bak/port"),
    ] {
        fixture.ctl(&format!("put /a/{name} 1"));
        fixture.write(&format!("in/{file}"), "1");
        let cause = format!("--prune would delete /a/{name}, which the files have");
        assert_refused(&fixture, "/a/ in", "--prune --force-prune", &cause);
        fixture.expect("import /a/ in -y", 0, "Nothing was changed");
        fixture.expect(&format!("{import} --force"), 0, "Keys changed: 1.");
    }

    symlink("db", fixture.path("in/.link")).unwrap();
    fixture.ctl("put /a/.link/x 1");
    assert_refused(&fixture, "/a/ in", "--prune", "delete /a/.link/x, which");
    fixture.ctl("del /a/.link/x");

    fixture.write("tree/old/a", "1");
    fixture.write("tree/old/b", "2");
    fixture.write("tree/old/.env", "1");
    fixture.ctl("put /a/.env 1");
    let moved = "/a/ tree --strip-prefix old/";
    assert_refused(&fixture, moved, "--prune", "delete /a/.env, which");
    fs::remove_file(fixture.path("in/.env")).unwrap();

    // Neither a backup of a deleted file nor a similar name protects a key.
    fixture.put(
        "/a/",
        &keys("c=3 d=4 e=5 site=1 .ssh2/host=1 .quorate-keys=1"),
    );
    for (name, value) in [("in/c", "3"), ("in/d", "4"), ("in/e", "5")] {
        fixture.write(name, value);
    }
    fixture.expect(import, 0, "Keys changed: 4.");
    assert_eq!(fixture.get("/a/"), keys("a=1 b=2 c=3 d=4 e=5"));
}

#[test]
fn a_key_that_is_left_out_of_a_dump_is_pruned_only_by_force() {
    let fixture = Fixture::quorate(&[]);
    let etcdctl = r#"{"kvs": [{"key": "L2EveA==", "value": "MQ=="},
        {"key": "L2EveQ==", "value": "MQ==", "lease": 7}]}"#;
    let consul = |other| format!(r#"[{{"key": "a/x", "flags": 0, "value": "MQ=="}}, {other}]"#);
    for (name, dump) in [
        ("y", etcdctl.to_owned()),
        ("y", consul(r#"{"Key": "a/y", "Flags": 0, "Session": "1"}"#)),
        ("y/", consul(r#"{"key": "a/y/", "flags": 0}"#)),
    ] {
        fixture.put("/a/", &keys(&format!("x=1 {name}=")));
        fixture.write("in.json", dump);
        let cause = format!("delete /a/{name}, which the files have");
        assert_refused(&fixture, "/a/ in.json", "--prune", &cause);
        fixture.expect("import /a/ in.json -y --prune --force", 0, "");
        assert_eq!(fixture.get("/a/"), keys("x=1"));
    }
}

#[test]
fn a_valid_value_is_replaced_with_a_broken_one_only_by_force() {
    let fixture = Fixture::quorate(&[]);
    #[rustfmt::skip]
    let cases: [(&str, &str, &[u8], &str); 6] = [
        ("app.json", r#"{"a":1}"#, br#"{"a":1,}"#, "JSON"),
        ("plain", "[1]", b"[2", "JSON"),
        ("emptied.json", "{}", b"", "JSON"),
        ("latin.json", r#"["é"]"#, b"[\"\xe9\"]", "JSON"),
        ("app.yaml", "a:\t1", b"a: b: c", "YAML"),
        ("pool", "size:\t1", b"size: [1", "YAML"),
    ];
    for (n, (name, old, new, language)) in cases.into_iter().enumerate() {
        fixture.put(&format!("/{n}/"), &keys(&format!("{name}={old}")));
        fixture.write(&format!("{n}/{name}"), new);
        let cause = format!("a valid value stops parsing: /{n}/{name} would be invalid {language}");
        assert_refused(&fixture, &format!("/{n}/ {n}"), "--force-prune", &cause);
        fixture.expect(&format!("import /{n}/ {n} -y --force"), 0, "changed: 1.");
    }

    fixture.put("/a/", &keys("app.json={}"));
    fixture.write("in.json", r#"{"app.json": "{,}"}"#);
    fixture.write("in.yaml", "app.json: '{,}'\n");
    for arguments in ["/a/ in.json", "/a/ in.yaml"] {
        assert_refused(&fixture, arguments, "--prune", "stops parsing");
    }

    // The stored value is already broken, or there is none.
    fixture.expect("import /0/ in.json -y", 0, "update: /0/app.json");
    fixture.expect("import /new/ in.json -y", 0, "would be invalid JSON");
}

/// A file, the text before and after its run of digits, the MiB of that run, and the error.
type Oversized<'a> = (&'a str, &'a str, &'a str, u64, &'a str);

const VALUE: &str = "a value is limited to 32 MiB";
const NAME: &str = "a name is limited to 2 MiB";

fn assert_refused_within_256_mib(cases: &[Oversized<'_>]) {
    let fixture = Fixture::quorate(&[]);
    fixture.write("in/a", "1");
    for &(name, before, after, mib, cause) in cases {
        let mut file = File::create(fixture.path(name)).unwrap();
        file.write_all(before.as_bytes()).unwrap();
        let digits = vec![b'1'; 1 << 20];
        (0..mib).for_each(|_| file.write_all(&digits).unwrap());
        file.write_all(after.as_bytes()).unwrap();

        let path = name.split('/').next().unwrap();
        let import = fixture.command(&format!("import /a/ {path} -y"));
        let mut limited = Command::new("prlimit");
        limited.arg(format!("--data={}", 256 << 20));
        limited.arg(import.get_program()).args(import.get_args());
        limited.env("QUORATE_ETCDCTL_CONF", "");
        let output = process::run(limited.current_dir(&fixture.dir));

        let is_explained = output.err.contains(cause) && output.err.len() < 1000;
        let error = &output.err;
        assert!(
            output.code == 1 && is_explained,
            "{name} {before}: {error:.1000}"
        );
        fs::remove_file(fixture.path(name)).unwrap();
    }
    assert_eq!(fixture.revision(), 1);
}

#[test]
fn an_oversized_value_is_refused_before_the_memory_runs_out() {
    assert_refused_within_256_mib(&[
        ("in.json", r#"{"a": ""#, r#""}"#, 300, VALUE),
        ("in.json", r#"{""#, r#"": "1"}"#, 3, NAME),
        ("in.yaml", "? ", "\n: 1\n", 3, NAME),
        ("in/b", "", "", 33, VALUE),
        ("in/.quorate-keys", "", "", 49, "a line is limited"),
    ]);
}

#[test]
#[ignore = "parses hundreds of MiB"]
fn every_oversized_part_of_a_document_is_refused_before_the_memory_runs_out() {
    let etcdctl = r#"{"kvs": [{"key": "L2EveA==", "value": ""#;
    let consul = r#"[{"key": "a/x", "flags": 0, "value": ""#;
    assert_refused_within_256_mib(&[
        ("in.yaml", "a: ", "\n", 300, VALUE),
        ("in.yaml", "a: ", "\n", 47, VALUE),
        ("in.yaml", "a: !!binary |\n ", "\n", 47, VALUE),
        ("in.yaml", "? ", "\n: 1\n", 47, NAME),
        (
            "in.yaml",
            "a: 1\n# ",
            "\n",
            300,
            "entry 2 takes more than 48 MiB",
        ),
        ("in.json", r#"{"a": ""#, r#""}"#, 47, VALUE),
        ("in.json", r#"{"a": {"base64": ""#, r#""}}"#, 47, VALUE),
        ("in.json", r#"{""#, r#"": "1"}"#, 300, "entry 1 takes more"),
        ("in.json", r#"{"a": "#, "}", 300, "entry 1 takes more"),
        ("in.json", r#"""#, r#"""#, 47, "expected a mapping"),
        (
            "in.json",
            r#"{"kvs": [""#,
            r#""]}"#,
            47,
            "expected an object",
        ),
        ("in.json", etcdctl, r#""}]}"#, 47, VALUE),
        ("in.json", consul, r#""}]"#, 47, VALUE),
        ("in/%long-names.json", r#"{"b": ""#, r#""}"#, 300, VALUE),
    ]);
}
