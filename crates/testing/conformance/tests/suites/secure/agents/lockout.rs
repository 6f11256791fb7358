//! An agent stops answering when its access has ended, and only then.

use conformance::server::http_get;

use super::*;

/// Shifts the wall clock of one process by `SHIFT` seconds.
const CLOCK_SOURCE: &str = "#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME) time->tv_sec += SHIFT;
    return result;
}
";

impl Host {
    fn lookup(&self) -> Result<Resolved, String> {
        resolve((self.home.socket().ip(), 8600).into(), "db")
    }

    #[track_caller]
    pub(super) fn until_health(&self, part: &str) -> String {
        wait::for_answer(LIMIT, part, || {
            let reply = http_get((self.home.socket().ip(), 8500).into(), "/health").ok()?;
            reply.body.contains(part).then_some(reply.body)
        })
    }

    #[track_caller]
    fn until_locked_out(&self, cause: &str) {
        self.until_health(cause);
        wait::until(LIMIT, "SERVFAIL", || {
            self.lookup() == Ok(Resolved::ServFail)
        });
    }

    /// Waits for a failed renewal and for stale lookups, which must still be answered.
    #[track_caller]
    fn assert_serves_despite(&self, cause: &str) {
        let health = wait::for_answer(LIMIT, cause, || {
            let health = self.until_health(r#""health":"false""#);
            let parsed: Value = serde_json::from_str(&health).expect("JSON");
            let mut problems = parsed["problems"].as_array()?.iter();
            let renewal = problems.find(|problem| problem["kind"] == "certificate")?;
            renewal["cause"].as_str()?.contains(cause).then_some(health)
        });
        assert!(!health.contains("has no access"), "{health}");
        let cached = Resolved::Addresses(vec!["10.0.0.5".to_owned()]);
        assert_eq!(self.lookup(), Ok(cached));
    }

    fn restart_with_clock(&mut self, shift_days: i64) {
        self.stop();
        self.process = Process::spawn(&mut with_clock(&self.home, "join --dir a", shift_days));
    }
}

/// A command of `quorate` whose wall clock is wrong.
pub(super) fn with_clock(home: &Member, line: &str, shift_days: i64) -> Command {
    home.write("clock.c", CLOCK_SOURCE);
    ok(Command::new("cc")
        .args([
            "-std=gnu23",
            "-shared",
            "-fPIC",
            "-o",
            "clock.so",
            "clock.c",
        ])
        .arg(format!("-DSHIFT={}", shift_days * 86_400))
        .current_dir(home.path("")));
    let mut command = home.quorate(line);
    command.env("LD_PRELOAD", home.path("clock.so"));
    command
}

/// A host of this group whose cache has the service `db`.
fn with_cache(node: &Member, number: u8, group: &str) -> Host {
    node.ctl("put services/db/1 10.0.0.5:1");
    let host = Host::join(number, &agent_token(node, group));
    wait::until(LIMIT, "the cache", || {
        let has_address = |file: &Vec<u8>| file.windows(8).any(|part| part == b"10.0.0.5");
        files(&host.home.path("a")).values().any(has_address)
    });
    host
}

#[test]
fn a_revocation_or_a_deleted_group_ends_the_lookups_until_access_returns() {
    let [one] = cluster("");
    let mut revoked = with_cache(&one, 11, "apps");
    let mut deleted = with_cache(&one, 12, "old");
    one.ok("cert revoke --host app11 --dir m");
    ok(&mut deleted.command("etcdctl put services/web/lasting 10.0.0.9:1"));
    one.ctl("user delete agent/old");
    assert_eq!(one.ctl("get services/web/ --prefix"), "");
    until_listed(&one, "app12", "state", "revoked");
    one.fails(
        "token create --dir m --agent old",
        "a new group needs --service",
    );
    deleted.restart("");

    deleted.until_locked_out("was revoked");
    let token = agent_token(&one, "old");
    let denied = deleted.identity().put(&one, "services/web/1");
    denied.expect_err("the new group has none of the former hosts");
    deleted.restart(&token);
    revoked.until_locked_out("was revoked");
    let said = revoked.until_status("is unavailable");
    assert_eq!(said.matches("was revoked").count(), 1, "{said}");
    assert!(!said.contains("renews itself"), "{said}");

    revoked.restart(&agent_token(&one, "apps"));
    for host in [&revoked, &deleted] {
        host.until_resolved("db", "10.0.0.5");
        host.until_status("is healthy");
    }
}

#[test]
fn an_expiry_ends_the_lookups_only_once_a_trusted_member_confirms_it() {
    let [mut one] = cluster("--cert-lifetime 10s");
    let [mut host, mut distrusting] = [11, 12].map(|number| with_cache(&one, number, "apps"));
    one.kill();
    distrusting.stop();
    let other = rcgen::generate_simple_self_signed(["other".to_owned()]).expect("a certificate");
    distrusting.home.write("a/ca.crt", other.cert.pem());
    distrusting.restart("");
    outlast(10);
    host.assert_serves_despite("connection refused");

    one.restart();
    host.until_locked_out("certificate expired at");
    distrusting.assert_serves_despite("unknown authority");

    host.restart(&agent_token(&one, "apps"));
    host.until_resolved("db", "10.0.0.5");
}

#[test]
fn a_wrong_clock_is_reported_and_ends_no_lookups() {
    let [one] = cluster("");
    let hosts = [(11, 4_000), (12, -2), (13, 31)].map(|(number, shift_days)| {
        let mut host = with_cache(&one, number, "apps");
        host.restart_with_clock(shift_days);
        host
    });
    hosts[0].assert_serves_despite("ahead of the member's");
    hosts[1].assert_serves_despite("behind the member's");
    // Only the host's own certificate has expired by its clock, so everything works.
    hosts[2].until_health("a clock is wrong");
    one.ctl("put services/web/1 10.0.0.1:1");
    hosts[2].until_resolved("web", "10.0.0.1");
}
