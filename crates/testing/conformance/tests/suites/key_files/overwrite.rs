//! `export --overwrite` deletes and replaces only what an export of the same prefix has written.

use std::fs;
use std::os::unix::fs::symlink;

use conformance::programs;

use super::{Fixture, keys};

const FORMS: [&str; 3] = ["out", "out.json", "out.yaml"];

fn read(fixture: &Fixture, name: &str) -> String {
    fs::read_to_string(fixture.path(name)).unwrap()
}

/// Writes the exports that version 0.5 makes of `a=1 db/host=2 old=3`.
fn write_version_1(fixture: &Fixture) {
    let marker = "`quorate keys export --overwrite` may replace the files in this directory.\n";
    let json = "{\n  \"a\": \"1\",\n  \"db/host\": \"2\",\n  \"old\": \"3\"\n}\n";
    for (name, content) in [
        ("out/.quorate-keys", marker),
        ("out/a", "1"),
        ("out/db/host", "2"),
        ("out/old", "3"),
        ("out.json", json),
        ("out.yaml", "a: \"1\"\ndb/host: \"2\"\nold: \"3\"\n"),
    ] {
        fixture.write(name, content);
    }
}

#[test]
fn added_files_stay_and_exported_ones_follow_their_keys() {
    let fixture = Fixture::quorate(&[]);
    fixture.put("/a/", &keys("a=1 db=2 db/host=3 gone/x=4 old/x=5"));
    fixture.expect("export /a/ out", 0, "");
    fixture.write("out/imported", "6");
    fixture.expect("import /a/ out -y", 0, "create: /a/imported");

    let added = ["out/README.md", "out/db/notes", "out/old/deep/notes"];
    for name in added {
        fixture.write(name, "mine");
    }
    fs::create_dir(fixture.path("out/empty")).unwrap();
    // As Git checks it out on Windows.
    let list = read(&fixture, "out/.quorate-keys").replace('\n', "\r\n");
    fixture.write("out/.quorate-keys", list);
    fixture.ctl("del /a/db /a/i");
    fixture.ctl("del /a/old/x");
    fixture.put("/a/", &keys("a=2 old=7"));

    for _ in 0..2 {
        fixture.expect(
            "export /a/ out --overwrite",
            0,
            "kept files that have no key",
        );
        assert_eq!(added.map(|name| read(&fixture, name)), ["mine"; 3]);
        assert_eq!(
            read(&fixture, "out/a") + &read(&fixture, "out/old%value"),
            "27"
        );
        assert!(fixture.path("out/empty").exists());
        for name in ["out/db%value", "out/db/host", "out/gone", "out/old/x"] {
            assert!(!fixture.path(name).exists(), "{name}");
        }
    }

    fixture.ctl("del /a/imported");
    fixture.expect("export /a/ out --overwrite", 0, "");
    assert!(!fixture.path("out/imported").exists());
}

#[test]
fn an_added_file_in_the_place_of_a_key_stops_the_export_before_any_change() {
    let fixture = Fixture::quorate(&[]);
    fixture.put("/a/", &keys("a=1"));
    fixture.put("/b/", &keys("x=1"));
    fixture.expect("export /a/ out", 0, "");
    fixture.put("/a/", &keys("a=2 new=1 sub/x=1"));
    let assert_refused = |cause| {
        fixture.expect("export /a/ out --overwrite", 1, cause);
        assert_eq!(read(&fixture, "out/a"), "1");
    };

    for name in ["out/new", "out/new%value", "out/sub", "out/sub/x"] {
        fixture.write(name, "mine");
        assert_refused("no export has written it");
        assert_eq!(read(&fixture, name), "mine");
        fs::remove_file(fixture.path(name)).unwrap();
    }
    symlink("a", fixture.path("out/new")).unwrap();
    assert_refused("out/new: no export has written it");
    fs::remove_file(fixture.path("out/new")).unwrap();

    fixture.expect("export /b/ out/sub", 0, "");
    assert_refused("out/sub: it is another export");
    fixture.ctl("del /a/sub/x");
    fixture.expect("export /a/ out --overwrite", 0, "");
    fixture.expect("diff /b/ out/sub", 0, "");
}

