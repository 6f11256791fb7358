//! Writes `--help`, `--version` and `docs/configuration.md`, all from the table.

use super::gates::{GATES, Stage};
#[cfg(test)]
use super::table::Row;
use super::table::{self, SECTIONS, Section, Status};
use super::value::Kind;
use std::fmt::Write;

/// Release of etcd that this program implements. Clients and scripts depend on it.
pub const VERSION_ETCD: &str = "3.7.1";

/// The options without their old names: each one's name, its help, and whether it takes a value.
pub fn current_options() -> impl Iterator<Item = (&'static str, &'static str, bool)> {
    let current = table::rows().filter(|row| is_current(row));
    current.map(|row| (row.name, row.help, row.kind != Kind::Bool))
}

/// Printed after a bad flag, and at the start of the help.
pub(super) const USAGE: &str = "Usage:

  quorate [flags]
    Start a member.

  quorate --version
    Show the version.

  quorate help server
    Show all flags.

  quorate --config-file FILE
    Start a member with the options of a YAML file. With it, every other flag and variable is ignored.

  quorate help
    List the other commands.

Every flag can be given as a variable instead: --data-dir is ETCD_DATA_DIR.
";

/// The options by section, for `quorate help server`: each flag with its description.
pub fn option_sections() -> impl Iterator<Item = (&'static str, Vec<(String, String)>)> {
    let describe = |row: &table::Row| {
        let mut text = vec![row.help.to_owned()];
        text.extend(notes(row));
        if !["", "false"].contains(&row.default) {
            text.push(format!("(default: {})", row.default));
        }
        let value = if row.kind.is_switch() { "" } else { " VALUE" };
        (format!("--{}{value}", row.name), text.join(" "))
    };
    let sections = SECTIONS.iter().filter(|section| listed(section));
    sections.map(move |section| (section.title, section.rows.iter().map(describe).collect()))
}

/// The lines that follow an option's help.
fn notes(row: &table::Row) -> impl Iterator<Item = String> {
    let gates = GATES.iter().filter(|_| row.name == "feature-gates");
    remark(row.status)
        .into_iter()
        .chain(gates.map(|gate| gate_line(gate.name, gate.stage)))
}

/// Text of `etcd --help`.
pub(super) fn help() -> String {
    let mut out = format!("{USAGE}\n");
    for section in SECTIONS.iter().filter(|section| listed(section)) {
        let _ = writeln!(out, "{}:", section.title);
        for row in section.rows {
            let _ = writeln!(out, "  --{} '{}'\n    {}", row.name, row.default, row.help);
            for note in notes(row) {
                let _ = writeln!(out, "    {note}");
            }
        }
        out.push('\n');
    }
    out.push_str(
        "CAUTIOUS with unsafe flag! It may break the guarantees given by the consensus protocol!\n",
    );
    out
}

/// Text of `--version`: the four lines of etcd, then our own.
pub fn version() -> String {
    format!(
        "etcd Version: {VERSION_ETCD}\nGit SHA: {}\nGo Version: none (written in Rust)\nGo OS/Arch: {}/{}\nQuorate Version: {}\n",
        option_env!("QUORATE_GIT_SHA").unwrap_or("Not provided"),
        std::env::consts::OS,
        go_arch(std::env::consts::ARCH),
        env!("CARGO_PKG_VERSION"),
    )
}

/// Text of `docs/configuration.md`.
#[cfg(test)]
pub(super) fn document() -> String {
    let doors = super::doors::DOORS.iter().map(|name| format!("`{name}`"));
    let doors: Vec<_> = doors.collect();
    let mut out = DOCUMENT_HEAD.replace("DOORS", &doors.join(", "));
    for section in SECTIONS {
        let _ = writeln!(
            out,
            "\n### {}\n\n| Option | Kind | Default | etcd | File key | Meaning |\n|---|---|---|---|---|---|",
            section.title
        );
        for row in section.rows {
            out.push_str(&document_row(row));
        }
    }
    out.push_str("\n## Feature gates\n\n| Gate | Stage, default | Here |\n|---|---|---|\n");
    for gate in GATES {
        use super::gates::Effect;
        let here = match gate.effect {
            Effect::Works => "works".to_owned(),
            Effect::ByDefault(how) => format!("on by default: {how}"),
            Effect::NotYet(why) | Effect::None(why) => format!("no effect: {why}"),
        };
        let line = gate_line(gate.name, gate.stage);
        let state = line
            .split_once(" (")
            .map_or("", |(_, state)| state.trim_end_matches(')'));
        let _ = writeln!(out, "| `{}` | {state} | {here} |", gate.name);
    }
    out
}

