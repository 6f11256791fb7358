//! `quorate check-config`: validates the files of a member or an agent without starting either.

mod agent_conf;
mod kind;
mod templates;

use std::path::{Path, PathBuf};

use clap::builder::PossibleValuesParser;
use cli::{CommandError, flags, harmless, say};
use config::Env;
use ctl::agent_conf::{AgentConf, OF_SERVICE};
use machine::text_file;
use machine::user::User;
use services::agent::Validation;

use crate::local::agent::UNIT;
use crate::local::installation::has_begun;
use crate::local::unit::Unit;
use crate::local::user::as_user;
use crate::table::{Action, Invocation, Row, Syntax};
use kind::Kind;

pub(crate) const ROW: Row = Row {
    name: "check-config",
    summary: "Check the configuration of a member or an agent",
    usage: "[FILE|DIR]... [flags]",
    description: "\
Checks a member's file, an `agent.conf`, service files, templates with their definitions, or a
directory of either. The content shows the kind of a file, so it may have any name. The command
changes nothing, needs no cluster, and is safe to run while the member or agent is running.

A member's file contains variables for systemd, YAML for `--config-file` or a static pod manifest.
It gets the startup checks: certificates, listen addresses, data directory and log files. For an
`agent.conf`, the agent's services directory is checked too.

FILE defaults to the file that `QUORATE_ENV_FILE` names or `etcd.service` reads, or else to
`/etc/etcd/etcd.conf`. On an application host, it defaults to `/etc/etcd/agent.conf` and
`/etc/etcd/templates.d`.",
    flags: || {
        let kind = flags::text(
            "as",
            "kind of the files: member, agent, services or templates",
        );
        let kind = kind.value_parser(PossibleValuesParser::new(Kind::NAMES));
        vec![flags::rest(), kind.value_name("KIND")]
    },
    usage_status: 2,
    syntax: Syntax::Strict,
    examples: &[
        (
            "Check the service's configuration before a restart",
            "quorate check-config",
        ),
        (
            "Check a YAML file",
            "quorate check-config /etc/etcd/etcd.yml",
        ),
        (
            "Check the service files of a repository",
            "quorate check-config services.d",
        ),
    ],
    exit_statuses: &[
        (0, "The files are valid, possibly with warnings"),
        (
            1,
            "A member or agent would not start, or a line, a service or a template does not have its intended effect",
        ),
        (2, "Invalid command line"),
    ],
    action: Action::Run(run),
    ..Row::DEFAULT
};

fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    let usage = |text| Err(CommandError::bad_args(text).with_code(ROW.usage_status));
    let mut paths = call.args();
    if paths.iter().any(|path| path == "-") {
        return usage("use /dev/stdin to check standard input");
    }
    let mut chosen = (call.given.get_one::<String>("as")).and_then(|name| Kind::named(name));
    let mut check = Check::default();
    let of_unit = Path::new(crate::local::templates::SERVICE_DIR);
    if paths.is_empty() && chosen == Some(Kind::Templates) {
        paths.push(of_unit.display().to_string());
    }
    if paths.is_empty() {
        let conf = match (chosen, agent_of_host()) {
            (Some(Kind::Member), _) | (None, None) => return check_member(None),
            (_, conf) => conf.unwrap_or(OF_SERVICE.into()),
        };
        if chosen.is_none() && conf == Path::new(OF_SERVICE) && has_entries(of_unit) {
            check.add_templates(of_unit, true)?;
        }
        let path = match *chosen.get_or_insert(Kind::Agent) {
            Kind::Services => agent_conf::services_dir_of(&conf),
            _ => conf,
        };
        paths.push(path.display().to_string());
    }

    let mut members = Vec::new();
    for path in &paths {
        let is_dir = Path::new(path).is_dir();
        match is_dir.then(|| chosen.unwrap_or_else(|| Kind::of_directory(path.as_ref()))) {
            Some(Kind::Services) => check.add_folder(path.as_ref())?,
            Some(Kind::Templates) => check.add_templates(path.as_ref(), true)?,
            _ => check.add_file(path, chosen, &mut members)?,
        }
    }
    // The check of a member changes the user and the working directory, so it comes last.
    if members.len() > 1 {
        return usage("check the files of members one at a time");
    }
    let is_valid = check.finish();
    if let Some((path, bytes)) = members.first() {
        check_member(Some((path, bytes)))?;
    }
    CommandError::exit_with(u8::from(!is_valid))
}

fn has_entries(dir: &Path) -> bool {
    std::fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some())
}

/// The `agent.conf` of this host, unless it has a member.
fn agent_of_host() -> Option<PathBuf> {
    let has_member = std::env::var_os("QUORATE_ENV_FILE").is_some() || has_begun(None);
    AgentConf::locate().filter(|_| !has_member)
}

/// The check of an agent's files.
#[derive(Default)]
struct Check {
    /// All service files, since two of them may have the same instance.
    services: Option<Validation>,
    has_failed: bool,
}

