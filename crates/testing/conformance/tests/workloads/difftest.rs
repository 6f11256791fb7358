//! The differential tester: it sends the same random operations to real etcd and to ours, and
//! compares every field of every answer.
//!
//! The tester is in `difftest/`, with a README.
//! `difftest/quorate.rules` lists the permitted differences, each with its reason.
//! `difftest/against-3.5.py` leaves out the operations that cannot be compared. `QUORATE_SEED`
//! selects other operations, and `QUORATE_OPS` makes a run longer.
//!
//! A difference that three replays do not show again fails the suite too, unless it was etcd whose
//! response changed, or a short deadline of the tester passed. With `QUORATE_STRICT=1` these fail as
//! well.

use conformance::ctl::CommandOutput;
use conformance::need;
use conformance::programs::{self, Program, repository};
use conformance::suite::{note, number, seed};
use std::path::PathBuf;
use std::process::Command;

#[test]
fn random_operations_get_etcds_answers() {
    let suite = "difftest";
    let tools = need!(suite, Tools::find());
    let seed = seed();
    let operations = number("QUORATE_OPS", 5_000).to_string();
    note(&format!(
        "difftest: QUORATE_SEED={seed} QUORATE_OPS={operations}, against {}",
        tools.reference.name
    ));
    let mut command = tools.command();
    command.args([
        "--features",
        "kv,txn,lease,watch,maint,raw",
        "--ops",
        &operations,
        "--seed",
        &seed.to_string(),
    ]);
    run(suite, &mut command);
}

/// A short run whose seed is always the same; `scripts/long-tests.sh` takes new ones.
#[test]
fn operations_through_the_gateway_get_etcds_answers() {
    let suite = "difftest gateway";
    let tools = need!(suite, Tools::find());
    let seed = number("QUORATE_SEED", 5).to_string();
    let operations = number("QUORATE_OPS", 1_500).to_string();
    let mut command = tools.command();
    command.args(["--features", "kv,txn,lease,gateway", "--ops", &operations]);
    command.args(["--seed", &seed]);
    run(suite, &mut command);
}

/// Everything but the v2 API, by users with and without permissions. A short run whose seed is always
/// the same; `scripts/long-tests.sh` takes new ones. 3.5.1 permits what later releases refuse (decision
/// 0009), so against it there are no users.
#[test]
fn users_of_all_services_get_etcds_answers() {
    let suite = "difftest users";
    let tools = need!(suite, Tools::find());
    let seed = number("QUORATE_SEED", 5).to_string();
    let operations = number("QUORATE_OPS", 1_500).to_string();
    note(&format!(
        "{suite}: QUORATE_SEED={seed} QUORATE_OPS={operations}, against {}",
        tools.reference.name
    ));
    let features = match tools.reference.name.as_str() {
        "etcd-3.5.1" => "all,-v2,-auth",
        _ => "all,-v2",
    };
    let mut command = tools.command();
    command.args(["--features", features, "--ops", &operations]);
    command.args(["--seed", &seed]);
    run(suite, &mut command);
}

/// A short run, because most of its time are watches that wait. `QUORATE_OPS` makes it longer.
#[test]
fn random_requests_to_the_v2_api_get_etcds_answers() {
    let suite = "difftest v2";
    let mut tools = need!(suite, Tools::find());
    if std::env::var_os("QUORATE_REFERENCE").is_none() {
        tools.reference = need!(suite, programs::etcd("etcd-3.4"));
    }
    let (seed, operations) = (seed(), number("QUORATE_OPS", 1_000).to_string());
    note(&format!(
        "{suite}: QUORATE_SEED={seed} QUORATE_OPS={operations}, against {}",
        tools.reference.name
    ));
    let mut command = tools.command();
    command.args(["--features", "v2", "--ops", &operations]);
    command.args(["--seed", &seed.to_string()]);
    run(suite, &mut command);
}

/// Operations of the corpus after which Quorate differs on purpose, with the reason. Files that
/// contain one are not replayed.
const DIFFERENT: &[(&str, &str)] = &[(
    "auth_enable",
    "watches without a user end when authentication is enabled",
)];

