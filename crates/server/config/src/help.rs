//! Writes `--help`, `--version` and `docs/reference/configuration.md`, all from the table.

use super::gates::{GATES, Stage};
#[cfg(test)]
use super::table::Row;
use super::table::{self, SECTIONS, Section, Status};
use super::value::Kind;
use std::fmt::Write;
use std::sync::OnceLock;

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

/// Facts about this binary.
#[derive(Clone, Copy, Debug, Default)]
pub struct Build {
    pub commit: Option<&'static str>,
    pub is_unoptimized: bool,
}

static BUILD: OnceLock<Build> = OnceLock::new();

/// The program passes these facts at startup, because a constant here would rebuild most crates
/// after every commit.
pub fn set_build(build: Build) {
    BUILD.get_or_init(|| build);
}

fn build() -> Build {
    BUILD.get().copied().unwrap_or_default()
}

/// The warning for a binary that is too slow for real use.
pub fn build_warning() -> Option<&'static str> {
    build().is_unoptimized.then_some(
        "this build is not optimized; for benchmarks and production, use `cargo build --release`",
    )
}

/// Text of `--version`: the four lines of etcd, then our own.
pub fn version() -> String {
    let warning = build_warning().map(|text| format!("Warning: {text}\n"));
    format!(
        "etcd Version: {VERSION_ETCD}\nGit SHA: {}\nGo Version: none (written in Rust)\nGo OS/Arch: {}/{}\nQuorate Version: {}\n{}",
        build().commit.unwrap_or("Not provided"),
        std::env::consts::OS,
        go_arch(std::env::consts::ARCH),
        env!("CARGO_PKG_VERSION"),
        warning.unwrap_or_default(),
    )
}

