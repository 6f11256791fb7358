//! Edits of a services directory, with explicit time.

use super::*;
use crate::agent::saved::Saved;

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

    /// After that many milliseconds: each service, and the last byte of each address that it checks,
    /// or that it fails without a check.
    fn checks(&mut self, ms: u64) -> String {
        self.wait(ms);
        let all = self.files.wanted().values().map(|(pairs, registration)| {
            let is_failing = (pairs.iter())
                .any(|(name, value)| name == standalone::MARK && value.starts_with("its check"));
            let targets = registration
                .check_targets()
                .map(|ip| ip.unwrap().to_string());
            let mut parts = Vec::from_iter(targets.map(|ip| ip.replace("127.0.0.", "")));
            parts.sort();
            parts.extend(registration.reports.as_ref().map(|_| "ttl".to_owned()));
            parts.extend(is_failing.then(|| "fails".to_owned()));
            format!("{}:{}", registration.name, parts.join(","))
        });
        Vec::from_iter(all).join(" ")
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
fn an_empty_check_is_refused_at_the_first_start_too() {
    let mut host = Host::with("name: web\naddress: b:80\ncheck:\n");
    assert_eq!(host.wait(0), "");
    assert!(host.faults().contains("check has no value"));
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
            r#"no service has the ID "db""#,
        ),
    ] {
        let mut host = Host::with(text);
        assert_eq!(host.wait(0), "");
        assert!(host.faults().contains(cause), "{}", host.faults());
    }
}

const CHECK: &str = r#"{"check": {"id": "port", "service_id": "web", "tcp": "127.0.0.1:1"}}"#;

fn two_services() -> Host {
    Host::with(&format!("{WEB}{DB}"))
}

#[test]
fn a_standalone_check_follows_its_own_file_and_that_of_its_service() {
    let mut host = two_services();
    assert_eq!(host.write("c.json", CHECK).checks(200), "db: web:1");
    let edited = CHECK
        .replace("0.1", "0.2")
        .replace("service_id", "ServiceID");
    assert_eq!(host.write("c.json", &edited).checks(2_000), "db: web:2");
    host.remove("c.json").write("d.json", &edited);
    for _ in 0..30 {
        assert_eq!(host.checks(100), "db: web:2");
        assert_eq!(host.faults(), "");
    }

    let own =
        r#"{"service": {"name": "x", "id": "web", "port": 1, "check": {"tcp": "127.0.0.3:1"}}}"#;
    assert_eq!(host.write("a.yaml", own).checks(2_000), "x:2,3");
    assert_eq!(host.write("a.yaml", "name: [").checks(2_000), "x:2,3");
    assert_eq!(host.remove("a.yaml").checks(2_000), "");
    assert!(host.faults().starts_with("d.json: a check has no service"));
    assert_eq!(host.write("a.yaml", WEB).checks(200), "web:2");

    assert_eq!(
        host.write("d.json", r#"{"checks": []}"#).checks(1_500),
        "web:2"
    );
    assert_eq!(host.checks(500), "web:");
    assert_eq!(host.faults(), "");
}

#[test]
fn a_check_without_a_service_id_applies_to_every_service_of_the_host() {
    let mut host = two_services();
    let pairs = [("name", "job"), ("address", ":1"), ("check-ttl", "1h")];
    let job = Service(pairs.map(|(a, b)| (a.to_owned(), b.to_owned())).into());
    let location = host.location.clone();
    (host.files).set_local([("job".to_owned(), Some(job))], || location.clone());
    let reports = |host: &Host| {
        host.files.wanted()["services/job/a:1"]
            .1
            .reports
            .clone()
            .unwrap()
    };
    reports(&host).add(Some("it is starting"));

    host.write("b.json", CHECK);
    host.write("c.hcl", "Check {\n  tcp = \"127.0.0.9:1\"\n}\n");
    assert_eq!(host.checks(200), "db:9 job:9,ttl web:1,9");
    assert!(!reports(&host).is_empty());
    assert!(host.files.has_standalone_checks("services/job/a:1"));
    assert_eq!(host.remove("c.hcl").checks(2_000), "db: job:ttl web:1");
    assert!(!host.files.has_standalone_checks("services/job/a:1"));
}

#[test]
fn an_invalid_check_keeps_its_last_valid_version_or_else_fails_its_services() {
    for (old, new, without_version) in [
        ("\"tcp\"", "\"args\"", "db: web:fails"),
        ("127.0.0.1:1", "no port", "db: web:fails"),
        ("\"id\"", "\"di\"", "db: web:fails"),
        ("\"check\"", "\"chekc\"", "db: web:fails"),
        ("}}", "}", "db: web:fails"),
        ("}}", "}, \"check\": {}}", "db: web:fails"),
        ("service_id", "servce_id", "db:fails web:fails"),
    ] {
        let invalid = CHECK.replace(old, new);
        let mut running = two_services();
        running.write("c.json", CHECK).wait(200);
        for (mut host, expected) in [(running, "db: web:1"), (two_services(), without_version)] {
            assert_eq!(
                host.write("c.json", &invalid).checks(2_000),
                expected,
                "{new}"
            );
            assert_eq!(host.restart().checks(0), expected, "{new}");
            assert!(host.faults().starts_with("c.json"), "{new}");

            let listing = std::mem::replace(&mut host.listing, Err(Skip::new("denied", "")));
            assert_eq!(host.restart().checks(0), expected, "{new}");
            host.listing = listing;
            assert_eq!(host.write("c.json", CHECK).checks(0), "db: web:1");
            assert_eq!(host.faults(), "");
        }
    }
}

/// Release 0.6.0 has written the fixture at its first start, for these two files.
#[test]
fn a_saved_skipped_check_withdraws_no_service_and_runs_once_it_is_corrected() {
    let fixture = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/fixtures/version-1-skipped.saved"
    );
    let saved = Saved::load(fixture.as_ref()).unwrap().unwrap();
    let mut host = Host::new();
    host.files.restore(saved.files);
    host.write("/srv/in/a.yaml", "name: web\naddress: b:80\ncheck:\n");
    host.write("/srv/in/c.json", &CHECK.replace("tcp", "args"));
    assert_eq!(host.checks(0), "web:");
    assert_eq!(host.restart().checks(0), "web:");
    for part in ["previous version stays", "served without it"] {
        assert!(host.faults().contains(part), "{}", host.faults());
    }

    assert_eq!(host.write("/srv/in/c.json", CHECK).checks(2_000), "web:1");
}

