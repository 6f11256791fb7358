//! Generates shell completion scripts from a table of commands.

use clap::Command;
use clap_complete::Shell;

use crate::{CommandError, output};

/// Prints the script for the program that `table` describes.
pub fn print(shell: &str, mut table: Command) -> Result<(), CommandError> {
    let program = table.get_name().to_owned();
    let shell = match shell {
        "bash" => Shell::Bash,
        "zsh" => Shell::Zsh,
        "fish" => Shell::Fish,
        "powershell" => Shell::PowerShell,
        other => {
            let why = format!("invalid argument {other:?} for \"{program} completion\"");
            return Err(
                format!("{why}\nSupported shells are bash, zsh, fish and powershell.").into(),
            );
        }
    };
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut table, program, &mut script);
    output::write_bytes(&script);
    Ok(())
}
