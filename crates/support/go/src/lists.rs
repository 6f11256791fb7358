//! Lists as the flags of etcd's tools have them: one record of comma-separated values.
//!
//! Source: pflag's `string_slice.go`, and Go's `encoding/csv` with its default settings.

/// The items of the first line that is not empty, with Go's error texts. An item in double quotes
/// may contain commas, line ends, and `""` for a quote. An empty text has no items.
pub fn read_csv(text: &str) -> Result<Vec<String>, String> {
    if text.is_empty() {
        return Ok(Vec::new());
    }
    let text = text.replace("\r\n", "\n");
    let text = text.strip_suffix('\r').unwrap_or(&text);
    let mut rest = text.trim_start_matches('\n');
    if rest.is_empty() {
        return Err("EOF".to_owned());
    }
    let start = text.len() - rest.len();
    let mut items = Vec::new();
    loop {
        let (item, after) = match rest.strip_prefix('"') {
            Some(inside) => quoted(inside),
            None => plain(rest),
        }
        .map_err(|(left, why)| format!("{}: {why}", place(text, start, text.len() - left)))?;
        items.push(item);
        match after.strip_prefix(',') {
            Some(next) => rest = next,
            None => return Ok(items),
        }
    }
}

/// An item and the text behind it, or the number of bytes from a mistake to the end and its reason.
type Item<'a> = Result<(String, &'a str), (usize, &'static str)>;

fn plain(text: &str) -> Item<'_> {
    let (item, after) = text.split_at(text.find([',', '\n', '"']).unwrap_or(text.len()));
    if after.starts_with('"') {
        return Err((after.len(), "bare \" in non-quoted-field"));
    }
    Ok((item.to_owned(), after))
}

/// `text` begins behind the opening quote.
fn quoted(mut text: &str) -> Item<'_> {
    const WRONG_QUOTE: &str = "extraneous or missing \" in quoted-field";
    let mut item = String::new();
    loop {
        let (part, after) = text.split_once('"').ok_or((0, WRONG_QUOTE))?;
        item.push_str(part);
        match after.chars().next() {
            Some('"') => item.push('"'),
            Some(',' | '\n') | None => return Ok((item, after)),
            Some(_) => return Err((after.len() + 1, WRONG_QUOTE)),
        }
        text = &after[1..];
    }
}

/// Line and column of byte `at`, in a record that begins behind `start` empty lines.
fn place(text: &str, start: usize, at: usize) -> String {
    // A line end at the end of the text begins no line.
    let before = &text.as_bytes()[..at.min(text.len() - 1)];
    let line_ends = before
        .iter()
        .enumerate()
        .filter(|(_, byte)| **byte == b'\n');
    let (line, line_start) = line_ends.fold((1, 0), |(line, _), (end, _)| (line + 1, end + 1));
    let place = format!("parse error on line {line}, column {}", at - line_start + 1);
    if line == start + 1 {
        place
    } else {
        format!("record on line {}; {place}", start + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_one_record_of_gos_csv() {
        for (text, items) in [
            ("", &[][..]),
            ("a", &["a"]),
            ("a, b,", &["a", " b", ""]),
            (",", &["", ""]),
            (r#""a,b",c,"""d""","""#, &["a,b", "c", "\"d\"", ""]),
            ("\n\r\na\r\nb", &["a"]),
            ("a,\nb", &["a", ""]),
            ("\"a\nb\"\r", &["a\nb"]),
        ] {
            assert_eq!(read_csv(text).expect(text), items, "{text:?}");
        }
    }

    #[test]
    fn mistakes_have_gos_texts() {
        let (bare, missing) = (
            "bare \" in non-quoted-field",
            "extraneous or missing \" in quoted-field",
        );
        for (text, place, why) in [
            ("a\"b", "parse error on line 1, column 2", bare),
            ("a, \"b\"", "parse error on line 1, column 4", bare),
            ("\na\"", "parse error on line 2, column 2", bare),
            ("\"a", "parse error on line 1, column 3", missing),
            ("\"a\"b", "parse error on line 1, column 3", missing),
            ("\"a\n", "parse error on line 1, column 4", missing),
            (
                "\"a\nb",
                "record on line 1; parse error on line 2, column 2",
                missing,
            ),
        ] {
            assert_eq!(read_csv(text), Err(format!("{place}: {why}")), "{text:?}");
        }
        assert_eq!(read_csv("\n"), Err("EOF".to_owned()));
    }
}
