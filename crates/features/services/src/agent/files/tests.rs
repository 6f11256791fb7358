//! Edits of a services directory, with explicit time.

use super::*;

const WEB: &str = "- {name: web, port: 80}\n";
const DB: &str = "- {name: db, port: 81}\n";

struct Host {
    files: Files,
    now: Instant,
    listing: Result<Listing, Skip>,
    location: Location,
}

impl Host {
    fn new() -> Host {
        Host {
            files: Files::new("dir", Prefixes::parse("services").unwrap()),
            now: Instant::now(),
            listing: Ok(Listing::new()),
            location: Location {
                address: Some("a".to_owned()),
                ..Location::default()
            },
        }
    }

    fn with(text: &str) -> Host {
        let mut host = Host::new();
        host.write("a.yaml", text).wait(0);
        host
    }

    fn write(&mut self, path: &str, text: &str) -> &mut Host {
        let listing = self.listing.as_mut().unwrap();
        listing.insert(path.to_owned(), Ok(text.into()));
        self
    }

    fn remove(&mut self, path: &str) -> &mut Host {
        self.listing.as_mut().unwrap().remove(path);
        self
    }

    fn restart(&mut self) -> &mut Host {
        let versions = self.files.versions();
        self.files = Host::new().files;
        self.files.restore(versions);
        self
    }

    /// Returns the keys after that many milliseconds.
    fn wait(&mut self, ms: u64) -> String {
        for step in 0..=ms / 100 {
            self.now += Duration::from_millis(100 * step.min(1));
            let locate = || self.location.clone();
            self.files.update(self.now, self.listing.clone(), locate);
        }
        let keys = self.files.wanted().keys();
        Vec::from_iter(keys.map(|key| key.trim_start_matches("services/"))).join(" ")
    }

    fn faults(&self) -> String {
        let faults = self.files.faults().iter();
        String::from_iter(faults.map(|it| format!("{}: {}: {}\n", it.path, it.message, it.cause)))
    }
}

#[test]
fn half_of_a_write_withdraws_nothing() {
    let both = format!("{WEB}{DB}");
    let mut host = Host::with(&both);
    let longer = format!("# {both:?}\n{WEB}");
    for half in ["", WEB, &both[..30], &longer] {
        assert_eq!(host.write("a.yaml", half).wait(1_500), "db/a:81 web/a:80");
        assert_eq!(host.write("a.yaml", &both).wait(300), "db/a:81 web/a:80");
    }
    assert_eq!(host.remove("a.yaml").wait(1_500), "db/a:81 web/a:80");
    assert_eq!(host.write("a.yaml", WEB).wait(2_000), "web/a:80");
    assert_eq!(host.remove("a.yaml").wait(2_000), "");
    assert_eq!(host.write("a.yaml", DB).wait(200), "db/a:81");
    assert_eq!(host.faults(), "");
}

#[test]
fn a_duplicate_is_a_fault_and_a_rename_is_none() {
    let mut host = Host::with(WEB);
    host.remove("a.yaml").write("b.yaml", WEB);
    for _ in 0..30 {
        assert_eq!(host.wait(100), "web/a:80");
        assert_eq!(host.faults(), "");
    }
    host.write("c.yaml", WEB).wait(200);
    assert!(host.faults().starts_with("c.yaml") && host.faults().contains("b.yaml already"));
    assert_eq!(host.remove("b.yaml").wait(2_000), "web/a:80");
    assert_eq!(host.faults(), "");
}

#[test]
fn a_restart_keeps_the_services_of_a_broken_file_and_not_those_of_a_removed_one() {
    let mut host = Host::with(WEB);
    host.write("b.yaml", DB).wait(200);
    host.write("a.yaml", "name: [").remove("b.yaml").restart();
    host.location.address = Some("b".to_owned());
    assert_eq!(host.wait(0), "web/b:80");
    assert!(host.faults().contains("previous version stays"));

    host.listing = Err(Skip::new("denied", ""));
    assert_eq!(host.restart().wait(9_000), "web/b:80");
    assert!(host.faults().starts_with("dir: cannot read"));
    host.listing = Ok(Listing::new());
    assert_eq!(host.wait(0), "");
    assert_eq!(host.faults(), "");
}

