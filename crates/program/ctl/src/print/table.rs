//! Tables with lines between the cells.

/// Headers in the middle of their column, values at its right edge.
pub(super) fn table(headers: &[&str], rows: &[Vec<String>]) -> String {
    let width = |text: &str| text.chars().count();
    let widths: Vec<usize> = headers
        .iter()
        .enumerate()
        .map(|(column, header)| {
            let cells = rows.iter().map(|row| width(&row[column]));
            cells.max().unwrap_or(0).max(width(header))
        })
        .collect();
    let rule = |left: &str, middle: &str, right: &str| {
        let pieces: Vec<String> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
        format!("{left}{}{right}", pieces.join(middle))
    };
    let line = |cells: Vec<String>| format!("│ {} │", cells.join(" │ "));
    let centred = |(header, room): (&&str, &usize)| {
        let gap = room - width(header);
        let (left, right) = (gap / 2, gap - gap / 2);
        format!("{}{header}{}", " ".repeat(left), " ".repeat(right))
    };
    let mut lines = vec![
        rule("┌", "┬", "┐"),
        line(headers.iter().zip(&widths).map(centred).collect()),
    ];
    if !rows.is_empty() {
        lines.push(rule("├", "┼", "┤"));
    }
    for row in rows {
        let cells = row.iter().zip(&widths);
        let cells = cells.map(|(cell, width)| format!("{cell:>width$}"));
        lines.push(line(cells.collect()));
    }
    lines.push(rule("└", "┴", "┘"));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows = [
            vec!["1".to_owned(), "a".to_owned()],
            vec!["22222".to_owned(), "ü".to_owned()],
        ];
        let lines = [
            "┌───────┬──────┐",
            "│  ID   │ NAME │",
            "├───────┼──────┤",
            "│     1 │    a │",
            "│ 22222 │    ü │",
            "└───────┴──────┘",
        ];
        assert_eq!(super::table(&["ID", "NAME"], &rows), lines.join("\n"));
    }

    #[test]
    fn a_table_without_rows_has_no_line_below_its_headers() {
        let lines = ["┌────┐", "│ ID │", "└────┘"];
        assert_eq!(super::table(&["ID"], &[]), lines.join("\n"));
    }
}
