//! Reads the configuration from the command line, `ETCD_*` variables or a file into one [`Config`],
//! with etcd's names, precedence, checks and messages.
//!
//! Reading never acts. It opens nothing, reads no environment and ends no process: all input comes
//! through [`Env`], and the result is an [`Outcome`]. Options without effect are never silently
//! accepted, see [`Config::not_yet`].
//!
//! Start with [`read`], then `table`, from which everything else is derived.

mod access_options;
mod addresses;
mod auto;
mod backups;
mod bitnami;
mod check;
mod cluster;
mod comments;
mod discovery;
mod effective;
mod embedded;
mod env_file;
mod env_file_lints;
mod finding;
mod gates;
mod given;
mod help;
mod hints;
mod misplaced;
mod shared;
mod shell_file;
mod static_pod;
mod systemd;
mod table;
mod threads;
mod tls;
mod validate;
mod value;
mod value_diagnostics;
mod variables;
mod waits;
mod witness;
mod yaml;

#[cfg(test)]
mod tests;

pub use auto::Auto;
pub use backups::Backups;
pub use bitnami::{Bitnami, IMAGE_USER_VARIABLE};
pub use check::{
    Service, ServiceVariables, check, read_for_tool, variables_of, warning_text, warnings_of,
};
pub use cluster::{initial_cluster, same_urls};
pub use discovery::{Discovery, Proxy, ProxyMode, V3};
pub use effective::{
    Auth, AutoCompaction, Bootstrap, Checks, Config, Console, InitialCheck, Keepalive, Limits,
    Monitoring, QUOTA_BYTES_DEFAULT, Raft, SocketOptions, Tracing, Urls,
};
pub use embedded::read_embedded;
pub use finding::{Finding, Report};
pub use gates::FeatureGates;
pub use help::{
    Build, VERSION_ETCD, build_warning, current_options, option_sections, set_build, version,
};
pub use hints::command_of_a_client;
pub use logging::{Level, LogRecord};
pub use shared::{SharedOption, sharing_of};
pub use shell_file::{Assignment, assignments};
pub use static_pod::StaticPod;
pub use table::Sharing;
pub use threads::ClientThreads;
pub use tls::MANAGED_CERT_LIFETIMES;
pub use waits::Waits;
pub use witness::Witness;

pub use self::yaml::is_member_key;

use std::io;
use std::net::UdpSocket;

use env_file::EnvFile;
use given::{Flags, Given};
use logging::NOT_SHOWN;

/// Input besides the arguments.
pub struct Env<'a> {
    /// Name by which the program was called.
    pub program: String,
    /// All environment variables.
    pub env: Vec<(String, String)>,
    /// Reads a file.
    pub read_file: &'a dyn Fn(&str) -> io::Result<Vec<u8>>,
    /// Returns this machine's address as seen by others, if there is one.
    pub default_host: &'a dyn Fn() -> Option<String>,
}

impl Env<'_> {
    fn variable(&self, name: &str) -> Option<&str> {
        let found = self.env.iter().find(|(key, _)| key == name);
        found.map(|(_, value)| value.as_str())
    }
}

impl Env<'static> {
    /// Files and addresses of this machine, without the name and the variables of this process.
    pub fn without_variables() -> Self {
        Env {
            program: String::new(),
            env: Vec::new(),
            read_file: &|path| machine::text_file::read(path),
            default_host: &default_host,
        }
    }

    /// Input of this process. Invalid UTF-8 is replaced by replacement characters.
    pub fn of_this_process() -> Self {
        let text = |os: std::ffi::OsString| os.to_string_lossy().into_owned();
        Env {
            program: std::env::args_os().next().map(text).unwrap_or_default(),
            env: std::env::vars_os()
                .map(|(key, value)| (text(key), text(value)))
                .collect(),
            ..Env::without_variables()
        }
    }
}

/// Result of reading a configuration.
#[derive(Debug)]
pub enum Outcome {
    /// Start a member. Log the notes after opening the log.
    Run(Box<Config>, Vec<LogRecord>),
    /// Print the texts and end the process.
    Exit(Exit),
}

