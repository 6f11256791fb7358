//! `quorate check-config [FILE]`: reports what a member would log about a file, without starting
//! one.
//!
//! It reads the file with the startup code. The caller adds the checks that need the machine.
//! [`read_for_tool`] finds and reads the file in the same way for `quorate rejoin`.

use std::fmt::Write as _;

use super::env_file::{EnvFile, PATH, PLACES};
use super::finding::Report;
use super::given::{self, Flags, Given};
use super::{
    Config, Env, Exit, Level, LogRecord, Outcome, comments, load, read, static_pod, table, yaml,
};

/// The settings of `etcd.service` that affect a member's options. Empty if there is no such
/// service.
#[derive(Debug, Default)]
pub struct Service {
    /// The service's environment files.
    pub files: Vec<String>,
    /// The variables that the unit itself sets. The environment files override them.
    pub variables: Vec<(String, String)>,
    /// Whether its command has the flags in [`FLAGS`].
    pub takes_flags: bool,
}

/// The variable from which Debian's service takes flags.
const FLAGS: &str = "DAEMON_ARGS";

/// Runs the command. If the configuration is valid, `preflight` receives it with the file's name,
/// and adds the problems that startup would encounter.
pub fn check(
    file: Option<&str>,
    process: &Env<'_>,
    unit: &Service,
    preflight: &dyn Fn(&str, &Config, &mut Report),
) -> Exit {
    let path = file.unwrap_or_else(|| usual_file(process, unit));
    let mut report = Report {
        is_exhaustive: true,
        ..Report::default()
    };
    match read_file(path, process, unit, &mut report) {
        Ok(Some(config)) => preflight(path, &config, &mut report),
        Ok(None) => {}
        Err(exit) => return exit,
    }

    // A member finds the comments by reading the file. `preflight` has switched to its user.
    if report.ignores_comments {
        if !PLACES.contains(&path) {
            report.warn(format!(
                "a service ignores these comments only if {PATH} names this file"
            ));
        } else if let Err(why) = (process.read_file)(path) {
            report.stop(format!(
                "the member cannot read {path} to find the comments: {why}; remove them"
            ));
        }
    }
    verdict(path, &report)
}

/// Reads a member's configuration for a command that acts in its place. Flags and variables are
/// read as at startup; if there are none, a file is read as in [`check`]. Also returns that file's
/// path, and the lines that the member would log.
///
/// # Errors
/// The file can't be read, or no member would start with the configuration.
pub fn read_for_tool(
    args: &[String],
    process: &Env<'_>,
    unit: &Service,
) -> Result<(Config, Option<String>, Vec<LogRecord>), Exit> {
    let is_option = |(name, value): &(String, String)| {
        let flag = name.strip_prefix("ETCD_").filter(|_| !value.is_empty());
        flag.is_some_and(|flag| table::find(&flag.to_lowercase().replace('_', "-")).is_some())
    };
    let path = match args {
        [] if !process.env.iter().any(is_option) => usual_file(process, unit),
        [path] if !path.starts_with('-') => path.as_str(),
        _ => {
            return match read(args, process) {
                Outcome::Run(config, notes) => Ok((*config, None, notes)),
                Outcome::Exit(exit) => Err(exit),
            };
        }
    };

    let mut report = Report::default();
    let config = read_file(path, process, unit, &mut report)?;
    let config = config.ok_or_else(|| verdict(path, &report))?;
    Ok((config, Some(path.to_owned()), report.notes))
}

/// The warnings that a service would log when it reads this file, apart from [`Config::not_yet`].
pub fn warnings_of(path: &str) -> Vec<LogRecord> {
    let mut report = Report::default();
    let config = read_file(
        path,
        &Env::without_variables(),
        &Service::default(),
        &mut report,
    );
    let not_yet: Vec<_> = config.iter().flatten().flat_map(Config::not_yet).collect();
    report
        .notes
        .retain(|note| note.level != Level::Info && !not_yet.contains(&note.message));
    report.notes
}

