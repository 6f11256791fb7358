//! Writes to standard output, whose reader may exit early.

use std::io::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};

/// The status that a shell reports when SIGPIPE kills one of etcd's tools.
const EXIT_BROKEN_PIPE: i32 = 141;

/// As `println!`, for a reader that may leave early, as in `etcdctl ls | head -1`.
#[macro_export]
macro_rules! say {
    ($($text:tt)*) => { $crate::output::write_line(format_args!($($text)*)) };
}

/// As [`say`], without the end of the line.
#[macro_export]
macro_rules! show {
    ($($text:tt)*) => { $crate::output::write_text(format_args!($($text)*)) };
}

pub fn write_line(text: std::fmt::Arguments<'_>) {
    let mut out = std::io::stdout().lock();
    written(writeln!(out, "{text}"));
}

pub fn write_text(text: std::fmt::Arguments<'_>) {
    let mut out = std::io::stdout().lock();
    written(write!(out, "{text}").and_then(|()| out.flush()));
}

pub fn write_bytes(bytes: &[u8]) {
    let mut out = std::io::stdout().lock();
    written(out.write_all(bytes).and_then(|()| out.flush()));
}

static IGNORES_ERRORS: AtomicBool = AtomicBool::new(false);

/// From now on, output that cannot be written is dropped. For commands that must not stop halfway.
pub fn ignore_errors() {
    IGNORES_ERRORS.store(true, Ordering::Relaxed);
}

/// Exits if standard output cannot be written.
fn written(outcome: std::io::Result<()>) {
    match outcome {
        Ok(()) => {}
        Err(_) if IGNORES_ERRORS.load(Ordering::Relaxed) => {}
        Err(why) if why.kind() == std::io::ErrorKind::BrokenPipe => {
            std::process::exit(EXIT_BROKEN_PIPE);
        }
        Err(why) => {
            eprintln!("Error: write /dev/stdout: {why}");
            std::process::exit(1);
        }
    }
}

/// Escapes control characters, so that untrusted text cannot control the terminal.
pub fn harmless(text: &str) -> String {
    let steers = |letter: char| {
        letter.is_control() || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    let escaped = |letter: char| {
        if steers(letter) {
            letter.escape_default().to_string()
        } else {
            letter.to_string()
        }
    };
    text.chars().map(escaped).collect()
}

/// Aligns the cells of a table. Returns its lines.
pub fn columns<const N: usize>(rows: &[[String; N]]) -> Vec<String> {
    // One long cell must not make all rows long.
    let width = |column: usize| {
        rows.iter()
            .map(|row| row[column].chars().count())
            .filter(|width| *width <= 48)
            .max()
    };
    let widths: Vec<usize> = (0..N).map(|column| width(column).unwrap_or(0)).collect();
    let lines = rows.iter().map(|row| {
        let cells = row
            .iter()
            .zip(&widths)
            .map(|(cell, width)| format!("{cell:width$}  "));
        cells.collect::<String>().trim_end().to_owned()
    });
    lines.collect()
}
