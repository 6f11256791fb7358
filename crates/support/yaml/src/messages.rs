//! Explains why a hand-written file is not YAML.

use crate::events::{Invalid, Position};

/// The message for an error in `text`, which is the content of the file `path`.
pub fn not_yaml(path: &str, text: &str, invalid: &Invalid) -> String {
    let begun = invalid.context.as_ref().map(|(_, place)| place.line);
    // A key with a wrong colon or space is text, and the error comes with the next key.
    let line = invalid.place.line;
    let mut lines = begun.into_iter().chain([line, (line - 1).max(1)]);
    let strange = lines.find_map(|line| strange_in_line(text, line));
    let origin = match (strange, &invalid.context) {
        (Some((place, cause)), _) => format!("{}: {cause}", place.in_file(path)),
        (None, Some((context, begun))) => {
            let origin = invalid.place.in_file(path);
            format!("{origin}: {context} that begins on line {}", begun.line)
        }
        (None, None) => invalid.place.in_file(path),
    };
    let problem = &invalid.problem;
    format!("error converting YAML to JSON: yaml: {problem} ({origin})")
}

/// Finds a character before a line's remark that YAML does not take for what it looks like.
pub fn strange_in_line(text: &str, line: usize) -> Option<(Position, String)> {
    let letters = text.lines().nth(line - 1)?.split('#').next()?;
    let indent = &letters[..letters.len() - letters.trim_start().len()];
    let tab = indent.find('\t');
    let tab = tab.map(|at| (at, "indent with spaces, not with tabs".to_owned()));
    let (at, cause) = tab.or_else(|| machine::text_file::strange_character(letters))?;
    let character = letters[..at].chars().count() + 1;
    Some((Position { line, character }, cause))
}