/// The variables of an environment file, as a member uses them. An unreadable file has none.
pub fn variables_of(path: &str) -> Vec<(String, String)> {
    let bytes = machine::text_file::read(path).unwrap_or_default();
    let file = EnvFile::new(path, &bytes);
    let env = Env {
        env: file.environment(),
        ..Env::without_variables()
    };
    comments::strip(&[], &env, &file).map_or(env.env, |stripped| stripped.file.environment())
}

/// The environment file of a service other than a member, as systemd reads it.
#[derive(Debug)]
pub struct ServiceVariables {
    pub variables: Vec<(String, String)>,
    /// One message for each line that does not have its intended effect.
    pub mistakes: Vec<String>,
}

impl ServiceVariables {
    /// A value for which `is_plain` does not hold may have any characters, like a password.
    pub fn read(path: &str, bytes: &[u8], is_plain: &dyn Fn(&str) -> bool) -> ServiceVariables {
        let file = EnvFile::new(path, bytes);
        let lints = file.variables.iter().filter_map(|variable| {
            let (place, cause) = variable.source.lint.as_ref()?;
            let is_certain = variable.takes_lines || variable.without_comment.is_some();
            (is_certain || is_plain(&variable.source.name))
                .then(|| format!("{}: {cause}", place.in_file(path)))
        });
        let lost = file.lost.iter().map(|line| line.message.clone());
        ServiceVariables {
            variables: file.environment(),
            mistakes: file
                .refusal
                .iter()
                .cloned()
                .chain(lost)
                .chain(lints)
                .collect(),
        }
    }
}

impl Service {
    fn reads(&self, path: &str) -> bool {
        self.files.iter().any(|file| file == path)
    }

    fn usual_file(&self) -> Option<&'static str> {
        PLACES.into_iter().find(|place| self.reads(place))
    }
}

fn usual_file<'a>(process: &'a Env<'_>, unit: &Service) -> &'a str {
    let named = process.variable(PATH);
    named.or(unit.usual_file()).unwrap_or(PLACES[0])
}

/// The configuration that a member would get from a file. `None`: `report` has the mistakes.
fn read_file(
    path: &str,
    process: &Env<'_>,
    unit: &Service,
    report: &mut Report,
) -> Result<Option<Config>, Exit> {
    let unreadable = |why: String| Exit {
        code: 1,
        stderr: format!("{path}: {why}\n"),
        ..Exit::default()
    };
    let bytes = (process.read_file)(path).map_err(|why| unreadable(why.to_string()))?;
    let config = if static_pod::is_manifest(&bytes) {
        static_pod::read(path, &bytes, process, report).map_err(unreadable)?
    } else {
        read_service_file(path, &bytes, process, unit, report)
    };

    for line in config.iter().flat_map(Config::not_yet) {
        report.warn(line);
    }
    Ok(config)
}

