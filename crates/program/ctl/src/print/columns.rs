//! Results of the offline tools: one row of columns. Source: upstream `etcdutl/etcdutl/printer*.go`.

use cli::{CommandError, say};

/// One printed value, with its name for people, its names for programs, and its forms.
pub(crate) struct Column {
    /// Header of the table.
    pub(crate) title: &'static str,
    /// Name in the `fields` format.
    pub(crate) field: &'static str,
    /// Name in JSON.
    pub(crate) json: &'static str,
    /// Value in `simple` and `table`.
    pub(crate) text: String,
    /// Value in `fields` and JSON.
    pub(crate) value: Value,
}

impl Column {
    /// A number that looks the same for people and programs.
    pub(crate) fn number(
        title: &'static str,
        field: &'static str,
        json: &'static str,
        number: i64,
    ) -> Self {
        Column {
            title,
            field,
            json,
            text: number.to_string(),
            value: Value::Number(number),
        }
    }
}

pub(crate) enum Value {
    Number(i64),
    Text(String),
}

/// An output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Printer {
    Simple,
    Json,
    Fields,
    Table,
    /// A known format that none of these results can be printed in.
    Protobuf,
}

impl Printer {
    /// The printer of `--write-out`.
    pub(crate) fn new(name: &str) -> Result<Printer, CommandError> {
        Ok(match name {
            "simple" => Printer::Simple,
            "json" => Printer::Json,
            "fields" => Printer::Fields,
            "table" => Printer::Table,
            "protobuf" => Printer::Protobuf,
            _ => return Err(CommandError::bad_feature("unsupported output format")),
        })
    }

    /// Prints one row.
    pub(crate) fn print(self, columns: &[Column]) -> Result<(), CommandError> {
        say!("{}", self.text(columns)?);
        Ok(())
    }

    fn text(self, columns: &[Column]) -> Result<String, CommandError> {
        let joined = |each: &dyn Fn(&Column) -> String, between: &str| {
            columns.iter().map(each).collect::<Vec<_>>().join(between)
        };
        Ok(match self {
            Printer::Simple => joined(&|column| column.text.clone(), ", "),
            Printer::Fields => joined(
                &|column| format!("\"{}\" : {}", column.field, column.value.plain()),
                "\n",
            ),
            Printer::Json => {
                let pair = |column: &Column| format!("\"{}\":{}", column.json, column.value.json());
                format!("{{{}}}", joined(&pair, ","))
            }
            Printer::Table => table(columns),
            Printer::Protobuf => {
                return Err(CommandError::bad_feature(
                    "protobuf not supported as output format",
                ));
            }
        })
    }
}

impl Value {
    fn plain(&self) -> String {
        match self {
            Value::Number(number) => number.to_string(),
            Value::Text(text) => text.clone(),
        }
    }

    fn json(&self) -> String {
        match self {
            Value::Number(number) => number.to_string(),
            Value::Text(text) => serde_json::Value::from(text.as_str()).to_string(),
        }
    }
}

/// One row under its headers.
fn table(columns: &[Column]) -> String {
    let headers: Vec<&str> = columns.iter().map(|column| column.title).collect();
    let row = columns.iter().map(|column| column.text.clone()).collect();
    super::table::table(&headers, &[row])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn columns() -> [Column; 2] {
        [
            Column {
                title: "HASH",
                field: "Hash",
                json: "hash",
                text: "1f00d".into(),
                value: Value::Number(0x1f00d),
            },
            Column {
                title: "VERSION",
                field: "Version",
                json: "version",
                text: "3\"7".into(),
                value: Value::Text("3\"7".into()),
            },
        ]
    }

    #[test]
    fn each_format_has_the_form_of_the_original() {
        let text = |printer: Printer| printer.text(&columns()).expect("a format with text");
        assert_eq!(text(Printer::Simple), "1f00d, 3\"7");
        assert_eq!(
            text(Printer::Fields),
            "\"Hash\" : 126989\n\"Version\" : 3\"7"
        );
        assert_eq!(
            text(Printer::Json),
            "{\"hash\":126989,\"version\":\"3\\\"7\"}"
        );
        let lines = [
            "┌───────┬─────────┐",
            "│ HASH  │ VERSION │",
            "├───────┼─────────┤",
            "│ 1f00d │     3\"7 │",
            "└───────┴─────────┘",
        ];
        assert_eq!(text(Printer::Table), lines.join("\n"));
        let refused = Printer::Protobuf.text(&columns()).expect_err("no text");
        assert_eq!(refused.code, cli::EXIT_BAD_FEATURE);
    }
}