/// Result of a command that starts no member. Write `stdout` and `stderr` unchanged, log `notes` to
/// standard error with [`logging::print_notes`], and exit with `code`.
#[derive(Debug, Default, PartialEq)]
pub struct Exit {
    /// Exit code: 0 for help and version, 1 for a bad configuration, 2 for bad flags.
    pub code: u8,
    /// Text for standard output.
    pub stdout: String,
    /// Text for standard error.
    pub stderr: String,
    /// Log lines.
    pub notes: Vec<LogRecord>,
}

impl Exit {
    /// Writes all texts and returns the exit code.
    pub fn act(&self) -> std::process::ExitCode {
        use std::io::Write as _;
        // Ignore errors: a closed stream has no reader.
        let _ = io::stdout().write_all(self.stdout.as_bytes());
        let _ = io::stderr().write_all(self.stderr.as_bytes());
        logging::print_notes(&self.notes);
        std::process::ExitCode::from(self.code)
    }
}

/// Reads the configuration of a member. `args` are the arguments after the program's name.
///
/// A configuration file overrides all other flags and variables. Without one, a variable sets an
/// option whose flag is not given.
/// Source: upstream `server/etcdmain/config.go`, `parse`.
pub fn read(args: &[String], env: &Env<'_>) -> Outcome {
    let file = EnvFile::find(env);
    let mut report = Report::default();
    match comments::strip(args, env, &file) {
        Some(stripped) => {
            report.warn(stripped.warning);
            read_from(&stripped.args, &stripped.env, &stripped.file, report)
        }
        None => read_from(args, env, &file, report),
    }
}

fn read_from(args: &[String], env: &Env<'_>, file: &EnvFile, mut report: Report) -> Outcome {
    let (flags, positional) = match given::read_flags(args) {
        Ok((Flags::Start(given), positional)) => (given, positional),
        Ok((Flags::Help, _)) => {
            return Outcome::Exit(Exit {
                stdout: help::help(),
                ..Exit::default()
            });
        }
        Err(mistakes) => {
            let stderr = format!("{}\n{}\n", mistakes.join("\n"), help::USAGE);
            return Outcome::Exit(Exit {
                code: 2,
                stderr,
                ..Exit::default()
            });
        }
    };
    if let Some(hint) = positional
        .first()
        .and_then(|_| hints::command_of_a_client(&positional))
    {
        return Outcome::Exit(Exit {
            code: 1,
            stderr: format!("{hint}\n"),
            ..Exit::default()
        });
    }
    if let Some(argument) = positional.first() {
        return failed(
            Vec::new(),
            vec![format!("{} is not a valid flag", go::quote(argument))],
        );
    }
    if flags.flag("version") {
        return Outcome::Exit(Exit {
            stdout: help::version(),
            ..Exit::default()
        });
    }
    let mut command_line = vec![env.program.clone()];
    command_line.extend(shown(args));
    let running = LogRecord::new(Level::Info, "Running: ").with("args", command_line.clone());
    report.notes.push(running.routine());
    match load(flags, env, file, &mut report) {
        Some(mut config) => {
            config.command_line = command_line;
            Outcome::Run(Box::new(config), report.notes)
        }
        None => failed(report.notes, report.mistakes),
    }
}

/// Makes the configuration from the flags and the variables, or from the file that they name.
/// `file` is where the variables came from. `None`: `report` has the mistakes.
fn load(flags: Given, env: &Env<'_>, file: &EnvFile, report: &mut Report) -> Option<Config> {
    let mut bitnami = Bitnami::detect(&flags, env);
    let given = match &mut bitnami {
        Some(bitnami) => bitnami.gather(flags, env, file, report)?,
        None => gather(flags, env, file, report)?,
    };
    let mut config = complete(given, env, report)?;
    config.bitnami = bitnami;
    Some(config)
}

/// The second half of [`load`]: checks the options against each other.
fn complete(given: Given, env: &Env<'_>, report: &mut Report) -> Option<Config> {
    let mut config = Config::new(given, env.default_host, report)?;
    config.waits = Waits::read(env, report)?;
    config.client_threads.gomaxprocs = env
        .variable("GOMAXPROCS")
        .and_then(threads::read_gomaxprocs);
    config.backups.variables.clone_from(&env.env);
    Some(config)
}