#[test]
fn the_export_of_another_prefix_is_not_replaced() {
    let fixture = Fixture::quorate(&[]);
    fixture.put("/a/", &keys("a=1 db/host=2 old=3"));
    fixture.put("/b/", &keys("a=1 db/host=other old=3"));
    fixture.put("/c/", &keys("x=1"));

    write_version_1(&fixture);
    for path in FORMS {
        let export = |prefix| format!("export {prefix} {path} --overwrite");
        fixture.expect(&export("/b/"), 1, "never had: /b/db/host");
        fixture.expect(&export("/c/"), 1, "does not look like an export");
        fixture.expect(&format!("diff /a/ {path}"), 0, "");

        fixture.expect(&export("/a/"), 0, "");
        fixture.expect(&export("/b/"), 1, "export of another prefix, \"/a/\"");
        fixture.expect(&format!("diff /a/ {path}"), 0, "");
    }
}

#[test]
fn a_document_that_no_export_has_written_is_not_replaced() {
    let fixture = Fixture::quorate(&[]);
    fixture.put("/a/", &keys("name=shop"));
    fixture.expect("export /a/ reused.json", 0, "");
    for (name, content) in [
        ("reused.json", r#"{"other": "1"}"#),
        ("package.json", r#"{"name": "shop", "scripts": {}}"#),
        ("draft.json", r#"{"name": "shop", "new": "1"}"#),
        ("dump.json", &fixture.ctl("get /a/name -w json")[..]),
        ("notes.yaml", "Not a mapping\n"),
        ("draft.yaml", "name: store\n"),
        ("comment.yaml", "name: shop # Ask Ann first\n"),
    ] {
        fixture.write(name, content);
        fixture.expect(
            &format!("export /a/ {name} --overwrite"),
            1,
            "Nothing was changed",
        );
        assert_eq!(read(&fixture, name), content);
    }

    // Neither a file from `mktemp` nor an imported one has anything to lose.
    for content in ["", "name: shop\n"] {
        fixture.write("own.yaml", content);
        fixture.expect("export /a/ own.yaml --overwrite", 0, "");
    }
}

#[test]
fn a_nightly_export_continues_on_the_files_of_version_1() {
    let fixture = Fixture::quorate(&[]);
    fixture.put("/a/", &keys("a=1 db/host=2"));
    fixture.put("/a/", &keys("a=2 db/host=3 new=4"));
    write_version_1(&fixture);

    // Nothing shows whether an export or a person has made this file.
    fixture.expect("export /a/ out --overwrite", 0, "listed them: out/old");
    fs::remove_file(fixture.path("out/old")).unwrap();

    for night in ["a=3", "db=4"] {
        for path in FORMS {
            fixture.expect(&format!("export /a/ {path} --overwrite"), 0, "");
            fixture.expect(&format!("diff /a/ {path}"), 0, "");
        }
        fixture.put("/a/", &keys(night));
        fixture.ctl("del /a/new");

        // A new checkout has no extended attributes.
        let json = read(&fixture, "out.json");
        fs::remove_file(fixture.path("out.json")).unwrap();
        fixture.write("out.json", json);
    }
}

#[test]
fn an_interrupted_export_is_completed() {
    let fixture = Fixture::quorate(&[]);
    fixture.put("/a/", &keys("a=1"));
    fixture.expect("export /a/ out", 0, "");
    fixture.put("/a/", &keys("b=2 c=3"));
    fixture.expect("export /a/ staged", 0, "");
    for (from, to) in [
        (".quorate-keys", ".quorate-incomplete"),
        ("b", "b"),
        ("c", "c"),
    ] {
        fixture.write(
            &format!("out/{to}"),
            read(&fixture, &format!("staged/{from}")),
        );
    }
    fixture.expect("import /a/ out -y", 1, "has not finished");

    fixture.ctl("put /a/b 4");
    fixture.ctl("del /a/c");
    fixture.expect("export /a/ out --overwrite", 0, "");
    fixture.expect("diff /a/ out", 0, "");
}

#[test]
fn stored_exports_of_each_version_import_whole_and_can_be_updated() {
    for archive in ["0.5.0", "keys-2", "0.6.0"] {
        let fixture = Fixture::quorate(&[]);
        programs::unpack_fixture(archive, fixture.dir.path());
        let json: serde_json::Value = serde_json::from_str(&read(&fixture, "export.json")).unwrap();
        let count = json.as_object().unwrap().len();

        for path in ["export", "export.json", "export.yaml"] {
            fixture.ctl("del --prefix pods/");
            let imported = format!("Keys changed: {count}.");
            fixture.expect(&format!("import pods/ {path} -y --prune"), 0, &imported);
            fixture.expect("diff pods/ export.json", 0, "");
        }
        fixture.ctl("put pods/added 1");
        for path in ["export", "export.json", "export.yaml"] {
            fixture.expect(&format!("export pods/ {path} --overwrite"), 0, "");
            fixture.expect(&format!("diff pods/ {path}"), 0, "");
        }
    }
}
