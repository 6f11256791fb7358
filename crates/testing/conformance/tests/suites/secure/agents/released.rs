//! The enrolled hosts, tokens and revocations that a release wrote.
//!
//! `scripts/make-agents-fixture.sh` writes the fixtures. Their certificates and tokens last 30
//! days, so the tests that use them run with the clock set back to the fixture's first day.

use std::env;

use conformance::releases;

use super::access::enroll;
use super::lockout::with_clock;
use super::*;

const FIRST_RELEASE: &str = "0.5.0";
/// The first build whose fixture has host records, local registrations and a rendered file.
const WITH_RECORDS: &str = "b70f6ada";
/// The first release whose fixture has a withdrawn instance.
const WITH_WITHDRAWAL: &str = "0.6.0";
/// Names the fixture for a test process whose clock is set back.
const FIXTURE_VARIABLE: &str = "QUORATE_TEST_FIXTURE";
const DAY: u64 = 86_400;

/// From the oldest to the newest.
fn fixtures() -> Vec<&'static str> {
    let mut names = releases::since(FIRST_RELEASE);
    names.insert(1, WITH_RECORDS);
    names
}

/// A stopped member whose folder has the fixture, adapted to its path and ports.
fn unpack(release: &str) -> Member {
    let one = Member::at(1);
    programs::unpack_fixture(&format!("{release}-agents"), &one.path(""));
    let home = one.path("").canonicalize().expect("a directory");
    for name in [
        "m/etcd.conf",
        "m/etcdctl.conf",
        "app11/agent.conf",
        "app11/endpoints",
    ] {
        let text = read(one.path(name))
            .replace("/srv/fixture", home.to_str().expect("UTF-8"))
            .replace("127.0.0.1:12379", &one.socket().to_string())
            .replace("127.0.0.1:12380", &one.peer_socket().to_string());
        one.write(name, text);
    }
    one
}

/// The seconds since the fixture's last write.
fn age(one: &Member) -> u64 {
    let journal = fs::metadata(one.path("app11/services.journal")).expect("the journal");
    let age = journal.modified().expect("a time").elapsed();
    age.expect("the fixture is from the past").as_secs()
}

/// Calls `check` with the running member of each fixture, on the fixture's first day.
///
/// The test's own TLS client needs that clock too, so the test `name` runs again as a child process.
fn on_first_day(name: &str, fixtures: &[&str], check: impl Fn(&Member)) {
    if let Ok(release) = env::var(FIXTURE_VARIABLE) {
        let mut one = unpack(&release);
        assert!(age(&one) < 2 * DAY, "the clock is set back");
        let library = env::var("LD_PRELOAD").expect("the clock's library");
        one.environment.push(("LD_PRELOAD", library));
        one.start("init");
        return check(&one);
    }

    let (_, module) = module_path!().split_once("::").expect("a module");
    for release in fixtures {
        let one = unpack(release);
        let shifted = with_clock(&one, "", -(age(&one) / DAY).cast_signed());
        let library = shifted.get_envs().find(|(name, _)| *name == "LD_PRELOAD");
        let library = library.and_then(|(_, path)| path).expect("a library");

        let mut test = Command::new(env::current_exe().expect("this test"));
        test.args([&format!("{module}::{name}"), "--exact"]);
        test.env(FIXTURE_VARIABLE, release);
        let said = run(test.env("LD_PRELOAD", library));
        let has_passed = said.code == 0 && said.out.contains(" 1 passed");
        assert!(has_passed, "{release}:\n{}{}", said.out, said.err);
    }
}

fn host(one: &Member, name: &str) -> Identity {
    Identity::load(&one.path(name), ["ca.crt", "agent.pem", "agent.pem"])
}

/// Starts a host's agent at the fixture's path, because the saved service files name their
/// directory. The name claims the host for this machine.
fn start_agent(one: &Member, name: &str) -> Process {
    let script = format!(
        "mount -t tmpfs fixture /srv && mkdir /srv/fixture && mount --bind . /srv/fixture && \
         exec \"$0\" join --dir /srv/fixture/{name} --name {name}"
    );
    let mut agent = one.tool("unshare", "--mount sh -c");
    Process::spawn(agent.arg(script).arg(&one.program.path))
}