impl Check {
    /// The file of a member is added to `members`.
    fn add_file<'a>(
        &mut self,
        path: &'a str,
        chosen: Option<Kind>,
        members: &mut Vec<(&'a str, Vec<u8>)>,
    ) -> Result<(), CommandError> {
        let bytes = text_file::read(path);
        let bytes = bytes.map_err(|why| CommandError::bare(format!("{path}: {why}"), 1))?;
        match chosen.unwrap_or_else(|| Kind::of(path, &bytes, || agent_of_host().is_some())) {
            Kind::Member => members.push((path, bytes)),
            Kind::Agent => self.add_agent_conf(path, &bytes)?,
            Kind::Services => self.add_service_file(path, bytes)?,
            Kind::Templates => {
                let is_yaml = path.ends_with(".yaml") || path.ends_with(".yml");
                self.add_templates(path.as_ref(), is_yaml || kind::is_definition(&bytes))?;
            }
        }
        Ok(())
    }

    fn add_templates(&mut self, path: &Path, is_definition: bool) -> Result<(), CommandError> {
        let found = async { Ok(templates::check(path, is_definition).await) };
        let (valid, errors) = crate::runtime::block_on(found)?;
        self.print(&[], &errors);
        say!("valid templates: {valid}; invalid ones: {}", errors.len());
        Ok(())
    }

    fn add_agent_conf(&mut self, path: &str, bytes: &[u8]) -> Result<(), String> {
        let user = user_of_service(path.as_ref());
        let found = as_user(user.as_ref(), || Ok(agent_conf::check(path, bytes)))?;
        self.print(&found.warnings, &found.errors);
        if found.errors.is_empty() {
            say!("{path}: an agent would start with it");
        } else {
            say!("{path}: an agent would not run as meant with it");
        }
        match found.services_dir {
            Some(folder) => self.add_folder_as(user.as_ref(), &folder),
            None => Ok(()),
        }
    }

    fn add_folder(&mut self, path: &Path) -> Result<(), String> {
        self.add_folder_as(user_of_service(path).as_ref(), path)
    }

    fn add_folder_as(&mut self, user: Option<&User>, path: &Path) -> Result<(), String> {
        let services = self.services.get_or_insert_default();
        as_user(user, || {
            services.add_folder(path);
            Ok(())
        })
    }

    fn add_service_file(&mut self, path: &str, bytes: Vec<u8>) -> Result<(), String> {
        // A tool's temporary file gets its final name and mode after the check.
        let extension = Path::new(path).extension().unwrap_or_default();
        let is_final = ["yaml", "yml", "json"]
            .iter()
            .any(|known| extension.eq_ignore_ascii_case(known));
        if let Some(user) = user_of_service(path.as_ref()).filter(|_| is_final) {
            let open = || std::fs::File::open(path).map_err(|why| why.to_string());
            if let Err(why) = as_user(Some(&user), open) {
                self.print(
                    &[],
                    &[format!("{path}: {why}; let the agent's user read it")],
                );
            }
        }
        self.services.get_or_insert_default().add_file(path, bytes);
        Ok(())
    }

    fn print(&mut self, warnings: &[String], errors: &[String]) {
        for warning in warnings {
            say!("warning: {}", harmless(warning));
        }
        for error in errors {
            say!("{}", harmless(error));
        }
        self.has_failed |= !errors.is_empty();
    }

    /// Returns whether all files are valid.
    fn finish(mut self) -> bool {
        if let Some(verdict) = self.services.take().map(Validation::finish) {
            self.print(&verdict.warnings, &verdict.errors);
            let (valid, problems) = (verdict.services, verdict.errors.len());
            say!("valid services: {valid}; problems in service files: {problems}");
        }
        !self.has_failed
    }
}

/// The user as whom root reads a file of `quorate-agent.service`, because root may read any file.
fn user_of_service(path: &Path) -> Option<User> {
    let path = std::path::absolute(path).ok()?;
    let is_read = path == Path::new(OF_SERVICE)
        || path.starts_with(agent_conf::services_dir_of(OF_SERVICE.as_ref()));
    if !is_read || !rustix::process::geteuid().is_root() {
        return None;
    }
    Unit::named(UNIT)?.user()
}

/// `file` has the path and the content, because a pipe can be read only once.
fn check_member(file: Option<(&str, &[u8])>) -> Result<(), CommandError> {
    let unit = Unit::find();
    let options = unit.as_ref().map(Unit::options).unwrap_or_default();
    let preflight = |path: &str, config: &config::Config, report: &mut config::Report| {
        preflight(
            unit.as_ref().filter(|unit| unit.reads(path)),
            config,
            report,
        );
    };
    // The check reads the file again as the service's user, to find out whether that user may.
    let unread = std::cell::Cell::new(file);
    let read_file = |name: &str| match unread.take() {
        Some((path, bytes)) if path == name => Ok(bytes.to_vec()),
        _ => text_file::read(name),
    };
    let env = Env {
        read_file: &read_file,
        ..Env::of_this_process()
    };
    let exit = config::check(file.map(|(path, _)| path), &env, &options, &preflight);
    _ = exit.act();
    CommandError::exit_with(exit.code)
}

/// Runs the startup checks as the service's user.
fn preflight(unit: Option<&Unit>, config: &config::Config, report: &mut config::Report) {
    if let Some(user) = unit.and_then(Unit::enter) {
        report.warn(format!("checked as {user}, the user of etcd.service"));
    }
    let directories = unit.map(Unit::directories).unwrap_or_default();
    lifecycle::preflight(config, &directories, report);
}
