//! Files as people and their tools save them, and mistakes that must change nothing.

use std::fs;
use std::os::unix::fs::symlink;

use super::{Fixture, keys};

#[test]
fn documents_are_read_as_they_are_written() {
    let fixture = Fixture::quorate(&[]);
    fixture.put("/a/", &keys("count=8 no=no text=é\n version=1.10"));
    let yaml = "---\n# Settings\nversion: 1.10\nno: no\ncount: 8\ntext: |\n  é\n";
    let json = "{\"version\": \"1.10\",\n\"no\": \"no\", \"count\": 8, \"text\": \"é\\n\"}";
    let etcdctl = fixture.ctl("get --prefix /a/ -w json");

    for (name, text) in [
        ("a.YML", yaml),
        ("a.json", json),
        ("get.json", &etcdctl[..]),
    ] {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf16 = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes));
        for content in [text.as_bytes(), windows.as_bytes(), &utf16[..]] {
            fixture.write(name, content);
            fixture.expect(&format!("diff /a/ {name}"), 0, "");
        }
    }

    // The console of version 0.3 writes this.
    fixture.write(
        "console.json",
        "{\"kvs\":[\n{\"key\":\"L2IveA==\",\"value\":\"MQ==\"}\n]}\n",
    );
    fixture.expect(
        "import /a/ console.json -y",
        1,
        "/b/x is outside the prefix",
    );
    fixture.expect("import /b/ console.json -y", 0, "create: /b/x");
    assert_eq!(fixture.get("/b/"), keys("x=1"));
}

#[test]
fn a_document_with_an_invalid_encoding_is_rejected() {
    let fixture = Fixture::quorate(&[]);
    let utf16 = |text: &str| Vec::from_iter(text.encode_utf16().flat_map(u16::to_be_bytes));
    let around = |middle: &[u8]| [&utf16("\u{feff}{\"a\": \""), middle, &utf16("\"}")].concat();
    let valid = around(&utf16("\u{fffd}😀"));

    for name in ["in.json", "in.yaml"] {
        for (content, cause) in [
            // Half of a surrogate pair, and half of a code unit.
            (around(b"\xd8\x3d"), "invalid UTF-16"),
            (around(b"\xde\x00"), "invalid UTF-16"),
            ([&valid[..], b"\xd8\x3d"].concat(), "invalid UTF-16"),
            ([&valid[..], b"\n"].concat(), "invalid UTF-16"),
            (b"{\"a\": \"f\xfcr\"}".to_vec(), "invalid"),
            (b"\xef\xbb\xbf{\"a\": \"f\xfcr\"}".to_vec(), "invalid"),
        ] {
            fixture.write(name, content);
            fixture.expect(&format!("import /a/ {name} -y"), 1, cause);
        }
    }
    assert_eq!(fixture.revision(), 1);

    fixture.write("in.json", valid);
    fixture.expect("import /a/ in.json -y", 0, "create: /a/a");
    assert_eq!(fixture.get("/a/"), keys("a=\u{fffd}😀"));
}

