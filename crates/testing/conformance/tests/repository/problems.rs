//! A lasting failure of an agent enters its list of problems, and is not only logged.

use crate::sources::all_rust_files;

const AGENT: [&str; 2] = [
    "crates/features/services/src/",
    "crates/program/commands/src/agent",
];

/// The end of a file's path, and for each of its warnings the reason why it is no problem.
const LOG_ONLY: &[(&str, &[&str])] = &[
    ("/problems.rs", &["it logs the problems"]),
    (
        "/src/agent.rs",
        &["a hint at the start; the failing lookups are the problem"],
    ),
    (
        "/agent/follow.rs",
        &["an ignored Consul field changes nobody's traffic"],
    ),
    (
        "/cache/mod.rs",
        &["the first load replaces an unusable cache, and a load that fails is a problem"],
    ),
    ("/dns/sockets.rs", &["it concerns one response"]),
    (
        "/follow/v3.rs",
        &["a load follows a corrupt member, and a load that fails is a problem"],
    ),
    (
        "/register/leases.rs",
        &["one lost lease is replaced at once; repeated losses are a problem"],
    ),
    (
        "/register/mod.rs",
        &[
            "a failing check is a correct result, which `service list` shows",
            "`service register` is exiting",
        ],
    ),
    (
        "/register/slot.rs",
        &[
            "a shared ID is supported",
            "an operator has asked for the drain",
        ],
    ),
    (
        "/shared_mirror.rs",
        &[
            "another host's invalid key must not degrade this one; `service list` shows it",
            "permissions may be limited on purpose; `status` shows them",
        ],
    ),
    ("/throttle.rs", &["it says that lines are left out"]),
];

#[test]
fn each_warning_of_the_agent_is_a_problem_or_has_a_reason() {
    let mut files = all_rust_files();
    files.retain(|file| AGENT.iter().any(|path| file.name.starts_with(path)));
    for file in &files {
        let count = ["warn!(", "error!("].map(|call| file.text.matches(call).count());
        let listed = LOG_ONLY.iter().find(|(end, _)| file.name.ends_with(end));
        assert_eq!(
            count.iter().sum::<usize>(),
            listed.map_or(0, |(_, reasons)| reasons.len()),
            "{}: use a `problems::Reporter`, or update LOG_ONLY in {}",
            file.name,
            file!()
        );
    }
    for (end, _) in LOG_ONLY {
        let exists = files.iter().any(|file| file.name.ends_with(end));
        assert!(exists, "remove {end} from LOG_ONLY");
    }
}
