//! The enrolled hosts, tokens and revocations that a release wrote.
//!
//! `scripts/make-agents-fixture.sh` writes the fixtures. Their certificates and tokens last 30
//! days, so the expected access follows the clock.

use conformance::releases;

use super::access::enroll;
use super::*;

const FIRST_RELEASE: &str = "0.5.0";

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

#[test]
fn an_agent_serves_the_journal_of_a_release_without_its_cluster() {
    let address = IpAddr::from([127, 0, 0, 11]);
    for release in releases::since(FIRST_RELEASE) {
        let one = unpack(release);
        let _agent = Process::spawn(&mut one.quorate("join --dir app11"));

        until_resolved(address, "web", "10.0.0.1");
        until_resolved(address, "late", "10.0.0.3");
        // Its cache does not say what its user could read, so it is no evidence of an absence.
        let deleted = resolve((address, 8600).into(), "gone");
        assert_eq!(deleted, Ok(Resolved::ServFail), "{release}");
    }
}

#[test]
fn the_hosts_tokens_and_revocations_of_a_release_keep_their_effect() {
    for release in releases::since(FIRST_RELEASE) {
        let mut one = unpack(release);
        one.start("init");
        let host = |name| Identity::load(&one.path(name), ["ca.crt", "agent.pem", "agent.pem"]);
        let token = |group| read(one.path(&format!("{group}.token"))).trim().to_owned();
        assert!(host("app12").is_locked_out(&one), "{release}");
        assert!(host("app13").is_locked_out(&one), "{release}");

        // The certificates were issued after the token, so they outlive it.
        let tokens = one.list("token");
        let row = tokens.iter().find(|row| row["agent"] == "apps");
        if row.is_some_and(|row| row["expires"].as_u64() > Some(now() + LIMIT.as_secs())) {
            let put = host("app11").put(&one, "services/web/2");
            put.expect("the host keeps its access");
            enroll(&one, &token("apps"), "new").expect("the token is valid");
            for (group, name) in [("apps", "app12"), ("closed", "other")] {
                let refusal = enroll(&one, &token(group), name).err();
                assert_has(&refusal.expect("a refusal"), "was revoked");
            }
        }

        let returned = enroll(&one, &agent_token(&one, "apps"), "app12").expect("a later token");
        returned
            .put(&one, "services/web/3")
            .expect("the stored role applies");
    }
}