#[test]
fn an_instance_that_a_release_has_withdrawn_during_an_outage_is_not_served() {
    let server = SocketAddr::from(([127, 0, 0, 15], 8600));
    for release in releases::since(WITH_WITHDRAWAL) {
        for is_saved in [true, false] {
            let one = unpack(release);
            // With this threshold, the new process does not withdraw the instance by itself.
            let path = "app15/services.d/withdrawn.yaml";
            let file = read(one.path(path)).replace('}', ", check-failures: 1000}");
            one.write(path, file);
            if !is_saved {
                fs::remove_file(one.path("app15/withdrawn.json")).expect("the file");
            }
            let _agent = start_agent(&one, "app15");

            until_resolved(server.ip(), "late", "10.0.0.3");
            let served = Vec::from_iter((!is_saved).then(|| "127.0.0.1".to_owned()));
            let found = resolve(server, "withdrawn");
            assert_eq!(found, Ok(Resolved::Addresses(served)), "{release}");
        }
    }
}

#[test]
fn an_agent_serves_the_journal_of_a_release_without_its_cluster() {
    let address = IpAddr::from([127, 0, 0, 11]);
    for release in fixtures() {
        let one = unpack(release);
        let _agent = Process::spawn(&mut one.quorate("join --dir app11"));

        until_resolved(address, "web", "10.0.0.1");
        until_resolved(address, "late", "10.0.0.3");
        // The first format does not say what its user could read, so it is no evidence of an
        // absence.
        let expected = match release {
            FIRST_RELEASE => Resolved::ServFail,
            _ => Resolved::Addresses(Vec::new()),
        };
        let deleted = resolve((address, 8600).into(), "gone");
        assert_eq!(deleted, Ok(expected), "{release}");
    }
}

#[test]
fn the_hosts_tokens_and_revocations_of_a_release_keep_their_effect() {
    let name = "the_hosts_tokens_and_revocations_of_a_release_keep_their_effect";
    on_first_day(name, &fixtures(), |one| {
        let token = |group| read(one.path(&format!("{group}.token"))).trim().to_owned();
        assert!(host(one, "app12").is_locked_out(one));
        assert!(host(one, "app13").is_locked_out(one));

        let put = host(one, "app11").put(one, "services/web/2");
        put.expect("the host keeps its access");
        enroll(one, &token("apps"), "new").expect("the token is valid");
        for (group, name) in [("apps", "app12"), ("closed", "other")] {
            let refusal = enroll(one, &token(group), name).err();
            assert_has(&refusal.expect("a refusal"), "was revoked");
        }

        let returned = enroll(one, &agent_token(one, "apps"), "app12").expect("a later token");
        returned
            .put(one, "services/web/3")
            .expect("the stored role applies");
    });
}

#[test]
fn the_records_and_registrations_of_a_release_keep_their_effect() {
    let name = "the_records_and_registrations_of_a_release_keep_their_effect";
    on_first_day(name, &fixtures()[1..], |one| {
        let crashed = until_listed(one, "app11", "address", "127.0.0.11");
        let instances = json!(["kept/10.0.0.5:80", "local/10.0.0.6:80"]);
        assert_eq!(crashed["instances"], instances);
        assert_eq!(crashed["problem_count"], 1);
        assert!(crashed["certificate_expires"].as_u64() > Some(now()));
        until_listed(one, "app12", "state", "revoked");
        let drained = until_listed(one, "app14", "state", "stopped");
        assert_eq!(drained["drain"]["reason"], "maintenance");

        // Only the record has the instance of `gone`. Without it, the whole file would stay.
        one.ctl("put services/web/1 10.0.0.9:80");
        let mut render = one.quorate("template rendered/source rendered/file --once");
        let said = run(render.env("QUORATE_ETCDCTL_CONF", one.path("m/etcdctl.conf")));
        let file = read(one.path("rendered/file"));
        assert_eq!(file, "10.0.0.9:80 10.0.0.2:80\n", "{said:?}");

        // The stored ID of its lease shows the owner of a key.
        let refusal = host(one, "app14").put(one, "services/owned/1");
        assert_has(&format!("{refusal:?}"), "permission denied");
        let put = host(one, "app11").put(one, "services/owned/1");
        put.expect("its own key");

        one.ctl("del --prefix services/");
        let _agent = start_agent(one, "app11");
        wait::until(LIMIT, "both registrations", || {
            let keys = one.ctl("get --prefix --keys-only services/");
            keys.contains("services/kept/") && keys.contains("services/local/")
        });
    });
}
