//! The flags that select keys and the point in time.

use conformance::server::http;

use super::*;

#[test]
fn selectors_add_up_and_modes_limit_the_changes() {
    let repo = Repository::folder();
    let server = repo.launch().start();
    let ctl = repo.ctl(&server);
    put_all(&ctl, &["a/1", "a/2", "b,c", "k", "k2"], "old");
    for (flags, expected) in [
        ("--prefix a/ --prefix b,", "a/1 old a/2 old b,c old"),
        (
            "--prefix a/1 --prefix a --prefix a --exact-key a/2",
            "a/1 old a/2 old",
        ),
        ("--exact-key k --exact-key a/3", "a/2 new k old"),
        ("--prefix a/ --keep-new", "a/1 old a/2 old a/3 new"),
        (
            "--prefix a/ --prefix typo --only-deleted",
            "a/1 old a/2 new a/3 new",
        ),
    ] {
        ok(ctl.run(&["del", "", "--prefix"]));
        put_all(&ctl, &["a/2", "a/3"], "new");
        let said = ok(undo(&repo, &server, &format!("--revision 2 {flags}")));
        assert_eq!(keys(&ctl), expected, "{flags}");
        assert!(said.contains("Skipped: 0."), "{said}");
        assert_eq!(
            said.contains("No key matches prefix \"typo\""),
            flags.contains("typo")
        );
    }
    let before = keys(&ctl);
    for (flags, cause) in [
        ("--prefix a --prefix=", "must not be empty"),
        ("--key k", "--exact-key KEY"),
        ("--all-keys --exact-key k", "either --all-keys"),
        ("--prefix a --revision 3", "--revision is repeated"),
        ("--prefix a --kubernetes-prefix /r", "specify a namespace"),
        ("--kubernetes-namespace ns/shop", "invalid name"),
        ("--kubernetes-namespace shop", "did not exist"),
    ] {
        let answer = undo(&repo, &server, &format!("--revision 2 {flags}"));
        assert!(answer.code != 0 && answer.err.contains(cause), "{answer:?}");
    }
    assert_eq!(keys(&ctl), before);
}

#[test]
fn no_value_of_a_repeated_flag_is_dropped_silently() {
    let repo = Repository::folder();
    for (command, flag, outcome) in [
        ("verify", "--timeline", "give it once"),
        ("list", "--credentials-file", "only the last is used"),
    ] {
        let message = format!("{flag} is repeated with different values; {outcome}");
        repo.refuses(&[command, flag, "1", flag, "2"], &message);
        assert!(
            !repo
                .run(&[command, flag, "1", flag, "1"])
                .err
                .contains("repeated")
        );
    }
}

#[test]
fn a_prefix_of_v2_keys_points_to_restore() {
    let repo = Repository::folder();
    let server = repo.launch().flags(["--enable-v2"]).start();
    let v2 = |method| {
        http(server.socket(), method, "/v2/keys/c/a?value=1", "")
            .expect("a response")
            .status
    };
    until_stored(server.socket());
    assert_eq!(v2("PUT"), 201);
    let revision = put(&repo, &server, "a", "1");
    put(&repo, &server, "a", "2");
    assert_eq!(v2("DELETE"), 200);
    // Only the backups, which `--timeline` selects, show that the keys existed.
    for (more, code) in [("", 0), (" --timeline 1", 1)] {
        let answer = undo(
            &repo,
            &server,
            &format!("--prefix /c/ --revision {revision}{more}"),
        );
        let is_named = format!("{answer:?}").contains("v2 keys with `quorate backup restore`");
        assert!(answer.code == code && is_named, "{answer:?}");
    }
}

#[test]
fn the_output_of_date_is_accepted_in_the_local_zone() {
    need!(
        "tzdata",
        std::fs::metadata("/usr/share/zoneinfo/Europe/Berlin")
    );
    let mut repo = Repository::folder();
    until_stored(repo.launch().start().socket());
    for zone in [
        "Europe/Berlin",
        ":Asia/Shanghai",
        "America/Chicago",
        "Australia/Sydney",
        "IST-5:30",
    ] {
        repo.variables.push(("TZ", zone.to_owned()));
        let date = |format| {
            let mut date = Command::new("date");
            date.env_clear()
                .env("TZ", zone)
                .args(["-d@4102444800", format]);
            ok(date.output().expect("date starts").into())
        };
        let expected = date("+%F %T %:z is in the future");
        repo.refuses(
            &["restore", "--dry-run", "--at", &date("+%a %b %e %r %Z %Y")],
            expected.trim(),
        );
    }
}
