//! Questions to the person at the terminal.

use std::io::{self, Write as _};

use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use crate::CommandError;

/// Asks for a password, which the terminal does not show. Without a terminal: the next line of
/// standard input.
pub fn ask_password(prompt: &str) -> Result<String, CommandError> {
    print!("{prompt}");
    let _ = io::stdout().flush();
    let input = io::stdin();
    let before = tcgetattr(&input).ok();
    let is_terminal = before.is_some();
    if let Some(mut silent) = before.clone() {
        silent.local_modes.remove(LocalModes::ECHO);
        let _ = tcsetattr(&input, OptionalActions::Now, &silent);
    }
    let mut line = String::new();
    let read = input.read_line(&mut line);
    if let Some(before) = before {
        let _ = tcsetattr(&input, OptionalActions::Now, &before);
    }
    if is_terminal || !prompt.is_empty() {
        println!();
    }
    match read {
        Ok(0) => Err("EOF".to_owned().into()),
        Ok(_) => Ok(line.trim_end_matches(['\r', '\n']).to_owned()),
        Err(why) => Err(why.to_string().into()),
    }
}
