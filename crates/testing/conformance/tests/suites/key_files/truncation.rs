//! Files that have lost their end must change nothing, and complete ones must import.

use std::fs;

use conformance::process;

use super::{Fixture, keys};

const STORED: &str = "a=1 b=2 c=3 d=4 e=5 f=6 limit=10000 motd=one\ntwo\n";
/// [`STORED`], as a person writes it, and as version 0.5 exports it.
const HAND_WRITTEN: &str =
    "a: 1\nb: 2\nc: 3\nd: 4\ne: 5\nf: 6\nlimit: 10000\nmotd: |\n  one\n  two\n";
const VERSION_1: &str = "a: \"1\"\nb: \"2\"\nc: \"3\"\nd: \"4\"\ne: \"5\"\nf: \"6\"\n\
                         limit: \"10000\"\nmotd: |\n  one\n  two\n";

fn fixture() -> Fixture {
    let fixture = Fixture::quorate(&[]);
    fixture.put("/a/", &keys(STORED));
    fixture
}

fn export(fixture: &Fixture, name: &str) -> String {
    fixture.expect(&format!("export /a/ {name}"), 0, "8 keys");
    fs::read_to_string(fixture.path(name)).unwrap()
}

/// Cuts `text` at each byte that leaves out more than its final newline.
fn assert_every_cut_is_refused(fixture: &Fixture, name: &str, text: &str, arguments: &str) {
    for length in 0..text.trim_end().len() {
        fixture.write(name, &text[..length]);
        let output = process::run(&mut fixture.command(&format!("import {arguments} {name} -y")));
        assert_eq!(output.code, 1, "{:?}: {output:?}", &text[..length]);
    }
    assert_eq!(fixture.revision(), 2);
}

#[test]
fn no_beginning_of_an_export_is_imported_even_into_an_empty_prefix() {
    let fixture = fixture();
    for name in ["a.yaml", "a.json"] {
        assert_every_cut_is_refused(&fixture, name, &export(&fixture, name), "/new/");
    }
}

#[test]
fn no_beginning_of_a_file_without_an_end_line_cuts_or_prunes_stored_keys() {
    let fixture = fixture();
    let unsorted = "motd: |\n  one\n  two\nlimit: 10000\nf: 6\nb: 2\nc: 3\nd: 4\ne: 5\na: 1\n";
    let appended = HAND_WRITTEN.replace("b: 2\n", "") + "b: 2\n";
    for text in [HAND_WRITTEN, VERSION_1, unsorted, &appended] {
        assert_every_cut_is_refused(&fixture, "in.yaml", text, "/a/ --prune --force-prune");
    }

    for text in [
        "a: 1\nlimit: 100",
        "\u{feff}limit: 100",
        "motd: |\r\n  one\r\n",
        "motd: one\nlimit: !!str 100",
        "motd: one\n",
        "limit: 200",
        "limit: 'it'",
        "motd: |\n  uno\n  do",
        "motd: |\n  one\n  two",
        "limit: 1\nadded: 10",
        "limit: 1\nadded: one\n  ",
        "limit: 1\nadded: |\n",
        "limit: 1\nadded: !!str\n",
        "limit: 1\n# end of keys\nadded: 10",
    ] {
        fixture.write("in.yaml", text);
        fixture.expect("import /a/ in.yaml -y", 1, "may be truncated");
        fixture.expect("import /a/ in.yaml --dry-run --force", 0, "update");
    }
    let extended = HAND_WRITTEN.replace("f: 6\nlimit: 10000\n", "# end of keys\nf: 6\n");
    fixture.write("in.yaml", extended);
    fixture.expect("import /a/ in.yaml -y --prune", 1, "nothing marks its end");

    // Only a named file says what its format is.
    fixture.expect("import /a/ - -y", 2, "must name a directory");
    fixture.expect("import /a/ /dev/stdin -y", 1, "expected a directory");
    assert_eq!(fixture.revision(), 2);
}

#[test]
fn complete_files_import_after_ordinary_edits() {
    let fixture = fixture();
    let export = export(&fixture, "a.yaml");
    let last = "motd: |\n  one\n  two\n";
    let without_last = HAND_WRITTEN.replace(last, "");
    let cases = [
        (export.clone(), "Unchanged: 8."),
        (format!("{export}added: \"1\"\n"), "create: /a/added"),
        (export.replace(last, ""), "delete: /a/motd"),
        (export.replace(last, "added: 1\n"), "delete: /a/motd"),
        (
            format!("{export}added: 1\n# end of keys\n"),
            "create: /a/added",
        ),
        (export.replace("  two\n", ""), "update: /a/motd"),
        (export.replace("\"10000\"", "100"), "update: /a/limit"),
        (
            VERSION_1.replace("c: \"3\"", "") + "added: 1\n...\n",
            "delete: /a/c",
        ),
        (
            format!("{last}{without_last}").replace("b: 2", "b: 7"),
            "update: /a/b",
        ),
        (format!("{without_last}# end of keys\n"), "delete: /a/motd"),
        (format!("{without_last}...\n"), "delete: /a/motd"),
        (
            "{b: 2, a: 1, c: 3, d: 4, limit: 100}\n".into(),
            "To delete: 3.",
        ),
    ];
    for (text, change) in cases {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        for text in [&text, text.trim_end(), &windows] {
            fixture.write("in.yaml", text);
            fixture.expect("import /a/ in.yaml --prune --dry-run", 0, change);
        }
    }

    for text in [
        "limit: 100\n",
        "limit: '100'\n",
        "limit: \"100\"",
        "limit: 100 # Less",
        "limit: 100\n  # Less",
        "limit: 20000\n",
        "limit: 100\na: 1",
        "limit: 100\nmotd: |\n  uno\n",
        "limit: 100\nmotd: |\n  one\n# The end",
        "{\n  limit: 100\n}",
    ] {
        fixture.write("in.yaml", text);
        fixture.expect("import /a/ in.yaml --dry-run", 0, "update: /a/limit");
    }
}

#[test]
fn a_file_of_a_directory_is_not_imported_cut_or_emptied() {
    let fixture = Fixture::quorate(&[]);
    let long = "x".repeat(100);
    fixture.put("/a/", &keys(&format!("db={long} db/limit=10000")));
    fixture.expect("export /a/ out", 0, "");

    for (name, content) in [
        ("out/db%value", &long[..70]),
        ("out/db/limit", ""),
        ("own/db", &long[..70]),
    ] {
        fixture.write(name, content);
        fixture.expect(
            &format!("import /a/ {} -y", &name[..3]),
            1,
            "may be truncated",
        );
        fixture.expect("export /a/ out --overwrite", 0, "");
    }
    assert_eq!(fixture.revision(), 2);

    // The export has written this value, which has grown since.
    fixture.put("/a/", &keys(&format!("db={long}x")));
    fixture.write("out/db/limit", "100");
    fixture.expect("import /a/ out -y", 0, "Keys changed: 2.");
}
