//! Runs the `sh` blocks of a page on a machine, and compares their output with the page.

use crate::machine::Machine;
use conformance::programs;
use std::time::{Duration, Instant};

/// Time limit for one block, and for a query to print the expected output.
const TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Matches any text within a line. On a line of its own, it matches any number of lines.
const ELLIPSIS: &str = "…";

/// An `sh` block, and the `text` block that follows it.
#[derive(Debug, PartialEq)]
pub struct Step {
    pub commands: String,
    output: Option<String>,
}

/// The steps of `STEM.md`, by second-level heading. Panics unless `STEM.zh-CN.md` has the same.
pub fn in_both_languages(stem: &str) -> Vec<Vec<Step>> {
    let [english, chinese] = ["md", "zh-CN.md"].map(|suffix| {
        let path = programs::repository().join(format!("{stem}.{suffix}"));
        let text = std::fs::read_to_string(path).expect("the page exists");
        let sections = text.split("\n## ").map(parse);
        sections
            .filter(|steps| !steps.is_empty())
            .collect::<Vec<_>>()
    });
    assert_eq!(english.len(), chinese.len(), "sections with commands");
    for (english, chinese) in english.iter().zip(&chinese) {
        assert_eq!(english, chinese);
    }
    english
}

fn parse(section: &str) -> Vec<Step> {
    let mut steps = Vec::new();
    for block in section.split("```").skip(1).step_by(2) {
        match block.split_once('\n') {
            Some(("sh", commands)) => steps.push(Step {
                commands: without_comments(commands),
                output: None,
            }),
            Some(("text", output)) => {
                let step = steps.last_mut().expect("commands precede their output");
                assert_eq!(step.output.replace(output.to_owned()), None);
            }
            _ => panic!("a block must be `sh` or `text`:\n{block}"),
        }
    }
    steps
}

/// Comments are translated, so they must not take part in the comparison of two pages.
fn without_comments(commands: &str) -> String {
    let lines = commands.lines();
    let lines = lines.map(|line| line.split_once("  # ").map_or(line, |(code, _)| code));
    lines.collect::<Vec<_>>().join("\n")
}

impl Step {
    /// The step after a reader has replaced a placeholder in its commands.
    pub fn with(&self, placeholder: &str, value: &str) -> Step {
        assert!(self.commands.contains(placeholder), "{}", self.commands);
        Step {
            commands: self.commands.replace(placeholder, value),
            output: self.output.clone(),
        }
    }

    /// Runs the commands once. All must succeed, and print what the page shows.
    pub fn run(&self, machine: &Machine) {
        if let Err(difference) = self.attempt(machine, 0) {
            panic!("{difference}");
        }
    }

    /// Repeats a query until it succeeds, and prints what the page shows.
    pub fn poll(&self, machine: &Machine) {
        self.poll_for_status(machine, 0);
    }

    /// Like [`Step::poll`], for a query that exits with `status`.
    pub fn poll_for_status(&self, machine: &Machine, status: i32) {
        let deadline = Instant::now() + TIMEOUT;
        while let Err(difference) = self.attempt(machine, status) {
            assert!(Instant::now() < deadline, "{difference}");
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn attempt(&self, machine: &Machine, status: i32) -> Result<(), String> {
        // Variables carry over to the machine's next step, as in a reader's terminal.
        let commands = &self.commands;
        let script = format!("set -a; . /variables\n{commands}\nexport -p >/variables\n");
        machine.write("/step.sh", script.as_bytes());

        // A background job would keep a pipe open, so the output goes through a file.
        let done = machine.run(&format!(
            "touch /variables; rm -f /output
             timeout {} bash -e -o pipefail /step.sh >/output 2>&1
             status=$?; cat /output; exit $status",
            TIMEOUT.as_secs()
        ));
        let output = String::from_utf8_lossy(&done.stdout);
        // With `--nocapture`, this is a transcript from which to update the page.
        eprintln!("machine {}$ {commands}\n{output}", machine.number);

        let shown = self.output.as_deref().unwrap_or(ELLIPSIS);
        if done.status.code() == Some(status) && matches(shown, &output) {
            return Ok(());
        }
        Err(format!(
            "{commands}\n{}\n--- printed:\n{output}\n--- the page shows:\n{shown}",
            done.status
        ))
    }
}

/// Whether `output` is what a page shows, with any text in place of each [`ELLIPSIS`].
pub fn matches(shown: &str, output: &str) -> bool {
    let [shown, output] = [shown, output].map(|text| text.lines().collect::<Vec<_>>());
    lines_match(&shown, &output)
}

fn lines_match(shown: &[&str], output: &[&str]) -> bool {
    match (shown, output) {
        ([], []) => true,
        ([ELLIPSIS, rest @ ..], _) => (0..=output.len()).any(|n| lines_match(rest, &output[n..])),
        ([pattern, shown @ ..], [line, output @ ..]) => {
            line_matches(pattern, line) && lines_match(shown, output)
        }
        _ => false,
    }
}

fn line_matches(pattern: &str, line: &str) -> bool {
    let Some((start, pattern)) = pattern.split_once(ELLIPSIS) else {
        return pattern == line;
    };
    line.strip_prefix(start).is_some_and(|line| {
        let mut suffixes = (0..=line.len()).filter_map(|n| line.get(n..));
        suffixes.any(|suffix| line_matches(pattern, suffix))
    })
}

#[test]
fn output_may_differ_from_the_page_only_at_an_ellipsis() {
    assert!(matches("ttl=…,ok\n…\nend\n", "ttl=3,0,ok\na\nb\nend\n"));
    for output in ["", "ttl=3", "ttl=3,ok!", "ttl=3\n,ok", "ttl=3,ok\nwarning"] {
        assert!(!matches("ttl=…,ok\n", output), "{output}");
    }
    assert!(!matches("…\nend\n", "a\nb\n"));
}