#[test]
fn a_mistyped_check_block_in_hcl_is_not_taken_for_a_setting_of_consul() {
    let mut host = two_services();
    host.write(
        "c.hcl",
        "chekc {\n  service_id = \"web\"\n  ttl = \"9s\"\n}\n",
    );
    assert_eq!(host.checks(200), "db: web:fails");
    assert!(host.faults().contains("chekc"));
}

#[test]
fn a_standalone_ttl_check_takes_reports_unless_its_service_has_another() {
    let mut host = Host::with(WEB);
    let beat = r#"{"check": {"name": "beat", "service_id": "web", "ttl": "9s"}}"#;
    assert_eq!(host.write("b.json", beat).checks(200), "web:ttl");
    let (pairs, _) = &host.files.wanted()["services/web/a:80"];
    assert!(pairs.contains(&("check-id".to_owned(), "beat".to_owned())));

    host.write("c.json", &beat.replace("beat", "pulse"));
    assert_eq!(host.checks(200), "web:fails");
    assert!(host.faults().contains("only one ttl check"));
}

#[test]
fn a_check_without_its_service_fails_the_validation_of_a_directory_only() {
    use crate::agent::Validation;

    let mut alone = Validation::default();
    alone.add_file("source", CHECK.into());
    let verdict = alone.finish();
    assert_eq!((verdict.errors.len(), verdict.warnings.len()), (0, 1));

    let folder = tempfile::tempdir().unwrap();
    for (name, text, errors) in [("c.json", CHECK, 1), ("web.yaml", WEB, 0)] {
        std::fs::write(folder.path().join(name), text).unwrap();
        let mut all = Validation::default();
        all.add_folder(folder.path());
        let verdict = all.finish();
        assert_eq!((verdict.errors.len(), verdict.warnings.len()), (errors, 0));
    }
}