#[test]
fn the_corpus_of_old_divergences_and_poison_passes() {
    let suite = "difftest corpus";
    let tools = need!(suite, Tools::find());
    let chosen = tempfile::tempdir().expect("a scratch folder");
    let mut count = 0;
    for entry in std::fs::read_dir(tools.tester.join("corpus")).expect("the corpus") {
        let path = entry.expect("an entry").path();
        let text = std::fs::read_to_string(&path).expect("UTF-8");
        let name = path.file_name().expect("a name");
        match DIFFERENT
            .iter()
            .find(|(operation, _)| text.contains(&format!("\"{operation}\"")))
        {
            Some((_, reason)) => note(&format!(
                "{suite}: {} is not replayed: {reason}",
                name.to_string_lossy()
            )),
            None => {
                std::fs::write(chosen.path().join(name), text).expect("a copy");
                count += 1;
            }
        }
    }
    assert!(
        count >= 8,
        "only {count} files of the corpus could be replayed"
    );
    let mut command = tools.command();
    command
        .arg("--ignore")
        .arg(tools.tester.join("corpus.rules"));
    command.arg("--replay").arg(chosen.path());
    run(suite, &mut command);
}

/// Seed 243255510 found both cases: leases whose order by id is not their order by time left, and
/// a lease id that the server chose.
#[test]
fn the_leases_of_one_episode_leave_equal_hashes_for_the_next() {
    let suite = "difftest episodes";
    let tools = need!(suite, Tools::find());
    replay(
        &tools,
        suite,
        &[LEASES_OUT_OF_ORDER, HASH, CHOSEN_LEASE_ID, HASH],
    );

    // Seed 922499005 asked for the hash of the compaction before the last one.
    let earlier_hash = r#"[{"op": "hashkv", "m": {"revision": {"rel": -2}}}]"#;
    replay(&tools, suite, &[CHOSEN_LEASE_ID, earlier_hash]);
}

/// etcd reports the missing key first, and Quorate the stale token. The tester logs in again, instead
/// of accepting status 401 for every invalid request.
#[test]
fn an_invalid_gateway_request_with_a_stale_token_is_repeated() {
    let suite = "difftest stale token";
    let tools = need!(suite, Tools::find());
    let episode = r#"[
        {"op": "user_add", "m": {"name": "root", "password": "rootpw"}},
        {"op": "role_add", "m": {"name": "root"}},
        {"op": "user_grant", "m": {"user": "root", "role": "root"}},
        {"op": "auth_enable", "m": {}},
        {"op": "user_passwd", "m": {"name": "root", "password": "rootpw"}, "as": ["root", "rootpw"]},
        {"op": "gw", "rpc": "range", "m": {"key": "k"}, "style": 0, "as": ["root", "rootpw"]},
        {"op": "gw", "rpc": "range", "m": {}, "style": 0, "as": ["root", "rootpw"]}
    ]"#;
    replay(&tools, suite, &[episode]);
}

/// etcd lists leases by remaining time, and Quorate by ID. A reset that revokes them in the order
/// of the list writes different histories, and the next episode gets different hashes. Seed 28234
/// found that in `difftest.py`, run without `against-3.5.py`.
#[test]
fn the_testers_own_reset_writes_the_same_history_on_both_servers() {
    let suite = "difftest reset";
    let tools = need!(suite, Tools::find());
    let episodes = write_episodes(&[LEASES_OUT_OF_ORDER, HASH, CHOSEN_LEASE_ID, HASH]);

    let mut command = tools.command_of("difftest.py", &[]);
    command.args(["--features", "kv", "--no-shrink", "--replay"]);
    run(suite, command.arg(episodes.path()));
}

/// Found by seed 700338070.
#[test]
fn a_crash_of_the_reference_leaves_equal_compactions_for_the_next_episode() {
    let suite = "difftest crash";
    let tools = need!(suite, Tools::find());
    let crash = include_str!("../../difftest/corpus/poison-delete-all-then-ignore-value.json");
    replay(&tools, suite, &[crash, HASH]);
}

#[test]
fn hashes_are_still_compared_after_a_crash_of_the_reference() {
    let tools = need!("difftest crash", Tools::find());
    let episodes = write_episodes(&[
        r#"[{"op": "put", "m": {"key": "a"}}]"#,
        r#"[{"op": "gw", "rpc": "put", "style": 0, "m": {"key": "a"}}]"#,
        HASH,
    ]);

    let mut command = tools.self_test("killed-reference.py", &["--features", "kv"]);
    let output = conformance::process::ok(command.arg("--replay").arg(episodes.path()));
    assert!(output.contains("hashes are compared"), "{output}");
}

/// An episode whose leases have another order by ID than by remaining time.
const LEASES_OUT_OF_ORDER: &str = r#"[
    {"op": "grant", "m": {"TTL": 1000, "ID": 3}}, {"op": "put", "m": {"key": "a", "lease": 3}},
    {"op": "grant", "m": {"TTL": 2000, "ID": 2}}, {"op": "put", "m": {"key": "b", "lease": 2}}
]"#;