/// Text of `docs/reference/configuration.md`.
#[cfg(test)]
pub(super) fn document() -> String {
    let doors = super::access_options::ACCESS_OPTIONS
        .iter()
        .map(|name| format!("`{name}`"));
    let doors: Vec<_> = doors.collect();
    let mut out = DOCUMENT_HEAD.replace("DOORS", &doors.join(", "));
    for section in SECTIONS {
        let _ = writeln!(out, "\n### {}\n", section.title);
        out.push_str(&document_section(section.rows));
    }
    out.push_str("\n## Feature gates\n\n| Gate | Stage, default | In Quorate |\n|---|---|---|\n");
    for gate in GATES {
        use super::gates::Effect;
        let here = match gate.effect {
            Effect::Works => "supported".to_owned(),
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

<!-- Generated from crates/server/config/src/table/. After changing the table, run
     UPDATE_DOCS=1 cargo test -p config the_document_is_current -->

Set an option with a flag (`--data-dir /x`, `-data-dir=/x`), an environment variable
(`ETCD_DATA_DIR=/x`), or a YAML file (`--config-file` or `ETCD_CONFIG_FILE`). With a file, other
flags and variables are ignored, each with a warning; only the root password variables and
`backup-recipients` still apply if the file lacks them. A flag overrides its variable, with a warning if they differ.
[Compatibility](../migrate/compat.md) lists the differences from etcd.

YAML is parsed as in etcd: YAML 1.1 with anchors and merge keys, in UTF-8 or UTF-16. Only the first
document is read, keys are case-insensitive, and the last duplicate wins. Durations are integer
nanoseconds or strings such as `10m`.

Every size accepts a unit: `kB`, `MB`, `GB` and `TB`, or `KiB`, `MiB`, `GiB` and `TiB`; the `B` is
optional. Every duration accepts `ns`, `us`, `ms`, `s`, `m`, `h` and `d`. etcd accepts neither `d` nor
a unit on a numeric option, so avoid them while you may roll back.

## Shared options

Options marked *Shared* should be equal on all members. They are not replicated: `quorate status`
reports each difference with the lines to set, and `quorate join` copies them unless `--set` gives
another value.

Secrets never leave a member. For credentials files and `--auth-token`, `status` compares only
whether they are set, and `join` names what you must copy.

## Check a file

```
quorate check-config      # $QUORATE_ENV_FILE, the file of etcd.service, or /etc/etcd/etcd.conf
quorate check-config /etc/etcd/etcd.yml
```

The command parses environment files as systemd does, and YAML as `--config-file` does. It then
loads certificates and token keys, tests the listen addresses, and inspects the data directory and
log files. It changes nothing on disk and is safe while the member runs. Errors give line and column.

| Last line | Exit status | Meaning |
|---|---|---|
| `a member would start with it` | 0 | valid, possibly with warnings |
| `a member would start with it, but not as meant` | 1 | a line has no effect, or a value keeps a [comment](../repair/troubleshooting.md#comments-after-values) or contains `$NAME` or an invisible character |
| `no member would start with it` | 1 | invalid |

If `etcd.service` reads the file, the check runs in the service's working directory and, when run by
root, as the service's user. It does not cover flags in `ExecStart`, paths that the unit makes
read-only, data corruption, or other members. While the member runs, an address that is in use is
assumed to be its own.

## Unknown and ignored settings

An unknown key or variable causes a warning. Startup fails if the setting would have restricted
access: it is a misspelled or misplaced form of an option below, its value is not the default, and
the option is not set elsewhere. The same applies to a key overridden by a later one, a key in a
second document, an `etcd.conf` line that systemd ignores, and a variable overridden by a flag. If
`etcd.conf` sets a variable twice, the last value wins without a warning.

DOORS

## Options

Each row names an option and its environment variable. The flag is the name after `--`, and the YAML
key is the name itself, unless the description says otherwise. A dot in a YAML key means nesting:
`client-transport-security.cert-file` is `cert-file` under `client-transport-security`.

The *etcd* column gives the releases that have the flag, and is empty for Quorate's own options.
Patch releases can differ, because etcd backports flags.
";

#[cfg(test)]
const TABLE_HEAD: &str = "| Option and variable | Type | Default | etcd | Description |
|---|---|---|---|---|
";

#[cfg(test)]
const OBSOLETE_HEAD: &str = "These flags have had no effect since etcd 2. Quorate accepts and ignores them, as etcd 3.2 to 3.7
do. They have no YAML keys.

";

#[cfg(test)]
const DEPRECATED_HEAD: &str = "The etcd releases in parentheses have these names. They work with a warning, also as variables and
YAML keys, and have the type and default of their replacement.

";

/// A table of options, or a list if only their names matter.
#[cfg(test)]
fn document_section(rows: &[Row]) -> String {
    let are_obsolete = rows.iter().all(|row| row.kind == Kind::Any);
    let are_deprecated = rows.iter().all(|row| row.name.starts_with("experimental-"));

    if are_obsolete {
        let names: Vec<String> = rows.iter().map(|row| format!("`{}`", row.name)).collect();
        format!("{OBSOLETE_HEAD}{}\n", names.join(", "))
    } else if are_deprecated {
        let items: String = rows.iter().map(deprecated_item).collect();
        format!("{DEPRECATED_HEAD}{items}")
    } else {
        let lines: String = rows.iter().map(document_row).collect();
        format!("{TABLE_HEAD}{lines}")
    }
}

#[cfg(test)]
fn deprecated_item(row: &Row) -> String {
    let advice = match row.status {
        Status::Renamed(name) => format!("use `--{name}`."),
        Status::Gate(gate) => format!("use `--feature-gates={gate}=true`."),
        _ => description(row),
    };
    format!("- `{}` ({}): {advice}\n", row.name, releases(row))
}

#[cfg(test)]
fn document_row(row: &Row) -> String {
    // A variable cannot request the version.
    let names = if row.name == "version" {
        format!("`{}`", row.name)
    } else {
        format!("`{}` <br> `{}`", row.name, row.env())
    };
    let default = if row.default.is_empty() {
        String::new()
    } else {
        format!("`{}`", row.default)
    };

    format!(
        "| {names} | {} | {default} | {} | {} |\n",
        row.kind.title(),
        releases(row),
        description(row),
    )
}

/// The help of an option, followed by whatever is unusual about it.
#[cfg(test)]
fn description(row: &Row) -> String {
    let mut sentences = vec![row.help.replace('|', "\\|")];
    sentences.extend(remark(row.status).map(|remark| format!("*{remark}*")));
    if row.sharing != table::Sharing::PerMember {
        sentences.push("*Shared.*".to_owned());
    }

    if row.yaml.is_empty() {
        sentences.push("No YAML key.".to_owned());
    } else if row.yaml != row.name {
        sentences.push(format!("YAML key: `{}`.", row.yaml));
    }
    sentences.join(" ")
}

/// The range of etcd releases that have an option. Empty for Quorate's own options.
#[cfg(test)]
fn releases(row: &Row) -> String {
    match row.releases.chars().collect::<Vec<_>>()[..] {
        [] => String::new(),
        [only] => format!("3.{only}"),
        [first, .., last] => format!("3.{first}–3.{last}"),
    }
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
