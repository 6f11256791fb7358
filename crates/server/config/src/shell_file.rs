//! Reads a file of variables that no service manager reads, such as the defaults of `etcdctl`.
//!
//! Users write such a file in systemd's or a shell's syntax, with any editor. Beyond systemd's
//! syntax, it may therefore have a byte order mark, `export`, comments after values, and `~` or
//! `$HOME` at the beginning of a value. Anything else that a shell would expand is an error.

use super::env_file_lints::{self, Lint};
use super::systemd::{self, Quoting, Statement, ValueByte, is_break};

/// `NAME=value` in a file.
#[derive(Debug, PartialEq, Eq)]
pub struct Assignment {
    /// Counted from 1.
    pub line: usize,
    pub name: String,
    pub value: String,
}

/// The assignments in the order of the file. `home` is the user's home directory.
///
/// # Errors
/// The first line with a mistake, and the cause. The cause shows no value: it may be a password.
pub fn assignments(file: &[u8], home: Option<&str>) -> Result<Vec<Assignment>, (usize, String)> {
    let file = file.strip_prefix(b"\xef\xbb\xbf").unwrap_or(file);
    if file.contains(&0) {
        let cause = "a NUL byte, as in UTF-16; save the file as UTF-8";
        return Err((1, cause.to_owned()));
    }

    // Drop the carriage returns of CRLF, so that a backslash still continues its line.
    let is_kept = |at: &usize| !file[*at..].starts_with(b"\r\n");
    let file: Vec<u8> = (0..file.len()).filter(is_kept).map(|at| file[at]).collect();

    let (mut line, mut counted) = (1, 0);
    let mut found = Vec::new();
    for statement in systemd::statements(&file) {
        let before = &file[counted..statement.span.start];
        line += before.iter().filter(|byte| is_break(**byte)).count();
        counted = statement.span.start;
        let (name, value) = read(&file, statement, home).map_err(|cause| (line, cause))?;
        found.push(Assignment { line, name, value });
    }
    Ok(found)
}

fn read(
    file: &[u8],
    mut statement: Statement,
    home: Option<&str>,
) -> Result<(String, String), String> {
    if let Some(name) = &mut statement.name
        && let Some(rest @ [b' ' | b'\t', ..]) = name.strip_prefix(b"export")
    {
        let rest = rest.trim_ascii_start().to_vec();
        statement.span.start += name.len() - rest.len();
        *name = rest;
    }

    let Some(name) = statement.variable() else {
        return Err(env_file_lints::of_name(file, &statement).1.text());
    };
    if statement.is_open || statement.value.iter().any(|letter| is_break(letter.byte)) {
        return Err("the value has no closing quote".to_owned());
    }

    let letters = without_remark(file, &statement.value);
    let (home, letters) = match home_prefix(letters) {
        0 => ("", letters),
        length => (home.ok_or("HOME is not set")?, &letters[length..]),
    };

    let bytes: Vec<u8> = letters.iter().map(|letter| letter.byte).collect();
    for (at, letter) in letters.iter().enumerate() {
        let cause = match (letter.quoting, &bytes[at..]) {
            (Quoting::Single | Quoting::Escaped, _) => continue,
            (_, [b'$', _, ..] | [b'`', ..]) => {
                "variables and commands are not expanded in this file; write the value itself, or \
                 use single quotes for literal text"
            }
            (Quoting::Plain, [b'"' | b'\'', ..]) => return Err(Lint::StrayQuote.text()),
            (Quoting::Plain, [b' ' | b'\t' | b';', ..]) => {
                "unquoted space or semicolon; quote the value, and put each variable on its own \
                 line"
            }
            _ => continue,
        };
        return Err(cause.to_owned());
    }

    let value = String::from_utf8(bytes);
    let value = value.map_err(|_| "invalid UTF-8; save the file as UTF-8")?;
    let is_literal = letters
        .first()
        .is_some_and(|first| first.quoting == Quoting::Single);
    match machine::text_file::strange_character(&value).filter(|_| !is_literal) {
        Some((_, cause)) => Err(cause),
        None => Ok((name.to_owned(), format!("{home}{value}"))),
    }
}