/// Reads an environment file, or the YAML of `--config-file`.
fn read_service_file(
    path: &str,
    bytes: &[u8],
    process: &Env<'_>,
    unit: &Service,
    report: &mut Report,
) -> Option<Config> {
    let is_read = unit.reads(path);
    let (file, env) = if is_yaml(path, bytes) {
        let env = vec![("ETCD_CONFIG_FILE".to_owned(), path.to_owned())];
        (EnvFile::default(), env)
    } else {
        let file = EnvFile::new(path, bytes);
        let mut env = file.environment();
        let is_kept = |(name, _): &&(String, String)| env.iter().all(|(set, _)| set != name);
        let of_unit = unit.variables.iter().filter(|_| is_read);
        let of_unit: Vec<_> = of_unit.filter(is_kept).cloned().collect();
        env.extend(of_unit);
        // An empty variable sets no value, and is common in these files.
        env.retain(|(_, value)| !value.is_empty());
        (file, env)
    };

    // Reuse the bytes, because `path` may be a pipe, which can be read only once.
    let read_file = |name: &str| {
        if name == path {
            Ok(bytes.to_vec())
        } else {
            (process.read_file)(name)
        }
    };
    let service = Env {
        program: process.program.clone(),
        env,
        read_file: &read_file,
        default_host: process.default_host,
    };

    if let Some(other) = unit
        .usual_file()
        .filter(|_| PLACES.contains(&path) && !is_read)
    {
        report.warn(format!("etcd.service does not read this file, but {other}"));
    }

    let flags = service.variable(FLAGS);
    let flags = flags.filter(|_| unit.takes_flags && is_read);
    let words = flags.unwrap_or_default().split_whitespace();
    let words: Vec<_> = words.map(|word| word.replace(['"', '\''], "")).collect();

    let (words, service, file) = match comments::strip(&words, &service, &file) {
        Some(stripped) => {
            report.warn(stripped.warning);
            report.ignores_comments = true;
            (stripped.args, stripped.env, stripped.file)
        }
        None => (words, service, file),
    };
    let flags = read_flags(FLAGS, &words, report);
    load(flags, &service, &file, report)
}

/// Reads server flags. `origin` prefixes each error, to say where the flags are written.
pub(super) fn read_flags(origin: &str, words: &[String], report: &mut Report) -> Given {
    let mistakes = match given::read_flags(words) {
        Ok((Flags::Start(given), rest)) if rest.is_empty() => return given,
        Ok(_) => vec!["has an argument that is not a server option".to_owned()],
        Err(mistakes) => mistakes,
    };
    for mistake in mistakes {
        report.stop(format!("{origin}: {mistake}"));
    }
    Given::default()
}

/// Whether the file is YAML. The content decides; the extension matters only if the content has
/// both YAML keys and variables, or neither.
fn is_yaml(path: &str, bytes: &[u8]) -> bool {
    let text = machine::text_file::decode(bytes);
    match (yaml::has_keys(&text), yaml::has_variables(&text)) {
        (has_keys, has_variables) if has_keys != has_variables => has_keys,
        _ => [".yml", ".yaml", ".json"]
            .iter()
            .any(|end| path.ends_with(end)),
    }
}

/// The line of `path` that a message cites, in the form of `Position::in_file`.
fn cited_line(message: &str, path: &str) -> Option<usize> {
    let (before, _) = message.split_once(&format!(" of {path}, character "))?;
    before.rsplit(' ').next()?.parse().ok()
}

/// A note and its fields as one line. `None` if it is merely informative.
#[must_use]
pub fn warning_text(note: &LogRecord) -> Option<String> {
    let mut message = note.message.clone();
    for (name, value) in &note.fields {
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        let _ = write!(message, "; {name}: {text}");
    }
    (note.level != Level::Info).then_some(message)
}

fn verdict(path: &str, report: &Report) -> Exit {
    // General warnings come first, then the findings in line order, then general errors.
    let mut findings = Vec::new();
    for message in report.notes.iter().filter_map(warning_text) {
        findings.push((cited_line(&message, path).unwrap_or(0), message));
    }
    for mistake in &report.mistakes {
        findings.push((
            cited_line(mistake, path).unwrap_or(usize::MAX),
            mistake.clone(),
        ));
    }
    findings.sort_by_key(|(line, _)| *line);

    let mut stdout: String = findings.into_iter().map(|(_, text)| text + "\n").collect();
    let (code, verdict) = match (report.mistakes.is_empty(), report.has_lints) {
        (false, _) => (1, "no member would start with it"),
        (true, true) => (1, "a member would start with it, but not as meant"),
        (true, false) => (0, "a member would start with it"),
    };
    let _ = writeln!(stdout, "{path}: {verdict}");
    Exit {
        code,
        stdout,
        ..Exit::default()
    }
}
