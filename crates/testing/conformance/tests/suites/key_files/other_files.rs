//! Files from other tools and other places, which an import must understand or refuse.

use std::fs;
use std::process::Command;

use conformance::process;

use super::{Fixture, keys};

#[test]
fn names_that_repeat_the_prefix_neither_make_copies_nor_delete_the_real_keys() {
    for fixture in Fixture::both() {
        fixture.put("/app/", &keys("color=blue db/host=db1"));
        fixture.write(
            "full.json",
            r#"{"/app/color": "red", "/app/db/host": "db1"}"#,
        );
        fixture.write("mixed.yaml", "/app/color: red\ndb/host: db1\n");
        fixture.write("rooted.yaml", "/color: red\n/db/host: db1\n");
        fixture.write(
            "staging.yaml",
            "/staging/color: red\n/staging/db/host: db1\n",
        );
        fixture.write("tree/app/color", "red");
        fixture.write("tree/app/db/host", "db1");
        fixture.expect("export / everything", 0, "2 keys");

        fixture.write("get.json", fixture.ctl("get --prefix /app/ -w json"));

        let before = fixture.revision();
        for (arguments, cause) in [
            (
                "/app/ get.json --strip-prefix=",
                "add --strip-prefix /app/.",
            ),
            ("/app/ full.json", "add --strip-prefix /app/."),
            ("/app/ mixed.yaml", "becomes the key /app//app/color"),
            ("/app/ rooted.yaml", "--strip-prefix /."),
            ("/app/ staging.yaml", "--strip-prefix /staging/."),
            ("/app/ tree", "add --strip-prefix app/."),
            ("/app/ everything", "add --strip-prefix app/."),
            ("/ full.json", "becomes the key //app/color"),
            ("/shop rooted.yaml", "becomes the key /shop//color"),
            (
                "/app/ mixed.yaml --strip-prefix /app/",
                "not match the name db/host",
            ),
        ] {
            for flags in ["-y", "--dry-run", "-y --prune --force-prune"] {
                fixture.expect(&format!("import {arguments} {flags}"), 1, cause);
            }
        }
        assert_eq!(fixture.revision(), before);

        // The copies count as unchanged, so only half of the keys would be deleted.
        fixture.expect(
            "import /app/ full.json -y --force",
            0,
            "create: /app//app/color",
        );
        fixture.expect(
            "import /app/ full.json -y --prune",
            1,
            "--strip-prefix /app/",
        );

        fixture.expect(
            "import /app/ full.json -y --prune --strip-prefix /app",
            0,
            "",
        );
        assert_eq!(fixture.get("/app/"), keys("color=red db/host=db1"));
        fixture.expect("diff /app/ tree --strip-prefix /app/", 0, "");
        fixture.expect("diff /app/ staging.yaml --strip-prefix /staging/", 0, "");
    }
}

#[test]
fn keys_that_really_repeat_their_prefix_need_no_flag() {
    let fixture = Fixture::quorate(&[]);
    fixture.put("/app/", &keys("app/name=shop"));
    fixture.expect("export /app/ tree", 0, "1 key");
    fixture.write("a.yaml", "app/name: store\n");
    fixture.expect("import /app/ a.yaml -y --prune", 0, "update: /app/app/name");

    fixture.ctl("del --prefix /app/");
    fixture.expect("import /app/ tree -y", 0, "create: /app/app/name");
    fixture.write("a.yaml", "name: a\napp/name: b\nport: 1\n");
    fixture.expect("import /app/ a.yaml -y", 0, "Keys changed: 3.");
    fixture.write("a.yaml", "app/name: b\nport: 1\n...\n");
    fixture.expect("import /app/ a.yaml -y --prune", 0, "delete: /app/name");
}

#[test]
fn a_directory_of_the_wrong_level_is_named_and_cannot_prune_the_real_keys() {
    let fixture = Fixture::quorate(&[]);
    for (prefix, path, cause) in [
        (
            "/a/",
            "checkout",
            "its folder config/ matches the keys of /a/",
        ),
        (
            "/b/",
            "checkout/config/db",
            "the names match the keys of /b/db/",
        ),
    ] {
        fixture.put(prefix, &keys("db/host=1 db/port=2"));
        fixture.expect(&format!("export {prefix} checkout/config"), 0, "");
        fixture.write("checkout/.git/HEAD", "ref: refs/heads/main\n");
        fixture.write("checkout/README.md", "# Settings\n\nEdit them here.\n");

        fixture.expect(&format!("import {prefix} {path} -y"), 0, cause);
        let before = fixture.revision();
        fixture.expect(&format!("import {prefix} {path} -y --prune"), 1, cause);
        assert_eq!(fixture.revision(), before);
        let insisting = format!("import {prefix} {path} -y --prune --force-prune");
        fixture.expect(&insisting, 0, "To delete: 2.");
        fs::remove_dir_all(fixture.path("checkout")).unwrap();
    }
}

