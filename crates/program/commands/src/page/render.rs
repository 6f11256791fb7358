//! Formats a [`Page`] for a terminal and for `man`.

use clap_mangen::roff::{Roff, bold, roman};

use super::{Block, Page};

const COLUMNS: usize = 100;
/// The explanation of a longer term starts on the next line.
const TERM_COLUMNS_MAX: usize = 30;

impl Page {
    pub(crate) fn text(&self) -> String {
        let mut out = format!("{}\n", self.summary);
        for block in &self.blocks {
            if !out.ends_with(":\n") {
                out.push('\n');
            }
            match block {
                Block::Heading(title) => out += &format!("{title}:\n"),
                Block::Paragraph(text) => out += &wrap("", 2, text),
                Block::Literal(text) => {
                    out.extend(
                        text.lines()
                            .map(|line| format!("  {line}").trim_end().to_owned() + "\n"),
                    );
                }
                Block::List(items) => {
                    let widths = items.iter().map(|(term, _)| term.len());
                    let width = widths.max().unwrap_or(0).min(TERM_COLUMNS_MAX);
                    out.extend(items.iter().map(|(term, text)| match term.len() > width {
                        true => format!("  {term}\n{}", wrap("", width + 4, text)),
                        false => wrap(&format!("  {term}"), width + 4, text),
                    }));
                }
            }
        }
        out
    }

    pub(crate) fn roff(&self) -> String {
        let (mut out, name) = (Roff::new(), self.name.replace(' ', "-"));
        out.control("TH", [name.to_uppercase().as_str(), "1"]);
        out.control("SH", ["NAME"])
            .text([roman(format!("{name} - {}", self.summary))]);
        for block in &self.blocks {
            match block {
                Block::Heading(title) if title == "Usage" => out.control("SH", ["SYNOPSIS"]),
                Block::Heading(title) => out.control("SH", [title.to_uppercase().as_str()]),
                Block::Paragraph(text) => {
                    out.control("PP", []).text([roman(text.replace('`', ""))])
                }
                Block::Literal(text) => out.control("nf", []).text([roman(text)]).control("fi", []),
                Block::List(items) => items.iter().fold(&mut out, |out, (term, text)| {
                    out.control("TP", [])
                        .text([bold(term)])
                        .text([roman(text.replace('`', ""))])
                }),
            };
        }
        out.render()
    }
}

/// Fills lines that start at column `indent`. The first line has `label` in its margin.
pub(crate) fn wrap(label: &str, indent: usize, text: &str) -> String {
    wrap_within(COLUMNS, label, indent, text)
}

/// The same for a terminal, which may be narrower.
pub(crate) fn wrap_within(columns: usize, label: &str, indent: usize, text: &str) -> String {
    let (mut out, mut column) = (format!("{label:indent$}"), indent);
    for word in text.split_whitespace() {
        let width = word.chars().count();
        if column > indent && column + 1 + width > columns.min(COLUMNS) {
            out += &format!("\n{:indent$}", "");
            column = indent;
        } else if column > indent {
            out.push(' ');
            column += 1;
        }
        out += word;
        column += width;
    }
    out + "\n"
}
