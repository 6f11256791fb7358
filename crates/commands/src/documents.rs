//! Completion scripts and manual pages, for packages.
//!
//! Both come from the tables of commands that also parse the arguments. The server's options are not
//! known here: the binary passes them in.

use std::fs;
use std::path::Path;

use clap::{Arg, ArgAction, Command};
use cli::{CommandError, os_error};

/// An option of the server.
#[derive(Clone, Copy, Debug)]
pub struct ServerOption {
    /// The flag without dashes.
    pub name: &'static str,
    /// One sentence.
    pub help: &'static str,
    /// Whether it takes a value.
    pub takes_value: bool,
}

pub(crate) const COMPLETION_USAGE: &str =
    "quorate completion bash|zsh|fish|powershell [quorate|etcd|etcdctl|etcdutl]";
pub(crate) const MANUAL_USAGE: &str = "quorate man DIR";

/// Writes the completion script of `program` for a shell to standard output.
///
/// # Errors
/// The shell or the program is unknown.
pub(crate) fn completion(args: &[String], server: &[ServerOption]) -> Result<(), CommandError> {
    let (shell, program) = match args {
        [shell] => (shell, "quorate"),
        [shell, program] => (shell, program.as_str()),
        _ => return Err(CommandError::bad_args(format!("usage: {COMPLETION_USAGE}"))),
    };
    cli::completion::print(shell, table(program, server)?)
}

/// Writes a manual page for each program and command into a folder.
///
/// # Errors
/// The folder cannot be written to.
pub(crate) fn manual(args: &[String], server: &[ServerOption]) -> Result<(), CommandError> {
    let [folder] = args else {
        return Err(CommandError::bad_args(format!("usage: {MANUAL_USAGE}")));
    };
    let folder = Path::new(folder);
    fs::create_dir_all(folder).map_err(|why| os_error("create", folder, &why))?;
    for program in ["quorate", "etcdctl", "etcdutl"] {
        let table = if program == "quorate" {
            server_table(program, server)
                .subcommands(cluster_commands())
                .subcommand(crate::rejoin::cluster::command())
                .disable_help_subcommand(true)
        } else {
            table(program, server)?.disable_help_subcommand(true)
        };
        clap_mangen::generate_to(table, folder).map_err(|why| os_error("write", folder, &why))?;
    }
    Ok(())
}

/// The commands and flags of a program.
fn table(program: &str, server: &[ServerOption]) -> Result<Command, CommandError> {
    Ok(match program {
        "etcdctl" => ctl::etcdctl::table(),
        "etcdutl" => ctl::etcdutl::table(),
        "etcd" => server_table("etcd", server),
        "quorate" => server_table("quorate", server)
            .subcommands(cluster_commands())
            .subcommand(crate::rejoin::cluster::command())
            .subcommand(ctl::etcdctl::table())
            .subcommand(ctl::etcdutl::table()),
        other => return Err(format!("no program {other:?}").into()),
    })
}

fn cluster_commands() -> [Command; 4] {
    [
        crate::backup::command(),
        crate::console::command(),
        crate::service::command(),
        crate::agent::command(),
    ]
    .map(crate::own::with_cluster_flags)
}

fn server_table(name: &'static str, options: &[ServerOption]) -> Command {
    let flag = |option: &ServerOption| {
        let flag = Arg::new(option.name).long(option.name).help(option.help);
        if option.takes_value {
            flag.value_name("value")
        } else {
            flag.action(ArgAction::SetTrue)
        }
    };
    Command::new(name)
        .about("A distributed key-value store with the interfaces of etcd")
        .disable_version_flag(true)
        .disable_help_flag(true)
        .args(options.iter().map(flag))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVER: &[ServerOption] = &[ServerOption {
        name: "data-dir",
        help: "Path to the data directory.",
        takes_value: true,
    }];

    #[test]
    fn every_program_has_a_sound_table() {
        for program in ["quorate", "etcd", "etcdctl", "etcdutl"] {
            let table = table(program, SERVER);
            table.expect("known").debug_assert();
        }
    }

    #[test]
    fn each_command_has_a_manual_page() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().to_str().expect("text").to_owned();
        manual(&[path], SERVER).expect("written");
        for (page, part) in [
            ("quorate.1", "data\\-dir"),
            ("quorate-rejoin.1", "set\\-aside"),
            ("etcdctl-member-list.1", "Lists all members"),
            ("etcdctl-cluster-health.1", "check the health"),
            ("etcdutl-snapshot-restore.1", "bump\\-revision"),
        ] {
            let text = fs::read_to_string(folder.path().join(page));
            let text = text.unwrap_or_else(|why| panic!("{page}: {why}"));
            assert!(text.contains(part), "{page}: {text}");
        }
    }
}