#[cfg(test)]
const DOCUMENT_HEAD: &str = "# Configuration

<!-- Made from the table in crates/config/src/table.rs. To change it, change the table and run
     UPDATE_DOCS=1 cargo test -p config the_document_is_current -->

An option is given in one of three ways: as a flag (`--data-dir /x`, `-data-dir=/x`), as a variable (`ETCD_DATA_DIR=/x`), or in
a YAML file named by `--config-file` or `ETCD_CONFIG_FILE`. With a file every other flag and variable is ignored. A flag wins
over its variable, with a warning if they differ. [compat.md](compat.md) lists the differences from etcd.

In a file, durations are integer nanoseconds or texts such as `10m`. A dot in a file key stands for a level:
`client-transport-security.cert-file` is `cert-file` below `client-transport-security`.

Keys match in any case. YAML is read as etcd reads it: YAML 1.1 with anchors and merge keys, in UTF-8 or UTF-16. Only the first
document counts, and of two equal keys the last.

## Names without effect

An unknown key or variable gets a warning. It stops the start if it would have restricted access: it is a misspelled or misplaced
name of one of the options below, its value differs from the default, and the option is not set otherwise. The same holds for a key
that a later one replaces, a key in a second document, a line of `etcd.conf` that systemd drops, and a variable that a flag overrides.
Of a variable that `etcd.conf` sets twice, the last value counts without a message.

DOORS

## Check a file

```
quorate check-config                      # the file that QUORATE_ENV_FILE names or etcd.service reads; else /etc/etcd/etcd.conf
quorate check-config /etc/etcd/etcd.yml
```

The command reads variables as systemd does, and YAML as `--config-file` does. Then it takes the steps of a start short of serving: it
loads certificates and token keys, tries the listen addresses, and inspects the data directory and the log files. It changes nothing on
disk, and may run beside the member. Messages name the line and the character.

| Last line | Status | Meaning |
|---|---|---|
| `a member would start with it` | 0 | at most warnings |
| `a member would start with it, but not as meant` | 1 | a line sets nothing, or a value has a remark, `$NAME` or an invisible character in it |
| `no member would start with it` | 1 | a mistake |

If `etcd.service` reads the file, the check runs in the service's working directory and, when root calls it, as the service's user.
It does not see flags in `ExecStart`, paths that the unit makes read-only, damage inside the data, or the other members. While the member
runs, an address in use is taken to be its own.

## Options

The column *etcd* names the releases of etcd that know the option.
";

#[cfg(test)]
fn document_row(row: &Row) -> String {
    let releases: Vec<_> = row
        .releases
        .chars()
        .map(|digit| format!("3.{digit}"))
        .collect();
    let code = |text: &str| {
        if text.is_empty() {
            String::new()
        } else {
            format!("`{text}`")
        }
    };
    let yaml = match row.yaml {
        "" => "-".to_owned(),
        same if same == row.name => "same".to_owned(),
        other => code(other),
    };
    let remark = remark(row.status)
        .map(|remark| format!(" *{remark}*"))
        .unwrap_or_default();
    format!(
        "| `{}` | {} | {} | {} | {yaml} | {}{remark} |\n",
        row.name,
        row.kind.title(),
        code(row.default),
        releases.join(" "),
        row.help.replace('|', "\\|"),
    )
}

/// Whether the help contains a section. Sections that only exist for old configurations are only in
/// the documentation.
fn listed(section: &Section) -> bool {
    section
        .rows
        .iter()
        .any(|row| is_current(row) && !matches!(row.status, Status::Ignored(_)))
}

/// Whether etcd 3.7 has the option, or it is our own.
fn is_current(row: &table::Row) -> bool {
    row.releases.contains('7') || row.releases.is_empty()
}

fn remark(status: Status) -> Option<String> {
    match status {
        Status::Works => None,
        Status::NotYet(why) => Some(format!("No effect yet: {why}.")),
        Status::Ignored(why) => Some(format!("Ignored: {why}.")),
        Status::Renamed(name) => Some(format!("Use --{name}.")),
        Status::Gate(gate) => Some(format!("Use --feature-gates={gate}=true.")),
    }
}

fn gate_line(name: &str, stage: Stage) -> String {
    match stage {
        Stage::Alpha => format!("{name}=true|false (ALPHA - default=false)"),
        Stage::Beta => format!("{name}=true|false (BETA - default=true)"),
    }
}

/// Go's name of a processor architecture.
fn go_arch(arch: &str) -> &str {
    match arch {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "powerpc64" => "ppc64le",
        other => other,
    }
}