#[test]
fn an_invalid_document_is_explained_before_any_write() {
    let fixture = Fixture::quorate(&[]);
    #[rustfmt::skip]
    let cases = [
        ("json", r#"{"a": "1", "b": "2"#, "invalid JSON"),
        ("json", r#"{"a": "1"} {"b": "2"}"#, "trailing characters"),
        ("json", r#"{"a": "1", "b": 1.10}"#, "put it in quotes, at line 1"),
        ("json", r#"{"a": "1", "b": null}"#, "\"b\" has no value"),
        ("json", r#"{"a": "1", "header": {"c": "1"}}"#, "\"header\" has a nested value"),
        ("json", r#"{"a": "1", "b": {"base64": "?"}}"#, "invalid base64"),
        ("json", r#"{"b": "1", "a": "1", "b": "2"}"#, "/a/b is defined twice"),
        ("json", r#"{"kvs": [{"key": "L2EveA=="}], "more": true}"#, "first page"),
        ("json", "", "is empty"),
        ("json", "// Settings\n{}", "no comments"),
        ("json", "{}", "has no keys"),
        ("yaml", "a: 1\nb:\n  c: 2\n", "\"b\" has a nested value"),
        ("yaml", "a: 1\nb: #fff\n", "quotes, at line 2"),
        ("yaml", "a: 1\nb: !secret x\n", "unsupported tag"),
        ("yaml", "a: &x 1\nb: *x\n", "alias"),
        ("yaml", "a: 1\n---\nb: 2\n", "only one document"),
        ("yaml", "a: 1\nb: \"2\n", "quoted scalar from line 2"),
        ("yaml", "```yaml\na: 1\n```\n", "code fence"),
        ("yaml", "- a\n", "expected a mapping"),
        ("txt", "a=1\n", "ends in .json"),
    ];
    for (extension, content, cause) in cases {
        fixture.write(&format!("in.{extension}"), content);
        fixture.expect(&format!("import /a/ in.{extension} -y"), 1, cause);
    }
    assert_eq!(fixture.revision(), 1);
}

#[test]
fn a_wrong_or_altered_directory_is_refused_before_any_write() {
    let fixture = Fixture::quorate(&[]);
    fixture.put("/a/", &keys("x=1\n y=2 z=3"));
    fixture.expect("export /a/ out", 0, "3 keys");
    for name in [
        "out/.git/HEAD",
        "out/x~",
        "out/.x.swp",
        "out/#x#",
        "empty/.gitkeep",
        "wrong/x",
    ] {
        fixture.write(name, "other");
    }
    fixture.expect("diff /a/ out", 0, "and 2 more");
    fixture.expect("diff /a/ missing", 2, "cannot read missing");
    fixture.expect(
        "import /a/ empty -y --prune --force-prune",
        1,
        "has no keys",
    );
    fixture.expect("import /a/ wrong -y --prune", 1, "would delete 2 of 3 keys");
    fixture.expect("import  out -y", 2, "the prefix is empty");

    for (name, content, cause) in [
        ("out/y%value", "2", "/a/y is defined in"),
        ("out/.quorate-incomplete", "", "has not finished"),
        ("out/x", "\u{feff}1\n", "add --verbatim"),
        ("out/x", "1\r\n", "add --verbatim"),
    ] {
        fixture.write(name, content);
        fixture.expect("import /a/ out -y", 1, cause);
        fs::remove_file(fixture.path(name)).unwrap();
    }

    fixture.write("out/y", "2\n");
    fixture.expect(
        "import /a/ out --dry-run",
        0,
        "newline is added to the value: /a/y",
    );
    symlink("../wrong/x", fixture.path("out/x")).unwrap();
    fixture.expect("import /a/ out -y", 1, "out/x: symbolic links");
    assert_eq!(fixture.revision(), 2);
}

#[test]
fn an_export_replaces_only_an_earlier_export() {
    let fixture = Fixture::quorate(&[]);
    fixture.put("/a/", &keys("db/host=1 file=2"));
    let kept = ["home/host", "out/.git/HEAD", "out/file/.gitkeep"];
    fixture.write(kept[0], "mine");
    fixture.write(kept[1], "mine");
    fixture.expect("export /a/ home --overwrite", 1, "not from an export");
    fixture.expect("export /a/ out", 0, "2 keys");
    fixture.expect("export /a/ out", 1, "add --overwrite");
    fixture.expect("export /typo/ out --overwrite", 1, "another prefix");
    fixture.ctl("del --prefix /a/");
    fixture.expect("export /a/ out --overwrite", 1, "has no keys");
    fixture.put("/a/", &keys("db/host=1 file=2"));
    fixture.expect("diff /a/ out", 0, "");

    fs::remove_dir_all(fixture.path("out/db")).unwrap();
    symlink("../home", fixture.path("out/db")).unwrap();
    fs::remove_file(fixture.path("out/file")).unwrap();
    fixture.write(kept[2], "mine");
    fixture.expect("export /a/ out --overwrite", 1, "out/db: no export");
    fs::remove_file(fixture.path("out/db")).unwrap();
    fixture.expect("export /a/ out --overwrite", 0, "2 keys");
    fixture.expect("diff /a/ out", 0, "");
    for name in kept {
        assert_eq!(fs::read(fixture.path(name)).unwrap(), b"mine");
    }
}

#[test]
fn a_member_directory_does_not_silently_override_the_endpoints() {
    let fixture = Fixture::quorate(&[]);
    for command in [
        "import /a/ in -y",
        "export /a/ out",
        "diff /a/ in",
        "history /a",
    ] {
        fixture.expect(
            &format!("{command} --dir m1"),
            2,
            "--dir conflicts with --endpoints",
        );
    }
}

#[test]
fn only_a_successful_export_creates_directories() {
    let fixture = Fixture::quorate(&[]);
    fixture.put("/a/", &keys("x=1"));
    fixture.expect("export /typo/ new/deep/out", 1, "has no keys");
    assert!(!fixture.path("new").exists());

    for path in ["new/deep/out", "other/a.json", "dotted/."] {
        fixture.expect(&format!("export /a/ {path}"), 0, "1 key");
        fixture.expect(&format!("diff /a/ {path}"), 0, "");
    }
}