#[test]
fn lost_values_are_shown_and_a_listing_without_values_is_refused() {
    for fixture in Fixture::both() {
        let long = "x".repeat(100);
        let stored = keys(&format!("a=secret b=2 c={long} d=4"));
        fixture.put("/app/", &stored);
        fixture.write(
            "all.json",
            fixture.ctl("get --prefix /app/ --keys-only -w json"),
        );
        fixture.write("one.json", fixture.ctl("get /app/a --keys-only -w json"));
        fixture.write("most.yaml", "a: ''\nb: ''\nc: ''\nd: 4\n");
        fixture.write("merge/a", "<<<<<<< HEAD\n1\n=======\n2\n>>>>>>> main\n");
        fixture.write("lfs/a", "version https://git-lfs.github.com/spec/v1\n");
        for (path, cause) in [
            (
                "all.json",
                "--keys-only, so the import would empty /app/a and 3 more",
            ),
            ("one.json", "would empty /app/a."),
            ("most.yaml", "would empty 3 of 4 values"),
            ("merge", "merge conflict in /app/a"),
            ("lfs", "LFS pointers in /app/a"),
        ] {
            fixture.expect(&format!("import /app/ {path} -y"), 1, cause);
        }
        assert_eq!(fixture.get("/app/"), stored);
        fixture.expect("import /new/ merge -y", 1, "merge conflict in /new/a");
        fixture.expect("import /new/ lfs -y", 1, "LFS pointers in /new/a");

        fixture.write("cut.yaml", format!("a: ''\nb: 2\nc: {}\n", &long[..70]));
        let plan = fixture.expect(
            "import /app/ cut.yaml -y",
            0,
            "warning: the value becomes empty",
        );
        let lines = "  update: /app/a (becomes empty; had 6 bytes)\n  \
                     update: /app/c (shrinks from 100 to 70 bytes)\n";
        assert!(plan.starts_with(lines), "{plan}");

        fixture.write("cut.yaml", "b: 2\nc: x");
        fixture.expect("import /app/ cut.yaml --dry-run", 1, "may be truncated");

        fixture.write("cut.yaml", "a: 1\nb: 2\n");
        fixture.expect(
            "import /app/ cut.yaml --dry-run --prune",
            1,
            "may be truncated",
        );
        fixture.expect("import /app/ all.json -y --force", 0, "Keys changed: 3.");
        assert_eq!(fixture.get("/app/"), keys("a= b= c= d="));
    }
}

#[test]
fn the_keys_of_consul_are_imported_without_its_folders_and_locks() {
    let export = r#"[
        {"key": "config/", "flags": 0, "value": ""},
        {"key": "config/app/", "flags": 0, "value": null},
        {"key": "config/app/db", "flags": 42, "value": "ZGIx"},
        {"key": "config/app/empty", "flags": 0, "value": ""}
    ]"#;
    let http = r#"[
        {"LockIndex": 0, "Key": "config/app/db", "Flags": 0, "Value": "ZGIx", "ModifyIndex": 9},
        {"LockIndex": 0, "Key": "config/app/empty", "Flags": 0, "Value": null},
        {"LockIndex": 1, "Key": "config/leader", "Flags": 0, "Value": "bWU=", "Session": "adf4"}
    ]"#;
    for fixture in Fixture::both() {
        fixture.write("export.json", export);
        fixture.write("http.json", http);
        fixture.expect(
            "import config/ export.json -y",
            0,
            "flags, which keys cannot store",
        );
        fixture.expect("import /config/ http.json -y", 0, "leases: config/leader");
        fixture.expect("import /new/ export.json -y", 1, "--strip-prefix config/");
        fixture.expect("import /new/ export.json -y --strip-prefix config/", 0, "");
        fixture.expect("import /all/ export.json -y --strip-prefix=", 0, "");
        for prefix in ["config/", "/config/", "/new/", "/all/config/"] {
            assert_eq!(
                fixture.get(prefix),
                keys("app/db=db1 app/empty="),
                "{prefix}"
            );
        }
    }
}

