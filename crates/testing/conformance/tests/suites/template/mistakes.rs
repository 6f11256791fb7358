//! A mistake in a template, a definition or a destination is named, and does no harm.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, lchown, symlink};

use conformance::server::http_with;
use rustix::fs::{XattrFlags, getxattr, setxattr};

use super::*;

#[test]
fn a_lookup_that_misses_names_the_near_match() {
    let server = quorate();
    for key in ["shop/name", "/ups/a", "/ups-old/b"] {
        put(&server, key, "1");
    }
    http_with(server.socket(), "PUT", "/v2/keys/old/size?value=1", "", "").expect("a put");
    for (expression, code, hint) in [
        ("key('/old/size', '1m')", 0, "only in the v2 API"),
        ("keys('/old/')", 1, "only in the v2 API"),
        ("key('/shop/name', 'x')", 0, "did you mean the key "),
        ("key('/shop/name')", 1, "did you mean the key \"shop/name\""),
        ("keys('/ups/*')", 1, "did you mean the prefix \"/ups/\""),
        ("keys('/ups')", 0, "/ups-old/b"),
    ] {
        let output = Host::new(&server, &format!("{{{{ {expression} }}}}")).once(&[]);
        assert!(
            output.code == code && output.err.contains(hint),
            "{expression}: {output:?}"
        );
    }
    let output = Host::new(&server, "{{ key('/other', 'x') }}").once(&[]);
    assert!(
        output.code == 0 && !output.err.contains("warn"),
        "{output:?}"
    );
}

#[test]
fn a_check_of_the_live_file_admits_no_bad_version_and_blocks_no_repair() {
    let server = quorate();
    for check in ["! grep bad dest", "sh hidden"] {
        let host = Host::new(&server, "{{ key('/v') }}");
        host.write("hidden", "! grep bad dest");
        host.write("dest", "bad");
        let flags = ["--check", check, "--reload", "cat dest >>loaded"];
        put(&server, "/v", "good");
        let output = host.once(&flags);
        assert!(
            output.code == 0 && output.err.contains("reads the live file"),
            "{output:?}"
        );

        put(&server, "/v", "bad");
        assert_fails(&host.once(&flags), "the check command failed");
        assert_fails(&host.once(&["--check", check, "--dry-run"]), "STAGED_FILE");
        assert_eq!([host.read("dest"), host.read("loaded")], ["good"; 2]);
    }
}

#[test]
fn check_config_validates_definitions_and_templates() {
    let host = Host::new(&quorate(), "{{ key('/v') }}");
    host.write("typo.j2", "{% if false %}\n{{ 1 | uper }}{% endif %}");
    host.write("a.yaml", "{source: source, dest: a}");
    let check = |line: &str| process::run(&mut host.quorate(&format!("check-config {line}")));
    for line in [".", "a.yaml", "--as templates source"] {
        let output = check(line);
        assert!(
            output.code == 0 && output.out.contains("valid templates: 1"),
            "{output:?}"
        );
    }

    host.write("b.yaml", "{source: typo.j2, dest: b}");
    host.write(
        "c.yaml",
        "{source: source, dest: c, check: nginx -t -c ./c}",
    );
    host.write("d.yaml", "{source: source, dest: d, relaod: x}");
    let output = check(".");
    for part in [
        "line 2 of ./typo.j2: unknown filter uper",
        "reads the live file",
        "relaod",
    ] {
        assert!(output.code == 1 && output.out.contains(part), "{output:?}");
    }
    assert_eq!(check("typo.j2").code, 1);
}

#[test]
fn root_follows_no_link_of_a_user_and_gives_nobody_access() {
    const ACL: &str = "system.posix_acl_access";
    let server = quorate();
    let host = Host::new(&server, "secret");
    let render =
        |dest: &str| process::run(&mut host.quorate(&format!("template source {dest} --once")));
    fs::create_dir(host.path("etc")).expect("a directory");
    host.write("etc/shadow", "private");
    for (link, target, dest) in [("file", "etc/shadow", "file"), ("dir", "etc", "dir/shadow")] {
        symlink(target, host.path(link)).expect("a link");
        lchown(host.path(link), Some(12), None).expect("the suites run as root");
        assert_fails(&render(dest), "belongs to another user");
    }
    assert_eq!(host.read("etc/shadow"), "private");
    lchown(host.path("dir"), Some(0), None).expect("an owner");
    assert_eq!(render("dir/../dir/shadow").code, 0);
    assert_eq!(host.read("etc/shadow"), "secret");

    fs::set_permissions(host.path("etc"), fs::Permissions::from_mode(0o1777)).expect("a mode");
    host.write("etc/planted", "");
    chown(host.path("etc/planted"), Some(12), None).expect("an owner");
    assert_fails(&render("etc/planted"), "any user could have created it");

    // The owner may write, the user 12 may read, and the group has no access.
    let entries: [(u16, u16, u32); 5] =
        [(1, 6, !0), (2, 4, 12), (4, 0, !0), (16, 4, !0), (32, 0, !0)];
    let mut acl = Vec::from(2_u32.to_le_bytes());
    for (tag, permissions, id) in entries {
        acl.extend([tag.to_le_bytes(), permissions.to_le_bytes()].concat());
        acl.extend(id.to_le_bytes());
    }
    let set = |name, kind| setxattr(host.path(name), kind, &acl, XattrFlags::empty());
    let acl_of = |name| {
        let mut buffer = [0; 256];
        let length = getxattr(host.path(name), ACL, &mut buffer[..]).ok()?;
        Some(buffer[..length].to_vec())
    };
    host.write("with", "");
    host.write("without", "");
    need!(
        SUITE,
        set("with", ACL).map_err(|why| format!("no ACLs: {why}"))
    );
    set(".", "system.posix_acl_default").expect("an ACL");
    assert_eq!([render("with").code, render("without").code], [0, 0]);
    assert_eq!(
        (acl_of("with"), acl_of("without")),
        (Some(acl.clone()), None)
    );
    assert_eq!(
        host.path("with").metadata().expect("a file").mode() & 0o777,
        0o640
    );
}
