//! Plays faults on a fleet of agents, and compares what their DNS says with the true health of each
//! instance. `docs/internals/testing.md` describes the rules and the variables.

mod consul;
mod hosts;
mod judge;
mod play;
mod scenario;
mod servers;

use super::{Outcome, concurrently, in_parallel, table};
use conformance::programs;
use conformance::suite::{self, note};
use consul::Consul;
use judge::Verdict;
use scenario::Scenario;
use servers::{Members, Servers};

#[test]
fn dns_stays_right_under_common_faults() {
    assert_passed(&run_all(scenario::documented()));
}

#[test]
#[ignore = "one fault lasts five minutes"]
fn dns_stays_right_when_many_hosts_are_lost() {
    assert_passed(&run_all(scenario::losses()));
}

#[test]
#[ignore = "each seed takes more than a minute"]
fn dns_stays_right_under_random_faults() {
    let seeds = (suite::seed()..).take(suite::number("QUORATE_SEEDS", 1) as usize);
    assert_passed(&run_all(seeds.map(Scenario::from_seed).collect()));
}

#[test]
#[ignore = "needs Consul, and takes several minutes"]
fn dns_is_compared_with_consul() {
    let mut scenarios = scenario::documented();
    scenarios.retain(Scenario::fits_consul);
    // The longest one first.
    scenarios.splice(..0, scenario::losses());
    let version = Consul::version().expect("Consul");

    let mut text = format!(
        "Each cell shows {version} / Quorate, in seconds.\n\n\
         | Fault | Healthy instance missing | Less than half served | Dead instance served | No response, or SERVFAIL |\n\
         |---|--:|--:|--:|--:|\n"
    );
    let results = in_parallel(scenarios, 3, |scenario| {
        let sides = concurrently([true, false], |is_consul| match is_consul {
            true => run("consul", &mut Consul::start()?, scenario),
            false => run("quorate", &mut Members::start(scenario.store)?, scenario),
        });
        sides.into_iter().collect::<Outcome<Vec<_>>>()
    });
    let mut ours = Vec::new();
    for (scenario, sides) in results {
        let mut sides = sides.expect(&scenario.name);
        let (consul, quorate) = (sides[0].cells(), sides[1].cells());
        let cells = std::iter::zip(consul, quorate).map(|(one, other)| format!("{one} / {other}"));
        let cells: Vec<_> = cells.collect();
        text += &format!("| {} | {} |\n", scenario.name, cells.join(" | "));
        ours.push((scenario, Ok(sides.remove(1))));
    }

    note(&text);
    assert_passed(&ours);
    if std::env::var_os("UPDATE_DOCS").is_some() {
        table::replace_in_manual("fleet", &text);
    }
}

fn run_all(mut scenarios: Vec<Scenario>) -> Vec<(Scenario, Outcome<Verdict>)> {
    let filter = std::env::var("QUORATE_SCENARIO").unwrap_or_default();
    scenarios.retain(|scenario| scenario.name.contains(&filter));
    in_parallel(scenarios, 16, |scenario| {
        run("quorate", &mut Members::start(scenario.store)?, scenario)
    })
}

fn run(side: &str, servers: &mut dyn Servers, scenario: &Scenario) -> Outcome<Verdict> {
    let words = scenario.name.split(|c: char| !c.is_alphanumeric());
    let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    let logs = programs::target_folder().join("fleet").join(side);
    let recording = play::play(servers, scenario, &logs.join(words.join("-")))?;

    let verdict = Verdict::of(scenario, &recording);
    let [missing, below_half, dead, unanswered] = verdict.cells();
    note(&format!(
        "{side}, {}: missing {missing} s, less than half {below_half} s, dead served {dead} s, unanswered {unanswered} s; {} violations",
        scenario.name,
        verdict.violations.len()
    ));
    Ok(verdict)
}

fn assert_passed(results: &[(Scenario, Outcome<Verdict>)]) {
    let mut failures = String::new();
    for (scenario, outcome) in results {
        let problems = match outcome {
            Ok(verdict) => verdict.violations.iter().take(4).cloned().collect(),
            Err(error) => vec![error.to_string()],
        };
        if !problems.is_empty() {
            failures += &format!("{scenario}\n  {}\n", problems.join("\n  "));
        }
    }
    assert!(
        failures.is_empty(),
        "{failures}The records and logs are in target/fleet."
    );
}