#[test]
fn other_dumps_are_refused_by_name() {
    let fixture = Fixture::quorate(&[]);
    fixture.put("/a/", &keys("x=1"));
    let v2 = r#"{"action":"get","node":{"key":"/a","dir":true,"nodes":[]}}"#;
    let v2_error = r#"{"errorCode":100,"message":"Key not found","cause":"/a","index":4}"#;
    #[rustfmt::skip]
    let cases = [
        ("yaml", &fixture.ctl("get --prefix /a/ -w fields")[..], "-w fields"),
        ("json", &fixture.ctl("get --prefix /a/ -w fields"), "-w fields"),
        ("yaml", &fixture.ctl("get --prefix /a/"), "plain output"),
        ("json", &fixture.ctl("get --prefix /a/ --keys-only"), "plain output"),
        ("json", &fixture.ctl("get --prefix /none/ -w json"), "has no keys"),
        ("json", v2, "v2 API"),
        ("json", v2_error, "error response"),
        ("json", r#"["a/x", "a/y"]"#, "names without values"),
        ("json", r#"[{"key": "a/x", "value": "text"}]"#, "only from `consul kv export`"),
        ("json", r#"[{"key": "a/x", "flags": 0, "value": "MQ=="}, {"#, "invalid JSON"),
        ("json", "[]", "has no keys"),
        ("json", "<!DOCTYPE html>\n<title>Sign in</title>", "download may have failed"),
        ("json", "{\n\"x\": “2”}", "Line 2 has a typographic quote"),
        ("yaml", "x: 1\ny:\u{a0}2\nz: 3\n", "Line 2 has a no-break space (U+00A0)"),
        ("yaml", "x:\u{a0}1\ny: 2\n", "Line 1 has a no-break space"),
        ("yaml", "x: &word text\n", "begins with & in quotes"),
        ("yaml", "x:\u{a0}1\n", "Line 1 has a no-break space"),
        ("yaml", "x: 1\n\u{a0}\u{a0}y: 2\n", "Line 2 has a no-break space"),
        ("yaml", "w: 0\n<<<<<<< HEAD\nx: 1\n=======\nx: 2\n>>>>>>> main\n", "merge conflict"),
    ];
    for (extension, content, cause) in cases {
        fixture.write(&format!("in.{extension}"), content);
        fixture.expect(&format!("import /a/ in.{extension} -y"), 1, cause);
    }
    assert_eq!(fixture.revision(), 2);
}

#[test]
fn a_value_is_not_cut_at_a_comment_or_turned_binary_unnoticed() {
    let fixture = Fixture::quorate(&[]);
    fixture.write("in.yaml", "pw: 'pass #word'\n");
    fixture.expect("import /a/ in.yaml -y", 0, "");
    fixture.write("in.yaml", "pw: pass #word\n");
    fixture.expect("import /a/ in.yaml -y", 1, "would cut /a/pw at a #");
    fixture.write("in/pw", "\0\0\0");
    fixture.expect("import /a/ in --dry-run", 0, "no longer UTF-8 text: /a/pw");
}

#[test]
fn forced_broken_values_and_the_newline_of_echo_get_a_warning() {
    let fixture = Fixture::quorate(&[]);
    fixture.put("/a/", &keys("flags.json={} pool=size:\t1"));
    fixture.write("in/flags.json", r#"{"secret":1,,"#);
    fixture.write("in/pool", "size: [secret");
    fixture.write("in/text", "two\nlines\n");
    fixture.write("in/workers", "8\n");

    let output = process::run(&mut fixture.command("import /a/ in --dry-run --force"));
    assert_eq!(
        output.err,
        "warning: a final newline is added to the value: /a/workers\n\
         warning: /a/flags.json would be invalid JSON: key must be a string at line 1 column 13\n\
         warning: /a/pool would be invalid YAML: did not find expected ',' or ']' at line 2 \
         column 1\n"
    );
    assert_eq!(output.code, 0);
}

#[test]
fn a_drain_is_neither_exported_nor_pruned() {
    for fixture in Fixture::both() {
        fixture.put("services/", &keys("web/a=10.0.0.1:80 web/b=10.0.0.2:80"));
        let mut drain = Command::new(&fixture.quorate.path);
        drain.env_clear().env("QUORATE_ETCDCTL_CONF", "");
        drain.args([
            "service",
            "drain",
            "web",
            "a",
            "--force",
            "--command-timeout=60s",
        ]);
        process::ok(drain.args(["--endpoints", &fixture.server.address()]));
        let drained = fixture.get("services/");
        assert_eq!(drained.len(), 3);

        fixture.expect(
            "export services/ static.yaml",
            0,
            "drained service instances",
        );
        let file = fs::read_to_string(fixture.path("static.yaml")).unwrap();
        assert!(!file.contains("drained"), "{file}");
        fixture.expect("diff services/ static.yaml", 0, "");
        let import = "import services/ static.yaml --prune -y";
        fixture.expect(import, 0, "skip (marks a drain): services/web/a@drained");
        assert_eq!(fixture.get("services/"), drained);
    }
}
