//! Checks every row of the table against everything that is derived from it.

use std::ffi::OsString;
use std::path::Path;

use cli::command_line::{CommandLine, Syntax};

use crate::help::overview;
use crate::page::{Page, reference};
use crate::parse::{Parsed, Parser, unknown_command};
use crate::table::{self, Action};

/// Splits an example as a shell does, up to a redirection.
fn words(line: &str) -> Vec<String> {
    let line = line.replace("\\\n", "");
    let quote = line.chars().find(|c| ['"', '\''].contains(c));
    let parts = line
        .split(quote.unwrap_or('"'))
        .enumerate()
        .flat_map(|(index, part)| match index % 2 {
            0 => part.split_whitespace().collect(),
            _ => vec![part],
        });
    parts
        .take_while(|word| ![">", "|", "||", "&&"].contains(word))
        .map(str::to_owned)
        .collect()
}

pub(crate) fn parser(line: &str) -> Parser {
    let words = words(line);
    let args: Vec<_> = words[2..].iter().map(OsString::from).collect();
    Parser::new(table::find(&words[1]).expect(line), &args, false)
}

#[test]
fn the_overview_fits_one_screen() {
    let text = overview();
    assert!(text.lines().count() <= 30, "{text}");
    assert!(text.lines().all(|line| line.len() <= 80), "{text}");
}

#[test]
fn every_row_has_complete_help_within_100_columns() {
    for (name, row) in table::all() {
        let text = Page::of(&name, row).text();
        assert!(
            !row.summary.is_empty() && !row.description.is_empty(),
            "{text}"
        );
        assert!(text.contains("\nExamples:\n  # "), "{text}");
        let top = table::find(&words(&name)[1]).expect("a row");
        assert!(
            row.exit_statuses
                .iter()
                .any(|(code, _)| *code == top.usage_status),
            "{text}"
        );
        for line in text.lines() {
            assert!(line.chars().count() <= 100, "{name}: {line}");
            let term = line
                .trim()
                .split("  ")
                .next()
                .filter(|_| line.starts_with("  -"));
            let is_type = |word: &str| word.starts_with(char::is_lowercase);
            assert!(
                !term.unwrap_or_default().split(' ').any(is_type),
                "{name}: {line}"
            );
        }
    }
}

#[test]
fn every_example_parses() {
    for (name, row) in table::all() {
        for (_, example) in row.examples {
            assert!(example.starts_with(&name), "{example}");
            let args = &words(example)[2..];
            match row.action {
                Action::Tool(table, _) => {
                    let args: Vec<_> = args.iter().map(OsString::from).collect();
                    CommandLine::read(table(), Syntax::Cobra, &args)
                        .matches()
                        .expect(example);
                }
                Action::Server => {
                    let read_file = &|_: &str| Ok(b"name: default".to_vec());
                    let env = config::Env {
                        read_file,
                        ..config::Env::without_variables()
                    };
                    assert!(
                        matches!(config::read(args, &env), config::Outcome::Run(..)),
                        "{example}"
                    );
                }
                _ => assert!(matches!(
                    parser(example).parse().expect(example),
                    Parsed::Run(_)
                )),
            }
        }
    }
}

#[test]
fn the_completion_tables_are_consistent() {
    for program in ["quorate", "etcd", "etcdctl", "etcdutl"] {
        crate::completion::table_of(program)
            .expect(program)
            .debug_assert();
    }
}

#[test]
fn server_options_pass_through_unchanged() {
    let mixed = parser(
        "quorate rejoin --name user --user root:x -key=k --set-aside --key-file f -endpoints a,b",
    );
    assert_eq!(mixed.server_args.join(" "), "--name user --key-file f");
    for (flag, value) in [
        ("user", "root:x"),
        ("key", "k"),
        ("set-aside", "true"),
        ("endpoints", "a,b"),
    ] {
        assert_eq!(mixed.line.values(flag), [value]);
    }
    for row in table::rows().filter(|row| row.syntax == table::Syntax::WithServerOptions) {
        for (option, ..) in config::current_options() {
            let line = format!("quorate {} --{option}", row.name);
            assert_eq!(parser(&line).server_args.len(), 1, "{line}");
        }
    }
}

#[test]
fn an_unknown_command_gets_a_suggestion() {
    #[rustfmt::skip]
    let cases = [
        ("quorate bakup list", 1, "Did you mean 'quorate backup'?"),
        ("quorate migrat check", 1, "Did you mean 'quorate migrate'?"),
        ("quorate restore", 1, "Did you mean 'quorate backup restore'?"),
        ("quorate stray\x1b", 1, "unknown command \"stray\\u{1b}\" for \"quorate\"\nRun"),
    ];
    for (line, status, part) in cases {
        let error = unknown_command(&words(line)[1..]);
        assert!(
            error.code == status && error.text.contains(part),
            "{line}: {error:?}"
        );
    }
}

#[test]
fn a_usage_error_has_its_cause_and_the_status_of_its_command() {
    #[rustfmt::skip]
    let cases = [
        ("quorate backup restoer", 1, "Did you mean restore?"),
        ("quorate keys list", 2, "\"quorate keys\"\nTo list keys, run"),
        ("quorate keys histroi", 2, "Did you mean history?"),
        ("quorate service deregister", 1, "\"quorate service\"\nAn instance is deregistered when"),
        ("quorate backup unverify", 1, "\"quorate backup\"\nRun"),
        ("quorate backup list --form x", 1, "Did you mean --from?"),
        ("quorate migrate help x", 2, "unknown command"),
        ("quorate migrate", 2, "requires a subcommand"),
        ("quorate migrate chek", 2, "Did you mean check?"),
        ("quorate migrate cl --data-dir x", 2, "'cl'"),
        ("quorate migrate clean --data-dir x --data-dir y", 2, "multiple times"),
        ("quorate migrate back --to 3.5", 2, "--data-dir"),
        ("quorate migrate back --data-dir x etcd.yaml", 2, "cannot be used with"),
        ("quorate verify x --waldir y", 2, "Did you mean --wal-dir?"),
        ("quorate rejoin --setaside", 2, "Did you mean --set-aside?"),
        ("quorate check-config --as a", 2, "quorate check-config --help"),
        ("quorate grpc-proxy start --endpoint x", 1, "Did you mean --endpoints?"),
    ];
    for (line, status, part) in cases {
        let error = parser(line).parse().expect_err(line);
        assert!(error.text.contains(part), "{line}: {error:?}");
        let row = table::find(&words(line)[1]).expect(line);
        assert_eq!(row.usage_status, status, "{line}");
    }
}

#[test]
fn the_reference_is_current() {
    let text = reference::document();
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/cli.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, &text).expect("written");
    }
    assert!(
        std::fs::read_to_string(path).is_ok_and(|stored| stored == text),
        "run UPDATE_DOCS=1 cargo test -p commands the_reference_is_current"
    );
}

#[test]
fn commands_that_read_backups_take_a_timeline() {
    for command in [
        "backup list",
        "backup verify",
        "backup restore",
        "backup undo",
        "recover",
    ] {
        let mut parser = parser(&format!("quorate {command} --timeline 7"));
        let Ok(Parsed::Run(given)) = parser.parse() else {
            panic!("{command} rejects --timeline");
        };
        assert_eq!(given.get_one::<u64>("timeline"), Some(&7));
    }
}