#[test]
fn an_empty_check_is_refused_unless_the_last_release_has_registered_it() {
    let text = "name: web\naddress: b:80\ncheck:\n";
    assert_eq!(Host::with(text).wait(0), "");

    let mut host = Host::new();
    host.files.restore_after_upgrade();
    assert_eq!(host.write("a.yaml", text).wait(0), "web/b:80");
    host.write("b.yaml", &text.replace("web", "db"));
    assert_eq!(host.wait(200), "web/b:80");
    assert_eq!(host.restart().wait(0), "web/b:80");
    assert_eq!(host.faults().matches("check has no value").count(), 2);
}

#[test]
fn instances_follow_the_address_and_outlast_a_missing_route() {
    let mut host = Host::new();
    host.location.address = None;
    assert_eq!(host.write("a.yaml", WEB).wait(0), "");
    assert!(host.faults().contains("no route"));
    for (address, key) in [
        (Some("a"), "web/a:80"),
        (None, "web/a:80"),
        (Some("fd00::7"), "web/[fd00::7]:80"),
    ] {
        host.location.address = address.map(str::to_owned);
        assert_eq!(host.wait(0), key);
        assert_eq!(host.faults(), "");
    }
}

#[test]
fn a_doubtful_address_is_registered_and_a_fault_only_while_it_is_in_use() {
    let mut host = Host::with("{name: web, address: 'localhost:80'}");
    host.location.better = "10.78.0.2".parse().ok();
    host.wait(0);
    assert_eq!(host.faults(), "");

    host.location.are_members_remote = true;
    assert_eq!(host.wait(0), "web/localhost:80");
    assert!(host.faults().contains("loopback"));
    let intended = "{name: web, address: 'localhost:80', allow-loopback: true}";
    host.write("a.yaml", intended).wait(200);
    assert_eq!(host.faults(), "");

    assert_eq!(host.write("a.yaml", WEB).wait(2_000), "web/a:80");
    assert!(host.faults().contains("from 10.78.0.2"));
}

#[test]
fn an_entry_is_read_again_when_its_ca_file_changes() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("ca.pem");
    let text = format!("{{name: a, port: 1, check: https, check-cacert: {path:?}}}");
    let mut host = Host::with(&text);
    let missing = host.faults();
    assert!(missing.contains("ca.pem"), "{missing}");

    std::fs::write(&path, "not a certificate").unwrap();
    host.wait(5_000);
    assert_ne!(host.faults(), missing);
}

#[test]
fn at_the_limit_a_new_service_displaces_no_other() {
    let many = (1..=SERVICES_MAX).map(|port| format!("- {{name: web, port: {port}}}\n"));
    let mut host = Host::with(&String::from_iter(many));
    assert!(!host.write("0.yaml", DB).wait(200).contains("db"));
    assert_eq!(host.files.wanted().len(), SERVICES_MAX);
    assert!(host.faults().starts_with("0.yaml"));
}

#[test]
fn an_invalid_file_keeps_its_last_valid_version_under_a_new_name() {
    for invalid in [
        "- {name: web, port: 80, x: y}\n",
        "- {name: web, port: 80\n# ...\n",
    ] {
        let mut host = Host::with(WEB);
        host.write("a.yaml", invalid).wait(3_000);
        host.remove("a.yaml").write("b.yaml", invalid);
        assert_eq!(host.wait(5_000), "web/a:80");
        assert_eq!(host.remove("b.yaml").wait(5_000), "");
    }
}

#[test]
fn a_reserved_id_and_a_check_without_its_service_are_explained() {
    for (text, cause) in [
        ("{name: web, port: 80, id: a@drained}", "marks a drain"),
        (
            r#"{"check": {"service_id": "db", "tcp": ":1"}}"#,
            r#""db" is served without it"#,
        ),
    ] {
        let mut host = Host::with(text);
        assert_eq!(host.wait(0), "");
        assert!(host.faults().contains(cause), "{}", host.faults());
    }
}
