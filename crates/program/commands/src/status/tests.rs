//! Checks the remedy for every reason and installation against the command table and the manual.

use std::path::Path;

use cluster::state::{Cause, Reason};
use health::{Advice, Installation, Remedy, Setup};

use crate::parse::Parsed;
use crate::tests::parser;

const FILE: &str = "/srv/m1.conf";
/// The end of the comment after which `member-states.md` is generated.
const GENERATED_START: &str = "the_table_of_reasons_is_current -->\n";

/// Each setup, as a running member reports it and as `status FILE` finds it.
fn installations() -> Vec<Installation> {
    let mut all = Vec::new();
    for setup in Setup::ALL {
        let running = Installation {
            setup,
            name: "m1".to_owned(),
            dir: Some("/srv/m1".to_owned()),
            namespace: Some("db".to_owned()),
            pid: Some(7),
            ..Installation::default()
        };
        all.push(Installation {
            file: Some(FILE.to_owned()),
            lacks_unit: true,
            pid: None,
            ..running.clone()
        });
        all.push(running);
    }
    all
}

fn choices(advice: &Advice) -> impl Iterator<Item = &Advice> {
    std::iter::once(advice).chain(advice.alternative.as_deref())
}

fn assert_parses(line: &str) {
    let mut parser = parser(line);
    assert!(matches!(parser.parse(), Ok(Parsed::Run(_))), "{line}");

    // An unknown flag would be passed on as an option of the server.
    let is_file = |word: &String| word.starts_with('/');
    assert!(parser.server_args.iter().all(is_file), "{line}");
}

fn assert_fits(command: &str, installation: &Installation) {
    let setup = installation.setup;
    let context = format!("{command} for {installation:?}");
    assert!(!command.contains('<'), "{context}");
    assert_eq!(
        command.starts_with("kubectl "),
        setup == Setup::StatefulSet,
        "{context}"
    );
    if command.starts_with("systemctl ") {
        let has_unit = matches!(setup, Setup::Service | Setup::Auto | Setup::Static);
        assert!(has_unit && !installation.lacks_unit, "{context}");
    }

    let Some(start) = command.find("quorate ") else {
        return;
    };
    assert_parses(&command[start..]);
    assert_eq!(
        command.contains(" --dir /srv/m1"),
        setup == Setup::Directory,
        "{context}"
    );
    if matches!(setup, Setup::Service | Setup::Directory) {
        assert!(!command.contains("quorate rejoin"), "{context}");
    } else {
        let needs_file = installation.file.is_some() && setup != Setup::StatefulSet;
        assert!(!command.contains("quorate join"), "{context}");
        assert_eq!(command.ends_with(FILE), needs_file, "{context}");
    }
}

#[test]
fn every_reason_has_a_valid_remedy_for_every_installation() {
    for reason in Reason::ALL {
        let cause = Cause::from(reason).with_endpoints(vec!["http://10.0.0.2:2379".to_owned()]);
        let repairs = |installation: &Installation| {
            let advice = health::remedy(&cause, installation);
            choices(&advice).any(|choice| choice.commands.concat().contains("--set-aside"))
        };

        for installation in installations() {
            let advice = health::remedy(&cause, &installation);
            assert!(health::explain(&cause, &installation).starts_with(&cause.detail));
            assert!(!advice.commands.concat().contains("--discard"), "{advice}");
            assert_eq!(repairs(&installation), repairs(&Installation::default()));

            for choice in choices(&advice) {
                for command in &choice.commands {
                    assert_fits(command, &installation);
                    assert!(
                        !command.contains("--set-aside") || choice.text.contains("aside.N"),
                        "{choice}"
                    );
                    assert!(
                        !command.contains("--discard") || choice.text.contains("are lost"),
                        "{choice}"
                    );
                }
            }
        }
    }
}

#[test]
fn a_static_pod_is_stopped_and_started_as_in_the_manual() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/deploy/kubernetes.md");
    let page = std::fs::read_to_string(path).unwrap();
    let commands = |file: &str| {
        let installation = Installation {
            setup: Setup::StaticPod,
            file: Some(file.to_owned()),
            ..Installation::default()
        };
        health::remedy(&Reason::Quarantined.into(), &installation).commands
    };

    let all = commands("/etc/kubernetes/manifests/etcd.yaml");
    let [stop, wait, _, start] = all.as_slice() else {
        panic!("{all:?}");
    };
    for command in [stop, wait, start] {
        assert!(page.contains(command.as_str()), "{command}");
    }
    assert_eq!(commands("/root/etcd-stopped.yaml"), &all[1..]);
}

#[test]
fn every_command_within_a_remedy_parses() {
    for (_, text) in Remedy::TEMPLATES {
        let quoted = text.split('"').skip(1).step_by(2);
        quoted
            .filter(|line| line.starts_with("quorate "))
            .for_each(assert_parses);
    }
}

/// The remedy's code, as in the JSON output.
fn code(remedy: Remedy) -> String {
    let json = serde_json::to_value(remedy).unwrap();
    json.as_str().unwrap().to_owned()
}

/// The manual's section for one remedy: its text, and then the reasons that lead to it.
fn section(choice: &Advice, reasons: &[(Reason, Advice)]) -> String {
    // The alternative has its own section.
    let alone = Advice {
        alternative: None,
        commands: Vec::new(),
        ..choice.clone()
    };
    let text = alone.to_string().replace('"', "`");
    let mut section = format!("\n### Remedy: {}\n\n{text}\n", code(choice.remedy));
    if !choice.commands.is_empty() {
        section += &format!("\n```sh\n{}\n```\n", choice.commands.join("\n"));
    }

    let mut list = String::new();
    let mut alternative_for = Vec::new();
    let mut variants = String::new();
    for (reason, advice) in reasons {
        let alternative = advice.alternative.as_ref().map(|other| other.remedy);
        if advice.remedy == choice.remedy {
            list += &format!("- `{}`: {}", reason.name(), reason.summary());
            if let Some(other) = alternative.map(code) {
                list += &format!(" (alternative: [{other}](#remedy-{other}))");
            }
            list.push('\n');
        } else if let Some(other) = &advice.alternative
            && other.remedy == choice.remedy
        {
            alternative_for.push(format!("`{}`", reason.name()));
            if other.commands != choice.commands {
                let commands = other.commands.join("`, then `");
                variants += &format!(" For `{}`, run `{commands}`.", reason.name());
            }
        }
    }

    if !list.is_empty() {
        section += &format!("\n{list}");
    }
    if !alternative_for.is_empty() {
        let names = alternative_for.join(", ");
        section += &format!("\nThis is the alternative for {names}.{variants}\n");
    }
    section
}

#[test]
fn the_table_of_reasons_is_current() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/repair/member-states.md");
    let page = std::fs::read_to_string(&path).unwrap();
    let (introduction, _) = page.split_once(GENERATED_START).unwrap();
    let installation = Installation {
        lacks_unit: true,
        ..Installation::default()
    };
    let reasons: Vec<(Reason, Advice)> = Reason::ALL
        .into_iter()
        .map(|reason| (reason, health::remedy(&reason.into(), &installation)))
        .collect();

    let mut expected = format!("{introduction}{GENERATED_START}");
    let mut written = Vec::new();
    for choice in reasons.iter().flat_map(|(_, advice)| choices(advice)) {
        if !written.contains(&choice.remedy) {
            written.push(choice.remedy);
            expected += &section(choice, &reasons);
        }
    }

    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, expected).unwrap();
    } else {
        assert!(page == expected, "rerun this test with UPDATE_DOCS=1");
    }
}