/// The value up to a `#` that follows a space or a quote, without spaces at its end.
fn without_remark<'a>(file: &[u8], value: &'a [ValueByte]) -> &'a [ValueByte] {
    let is_plain = |letter: &ValueByte, bytes: &[u8]| {
        letter.quoting == Quoting::Plain && bytes.contains(&letter.byte)
    };
    let begins_remark =
        |letter: &ValueByte| is_plain(letter, b"#") && b" \t\"'".contains(&file[letter.offset - 1]);
    let value = &value[..value.iter().position(begins_remark).unwrap_or(value.len())];
    let last = value.iter().rposition(|letter| !is_plain(letter, b" \t"));
    &value[..last.map_or(0, |last| last + 1)]
}

/// Length of the `~` or `$HOME` at the beginning of a path, or 0 if there is none.
fn home_prefix(value: &[ValueByte]) -> usize {
    let is_replaced =
        |letter: &&ValueByte| matches!(letter.quoting, Quoting::Plain | Quoting::Double);
    let letters = value.iter().take_while(is_replaced);
    let bytes: Vec<u8> = letters.map(|letter| letter.byte).collect();
    let mut forms = ["~/", "$HOME/", "${HOME}/"].into_iter();
    let form = forms.find(|form| bytes.starts_with(form.as_bytes()));
    form.map_or(0, |form| form.len() - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_as_their_authors_mean_them() {
        for (file, line, value) in [
            (&b"A=x"[..], 1, "x"),
            (b"\xef\xbb\xbfA=x\r\n", 1, "x"),
            (
                b"\xef\xbb\xbf# f\xfcr\r\n\r\n  export\tA=\"x y\"\r\n",
                3,
                "x y",
            ),
            (b"# one\rA = 'x$y' \r", 2, "x$y"),
            (b"A=x,\\\r\ny\r\n", 1, "x,y"),
            (b"A=x  # it's \"$so\"\n", 1, "x"),
            (b"A=\"x\"##remark\n", 1, "x"),
            (b"A=x#y\n", 1, "x#y"),
            (b"A=\"x #y\"\n", 1, "x #y"),
            (b"A= # none\n", 1, ""),
            (b"A=~/x\n", 1, "/home/a/x"),
            (b"A=\"${HOME}/x\"\n", 1, "/home/a/x"),
            (b"A='~/x'\n", 1, "~/x"),
            ("A='“x”'\n".as_bytes(), 1, "“x”"),
        ] {
            let (name, value) = ("A".to_owned(), value.to_owned());
            let expected = vec![Assignment { line, name, value }];
            let text = String::from_utf8_lossy(file);
            assert_eq!(assignments(file, Some("/home/a")), Ok(expected), "{text}");
        }
    }

    #[test]
    fn a_mistake_has_its_line_and_cause_but_no_value() {
        for (file, line, cause) in [
            (&b"\xff\xfeA\0=\0"[..], 1, "UTF-16"),
            (b"A=1\r\nB=\"secret\r\nC=\"x\"\r\n", 2, "no closing quote"),
            (b"A=secret\"\n", 1, "quote is missing"),
            (b"\n\nA: secret\n", 3, "not NAME=value"),
            (b"[etcdctl]\n", 1, "not NAME=value"),
            (b"export A-B=secret\n", 1, "the name contains"),
            (b"A=$secret/x\n", 1, "not expanded"),
            (b"A=\"$(secret)\"\n", 1, "not expanded"),
            (b"A=secret B=y\n", 1, "its own line"),
            (b"A=secret\xfc\n", 1, "invalid UTF-8"),
            (b"A=~/secret\n", 1, "HOME is not set"),
            ("A=“secret”\n".as_bytes(), 1, "quot"),
        ] {
            let text = String::from_utf8_lossy(file);
            let found = assignments(file, None).expect_err(&text);
            assert_eq!(found.0, line, "{text}");
            assert!(found.1.contains(cause), "{text}: {found:?}");
            assert!(!found.1.contains("secret"), "{found:?}");
        }
    }
}
