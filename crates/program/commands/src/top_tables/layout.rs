//! Fits the tables and sentences of `quorate top` into the width of a terminal.

const GAP: usize = 2;
/// Columns are hidden until a name of this width fits.
const NAME_WIDTH: usize = 34;
const ELLIPSIS: &str = "...";
/// Least important first.
const HIDING_ORDER: [&str; 13] = [
    "READS", "IN", "EVENTS", "WATCHERS", "WRITES", "OUT", "LOGINS", "LEASES", "REJECTED",
    "VERSIONS", "DELETED", "SHARE", "KEYS",
];

#[derive(Clone, Copy)]
pub(crate) struct Layout<'a> {
    pub width: usize,
    /// The column that orders the rows, which is never hidden.
    pub sort: &'a str,
}

impl Layout<'_> {
    pub(crate) const UNLIMITED: Layout<'static> = Layout {
        width: usize::MAX,
        sort: "",
    };

    /// Names go into the last column, where their length does not disturb the others.
    pub(crate) fn table(self, header: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
        let mut lines: Vec<Vec<String>> = vec![header.iter().map(|it| it.to_string()).collect()];
        lines.extend(rows);
        let last = header.len() - 1;
        let widest = |column: usize| lines.iter().map(|line| width(&line[column])).max();
        let widths: Vec<usize> = (0..=last).filter_map(widest).collect();
        let name_room = |shown: &[usize]| {
            self.width
                .saturating_sub(shown.iter().map(|column| widths[*column] + GAP).sum())
        };

        // Columns of zeros go first, and need no mention.
        let has_data = |column: usize| {
            lines[1..]
                .iter()
                .any(|line| !matches!(line[column].as_str(), "0" | "0 B"))
        };
        let mut candidates: Vec<usize> = HIDING_ORDER
            .iter()
            .filter(|name| !name.eq_ignore_ascii_case(self.sort))
            .filter_map(|name| header.iter().position(|own| own == name))
            .collect();
        candidates.sort_by_key(|column| has_data(*column));

        let mut shown: Vec<usize> = (0..last).collect();
        let mut hidden = Vec::new();
        for column in candidates {
            if name_room(&shown) >= widths[last].min(NAME_WIDTH) {
                break;
            }
            shown.retain(|other| *other != column);
            if has_data(column) {
                hidden.push(header[column]);
            }
        }

        let mut text = String::new();
        for line in &lines {
            for column in &shown {
                text += &format!("{:1$}", line[*column], widths[*column] + GAP);
            }
            text += &shorten(&line[last], name_room(&shown));
            text.push('\n');
        }
        if !hidden.is_empty() {
            text += &self.wrap(&format!("Hidden at this width: {}.", hidden.join(", ")));
        }
        text
    }

    /// Breaks long lines at spaces.
    pub(crate) fn wrap(self, text: &str) -> String {
        let mut wrapped = String::new();
        for line in text.lines() {
            let mut used = 0;
            for word in line.split(' ') {
                if used > 0 && used + 1 + width(word) > self.width {
                    wrapped.push('\n');
                    used = 0;
                } else if used > 0 {
                    wrapped.push(' ');
                    used += 1;
                }
                wrapped += word;
                used += width(word);
            }
            wrapped.push('\n');
        }
        wrapped
    }
}

/// An upper bound: no character before Hangul takes two cells.
fn cells(letter: char) -> usize {
    if letter < '\u{1100}' { 1 } else { 2 }
}

fn width(text: &str) -> usize {
    text.chars().map(cells).sum()
}

/// Cuts out the middle, because both ends distinguish names.
fn shorten(name: &str, room: usize) -> String {
    if width(name) <= room {
        return name.to_owned();
    }
    let room = room.saturating_sub(ELLIPSIS.len());
    let head = fitting_bytes(name.chars(), room / 2);
    let tail = fitting_bytes(name.chars().rev(), room - room / 2);
    [&name[..head], ELLIPSIS, &name[name.len() - tail..]].concat()
}

fn fitting_bytes(letters: impl Iterator<Item = char>, room: usize) -> usize {
    let mut used = 0;
    let fitting = letters.take_while(|letter| {
        used += cells(*letter);
        used <= room
    });
    fitting.map(char::len_utf8).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_fits_every_width_and_keeps_its_sort_column() {
        let header = ["REQUESTS", "READS", "WRITES", "REJECTED", "PREFIX"];
        let name = format!("/a/{}/z", "配置".repeat(30));
        let table = |layout: Layout<'_>| {
            let row = ["9", "5", "4", "0", name.as_str()]
                .map(String::from)
                .to_vec();
            layout.table(&header, std::iter::once(row))
        };
        assert!(table(Layout::UNLIMITED).contains(&name));

        for columns in 30..120 {
            let text = table(Layout {
                width: columns,
                sort: "reads",
            });
            assert!(text.lines().all(|line| width(line) <= columns), "{text}");
            assert!(text.starts_with("REQUESTS  READS"), "{text}");
            assert!(text.contains("/a/") && text.contains("/z\n"), "{text}");
            assert_eq!(text.contains("REJECTED"), columns >= 69, "{text}");
            assert_eq!(text.contains("width: WRITES."), columns < 59, "{text}");
        }
    }
}