/// An episode that stores a lease ID that the server chose.
const CHOSEN_LEASE_ID: &str = r#"[
    {"op": "grant", "m": {"TTL": 1000}}, {"op": "put", "m": {"key": "a", "lease": {"auto": 0}}}
]"#;

/// An episode that asks for the hash at the revision of the reset.
const HASH: &str = r#"[{"op": "hashkv", "m": {"revision": {"rel": 0}}}]"#;

fn write_episodes(episodes: &[&str]) -> tempfile::TempDir {
    let directory = tempfile::tempdir().expect("a scratch folder");
    for (at, episode) in episodes.iter().enumerate() {
        std::fs::write(directory.path().join(format!("{at}.json")), episode).expect("a file");
    }
    directory
}

fn replay(tools: &Tools, suite: &str, episodes: &[&str]) {
    let directory = write_episodes(episodes);
    let mut command = tools.command();
    command.args(["--features", "kv", "--replay"]);
    run(suite, command.arg(directory.path()));
}

/// Both servers are ours, and the tester falsifies one response, which no replay shows again.
#[test]
fn a_race_fails_the_run_unless_it_is_the_references() {
    let tools = need!("difftest races", Tools::find());
    for (side, operation, option, code) in [
        ("B", "put", None, 1),
        ("B", "hashkv", None, 1),
        ("A", "put", None, 0),
        ("A", "put", Some("--strict"), 1),
    ] {
        let arguments = [side, operation, "--features", "kv", "--ops", "30"];
        let mut command = tools.self_test("one-wrong-answer.py", &arguments);
        let done = CommandOutput::from(command.args(option).output().expect("Python starts"));
        assert!(done.out.contains("UNCONFIRMED"), "{side}: {done:?}");
        assert_eq!(done.code, code, "{side} {operation} {option:?}: {done:?}");
    }
}

/// The programs and files of a run.
struct Tools {
    tester: PathBuf,
    python: Program,
    reference: Program,
    ours: Program,
}

impl Tools {
    fn find() -> Result<Tools, String> {
        let python = programs::peer("python", "bin/python")?;
        Ok(Tools {
            tester: repository().join("crates/testing/conformance/difftest"),
            python,
            reference: programs::etcd_reference()?,
            ours: programs::quorate()?,
        })
    }

    /// The command that runs a test of the tester, with Quorate as both servers.
    fn self_test(&self, script: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.python.path);
        command.env("PYTHONDONTWRITEBYTECODE", "1");
        command.arg(self.tester.join(script)).args(arguments);
        for spawn in ["--spawn-a", "--spawn-b"] {
            command.arg(spawn).arg(&self.ours.path);
        }
        command
    }

    /// The command that runs the tester with both servers and their rules.
    fn command(&self) -> Command {
        self.command_of("against-3.5.py", &[&self.reference.name])
    }

    /// Like [`Tools::command`], with another entry point.
    fn command_of(&self, script: &str, arguments: &[&str]) -> Command {
        let rules = &self.tester;
        let mut command = Command::new(&self.python.path);
        // The shortest TTL is one and a half times this. A lease of 2 seconds could end during a run,
        // and the servers need not notice it at the same moment.
        command.env("ETCD_ELECTION_TIMEOUT", "5000");
        command.env("PYTHONDONTWRITEBYTECODE", "1");
        command.arg(rules.join(script)).args(arguments);
        command
            .arg("--spawn-a")
            .arg(&self.reference.path)
            .arg("--spawn-b")
            .arg(&self.ours.path);
        command.arg("--ignore").arg(rules.join("quorate.rules"));
        if self.reference.name == "etcd-3.5.1" {
            command.arg("--ignore").arg(rules.join("etcd-3.5.1.rules"));
        }
        if number("QUORATE_STRICT", 0) != 0 {
            command.arg("--strict");
        }
        command
    }
}

fn run(suite: &str, command: &mut Command) {
    let done = command
        .output()
        .unwrap_or_else(|error| panic!("{suite}: {error}"));
    let (out, err) = (
        String::from_utf8_lossy(&done.stdout),
        String::from_utf8_lossy(&done.stderr),
    );
    for line in out
        .lines()
        .rev()
        .take(3)
        .collect::<Vec<_>>()
        .into_iter()
        .rev()
    {
        note(&format!("{suite}: {line}"));
    }
    assert!(
        done.status.success(),
        "{suite}: {}\n{out}\n{err}",
        done.status
    );
}