/// The first half of [`load`]: the options, not yet checked against each other.
fn gather(flags: Given, env: &Env<'_>, file: &EnvFile, report: &mut Report) -> Option<Given> {
    if let Some(why) = &file.refusal {
        report.stop(why.clone());
        return None;
    }
    let path = Some(flags.text("config-file")).filter(|path| !path.is_empty());
    let path = path.as_deref().or(env.variable("ETCD_CONFIG_FILE"));
    let passed = misplaced::passed(&flags, &env.env);
    let mut given = match path.filter(|path| !path.is_empty()) {
        Some(path) => {
            let mut given = from_file(path, env, file, report);
            variables::beside_file(&mut given, &env.env, file, report);
            variables::lost_beside_file(file, report);
            given.is_from_yaml = true;
            given
        }
        None => {
            let mut given = flags;
            variables::read(&mut given, &env.env, file, report);
            // If a value has swallowed other lines, their options would be reported as missing.
            let is_complete = file.variables.iter().all(|line| !line.takes_lines);
            if report.is_exhaustive && is_complete && !report.mistakes.is_empty() {
                given.translate_old_names(&mut report.notes);
                validate::check(&given, report);
            }
            given
        }
    };

    misplaced::adopt_key(&mut given, &passed, &env.env, file, report);
    if given.is_from_yaml && report.mistakes.is_empty() {
        misplaced::name_ignored(&mut given, &passed, file, report);
    }
    report.mistakes.is_empty().then_some(given)
}

/// Address of the interface with the default route, for [`Env::default_host`].
///
/// Sends no packet: "connecting" a UDP socket to an address reserved for documentation is enough to
/// make the system choose the local address.
fn default_host() -> Option<String> {
    let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
    socket.connect("192.0.2.1:9").ok()?;
    let address = socket.local_addr().ok()?.ip();
    (!address.is_unspecified() && !address.is_loopback()).then(|| address.to_string())
}

/// Resolves `host:port`, for [`Config::check_bootstrap`].
pub fn resolve(host_port: &str) -> Option<String> {
    transport::dns::first_address(host_port).map(|address| address.to_string())
}

fn from_file(path: &str, env: &Env<'_>, file: &EnvFile, report: &mut Report) -> Given {
    match (env.read_file)(path) {
        Ok(bytes) => {
            let given = yaml::read(path, &bytes, report);
            let text = "loaded server configuration, other configuration command line flags and environment variables will be ignored if provided";
            let note = LogRecord::new(Level::Info, text).with("path", path);
            report
                .notes
                .extend(report.mistakes.is_empty().then_some(note));
            given
        }
        Err(why) => {
            let why = match why.kind() {
                io::ErrorKind::NotFound => "no such file or directory".to_owned(),
                io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
                _ => why.to_string(),
            };
            let line = file.line("ETCD_CONFIG_FILE", path);
            let finding = Finding::new("config-file", format!("open {path}: {why}"));
            report.stop(finding.explain(line.map(|line| &line.source)));
            Given::default()
        }
    }
}

/// Ends a start because of mistakes in the configuration. Logs one line for each, with etcd's text.
fn failed(mut notes: Vec<LogRecord>, mistakes: Vec<String>) -> Outcome {
    notes.extend(mistakes.into_iter().map(verify_failed));
    Outcome::Exit(Exit {
        code: 1,
        notes,
        ..Exit::default()
    })
}

fn verify_failed(mistake: String) -> LogRecord {
    LogRecord::new(Level::Warn, "failed to verify flags").with("error", mistake)
}

/// Returns the arguments for the log, without secret values.
fn shown(args: &[String]) -> Vec<String> {
    let mut hide_next = false;
    let mut out = Vec::with_capacity(args.len());
    for arg in args {
        let body = arg.trim_start_matches('-');
        let (name, value) = body
            .split_once('=')
            .map_or((body, None), |(name, value)| (name, Some(value)));
        let secret = arg.starts_with('-') && table::find(name).is_some_and(|row| row.secret);
        out.push(match (hide_next, secret, value) {
            (true, _, _) => NOT_SHOWN.to_owned(),
            (false, true, Some(_)) => format!("--{name}={NOT_SHOWN}"),
            _ => arg.clone(),
        });
        hide_next = !hide_next && secret && value.is_none();
    }
    out
}
