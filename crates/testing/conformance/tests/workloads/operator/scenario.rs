//! Plans as text files, which keep their steps when the table of actions changes.
//!
//! Lines that start with `#` are comments. The first other line has the settings, and each further
//! line is a step with four columns:
//!
//! ```text
//! bootstrap=Static voters=3 read-replicas=0 etcd-members=0 tls backups
//! kill | kill m1 | compact kill=2 | 00c0ffee00c0ffee
//! ```
//!
//! The columns are the action, its description, what follows the step, and the random state from
//! which the action draws its arguments. A file is rejected if that state no longer yields the
//! description.

use std::collections::BTreeMap;
use std::path::Path;

use conformance::cluster::{Bootstrap, Parameters};

use super::actions::ACTIONS;
use super::plan::{Model, Plan, Step};
use super::settings::Settings;

/// Reads a scenario, or all scenarios of a directory in the order of their names.
pub fn load(path: &Path) -> Vec<(String, Plan)> {
    if let Ok(entries) = path.read_dir() {
        let mut files: Vec<_> = entries.map(|entry| entry.expect("a file").path()).collect();
        files.sort();
        assert!(!files.is_empty(), "{} is empty", path.display());
        return files.iter().flat_map(|file| load(file)).collect();
    }

    let plan = std::fs::read_to_string(path)
        .map_err(|error| error.to_string())
        .and_then(|text| parse(&text))
        .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let name = path.file_stem().expect("a name").to_string_lossy();
    vec![(name.into_owned(), plan)]
}

pub fn format(plan: &Plan) -> String {
    let mut settings = plan.settings;
    let mut text = format!("bootstrap={:?}", settings.cluster.bootstrap);
    for (name, count) in counts(&mut settings.cluster) {
        text += &format!(" {name}={count}");
    }
    for (name, is_on) in switches(&mut settings) {
        if *is_on {
            text += &format!(" {name}");
        }
    }

    for step in &plan.steps {
        text += &format!("\n{} | {} |", step.action, step.text);
        if step.compacts {
            text += " compact";
        }
        if let Some(victim) = step.victim {
            text += &format!(" kill={victim}");
        }
        text += &format!(" | {:016x}", step.arguments);
    }
    text + "\n"
}

fn parse(text: &str) -> Result<Plan, String> {
    let mut lines = text
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    let settings = parse_settings(lines.next().ok_or("no settings")?)?;

    let mut model = Model::new(settings);
    let steps = lines
        .map(|line| parse_step(line, &mut model).map_err(|error| format!("{line:?}: {error}")))
        .collect::<Result<_, _>>()?;
    Ok(Plan { settings, steps })
}

fn parse_settings(line: &str) -> Result<Settings, String> {
    let mut words = Words::new(line);
    // Every field is overwritten below.
    let mut settings = Settings::new(0);
    settings.cluster.bootstrap = match words.take("bootstrap") {
        Some("Static") => Bootstrap::Static,
        Some("Init") => Bootstrap::Init,
        Some("Auto") => Bootstrap::Auto,
        _ => return Err("bootstrap must be Static, Init or Auto".into()),
    };
    for (name, count) in counts(&mut settings.cluster) {
        *count = words.number(name)?.unwrap_or(0);
    }
    for (name, is_on) in switches(&mut settings) {
        *is_on = words.switch(name);
    }

    words.finish()?;
    settings.cluster.check()?;
    Ok(settings)
}

fn parse_step(line: &str, model: &mut Model) -> Result<Step, String> {
    let columns: Vec<_> = line.split('|').map(str::trim).collect();
    let [name, text, afterwards, arguments] = columns[..] else {
        return Err("expected four columns".into());
    };
    let arguments = u64::from_str_radix(arguments, 16).map_err(|_| "invalid random state")?;
    let action = ACTIONS
        .iter()
        .find(|action| action.name == name)
        .ok_or("unknown action")?;
    if !model.permits(action) {
        return Err("the action does not apply here".into());
    }

    let mut step = Step::new(action, model, arguments);
    if step.text != text {
        return Err(format!("the step is now {:?}", step.text));
    }

    let mut words = Words::new(afterwards);
    step.compacts = words.switch("compact");
    step.victim = words.number("kill")?;
    words.finish()?;
    if step
        .victim
        .is_some_and(|victim| !model.running().contains(&victim))
    {
        return Err("the member to kill is not running".into());
    }
    Ok(step)
}

fn counts(cluster: &mut Parameters) -> [(&'static str, &mut usize); 3] {
    [
        ("voters", &mut cluster.voters),
        ("read-replicas", &mut cluster.read_replicas),
        ("etcd-members", &mut cluster.etcd_members),
    ]
}

fn switches(settings: &mut Settings) -> [(&'static str, &mut bool); 10] {
    [
        ("tls", &mut settings.cluster.tls),
        ("users", &mut settings.cluster.users),
        ("witness", &mut settings.cluster.witness),
        ("backups", &mut settings.cluster.backups),
        ("grown", &mut settings.is_grown),
        ("stays-at-3.5", &mut settings.stays_at_3_5),
        ("compares-often", &mut settings.compares_often),
        ("strict", &mut settings.is_strict),
        ("short-log", &mut settings.has_short_log),
        ("password", &mut settings.uses_password),
    ]
}

/// The unread words of a list of `NAME` and `NAME=VALUE`.
struct Words<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> Words<'a> {
    fn new(line: &'a str) -> Self {
        let words = line.split_whitespace();
        Words(
            words
                .map(|word| word.split_once('=').unwrap_or((word, "")))
                .collect(),
        )
    }

    fn take(&mut self, name: &str) -> Option<&'a str> {
        self.0.remove(name)
    }

    /// A switch with a value stays unread, so that `tls=false` is an error.
    fn switch(&mut self, name: &str) -> bool {
        self.0.get(name) == Some(&"") && self.take(name).is_some()
    }

    fn number(&mut self, name: &str) -> Result<Option<usize>, String> {
        let number = self.take(name).map(str::parse).transpose();
        number.map_err(|_| format!("{name} must be a number"))
    }

    fn finish(self) -> Result<(), String> {
        match self.0.keys().next() {
            Some(name) => Err(format!("unexpected word {name:?}")),
            None => Ok(()),
        }
    }
}

#[test]
fn the_text_of_a_plan_yields_the_same_plan() {
    // This does not use `format`, so it notices a field that the text lacks.
    let contents = |plan: Plan| {
        let steps = plan.steps.into_iter();
        let steps = steps.map(|step| (step.text, step.arguments, step.compacts, step.victim));
        (format!("{:?}", plan.settings), steps.collect::<Vec<_>>())
    };
    for seed in 0..500 {
        let plan = Plan::new(seed);
        assert_eq!(parse(&format(&plan)).map(contents), Ok(contents(plan)));
    }
}

#[test]
fn a_changed_or_invalid_scenario_is_rejected() {
    for (rest, reason) in [
        ("\nkill | kill m7 | | 0", "the step is now"),
        ("\nstart | start m0 | | 0", "does not apply"),
        ("\nexplode | explode | | 0", "unknown action"),
        ("\nkill", "four columns"),
        (" tls=false", "unexpected word"),
        (" read-replicas=some", "must be a number"),
    ] {
        let error = parse(&format!("bootstrap=Static voters=3{rest}"))
            .err()
            .expect(rest);
        assert!(error.contains(reason), "{error}");
    }
}
