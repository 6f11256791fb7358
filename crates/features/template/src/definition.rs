//! The settings of one template, from the command line or from a file in a directory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Map, Value};
use yaml::{Content, Entry};

/// Each definition that reads keys has its own connection and watch.
const DEFINITIONS_MAX: usize = 100;
const DURATION_MAX: Duration = Duration::from_secs(24 * 3_600);

/// A flag, which is also a key of a definition.
pub struct Setting {
    pub name: &'static str,
    pub kind: &'static str,
    pub default: &'static str,
    pub help: &'static str,
}

pub const SETTINGS: [Setting; 5] = [
    Setting {
        name: "check",
        kind: "CMD",
        default: "",
        help: "shell command that tests $STAGED_FILE before it replaces DEST",
    },
    Setting {
        name: "reload",
        kind: "CMD",
        default: "",
        help: "shell command to run after DEST has changed",
    },
    Setting {
        name: "timeout",
        kind: "duration",
        default: "30s",
        help: "time limit for each of these commands",
    },
    Setting {
        name: "debounce",
        kind: "duration",
        default: "1s",
        help: "wait for this long without changes, but at most five times as long",
    },
    Setting {
        name: "mode",
        kind: "OCTAL",
        default: "",
        help: "permissions of DEST (default: its current ones, or 600 for a new file)",
    },
];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Definition {
    pub source: PathBuf,
    pub dest: PathBuf,
    pub(crate) check: Option<String>,
    pub(crate) reload: Option<String>,
    pub(crate) timeout: Duration,
    pub(crate) debounce: Duration,
    pub(crate) mode: Option<u32>,
}

impl Definition {
    /// One with the default settings.
    pub fn new(source: PathBuf, dest: PathBuf) -> Definition {
        let mut definition = Definition {
            source,
            dest,
            ..Definition::default()
        };
        for setting in &SETTINGS {
            let result = definition.set(setting.name, setting.default);
            result.expect("the defaults are valid");
        }
        definition
    }

    /// Changes one of the [`SETTINGS`].
    ///
    /// # Errors
    /// The name or the value is invalid.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let value = value.trim();
        let given = Some(value).filter(|value| !value.is_empty());
        let invalid = |expected| format!("invalid {name} {value:?}: expected {expected}");
        let duration = |least| {
            let nanos = go::read_duration(value).ok();
            let duration = nanos.and_then(|nanos| nanos.try_into().ok());
            (duration.map(Duration::from_nanos))
                .filter(|duration| (least..=DURATION_MAX).contains(duration))
                .ok_or_else(|| invalid("a duration of up to 24h, such as 500ms or 30s"))
        };
        let mode = |text| {
            (u32::from_str_radix(text, 8).ok())
                .filter(|mode| *mode <= 0o777)
                .ok_or_else(|| invalid("octal permissions, such as 644"))
        };

        match name {
            "check" => self.check = given.map(str::to_owned),
            "reload" => self.reload = given.map(str::to_owned),
            "timeout" => self.timeout = duration(Duration::from_millis(1))?,
            "debounce" => self.debounce = duration(Duration::ZERO)?,
            "mode" => self.mode = given.map(mode).transpose()?,
            _ => {
                let names = SETTINGS.map(|setting| setting.name).join(", ");
                return Err(format!(
                    "unknown setting {name:?}: expected source, dest, {names}"
                ));
            }
        }
        Ok(())
    }

    /// The definitions in the YAML files of `dir`, by file name. A bad file does not affect others.
    ///
    /// # Errors
    /// The directory cannot be listed.
    pub fn in_directory(dir: &Path) -> std::io::Result<Vec<Result<Definition, String>>> {
        let mut paths = Vec::new();
        for entry in std::fs::read_dir(dir)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().to_lowercase();
            if !name.starts_with('.') && (name.ends_with(".yaml") || name.ends_with(".yml")) {
                paths.push(entry.path());
            }
        }
        paths.sort();

        let mut results: Vec<Result<Definition, String>> = Vec::new();
        for path in paths {
            let result = Definition::in_file(dir, &path).and_then(|new| {
                if results.iter().flatten().any(|old| old.dest == new.dest) {
                    Err("an earlier definition has the same dest".to_owned())
                } else if results.len() >= DEFINITIONS_MAX {
                    Err(format!("at most {DEFINITIONS_MAX} definitions are run"))
                } else {
                    Ok(new)
                }
            });
            results.push(result.map_err(|why| format!("{}: {why}", path.display())));
        }
        Ok(results)
    }

    /// The paths in it are relative to `dir`.
    ///
    /// # Errors
    /// The file is unreadable or invalid.
    pub fn in_file(dir: &Path, path: &Path) -> Result<Definition, String> {
        if !path.is_file() {
            return Err("not a regular file".to_owned());
        }
        let bytes = machine::text_file::read(path).map_err(|why| why.to_string())?;
        let fields = read_fields(&path.to_string_lossy(), &bytes)?;

        let path_of = |name| match fields.get(name).and_then(Value::as_str) {
            None | Some("") => Err(format!("expected a path as {name}")),
            Some(path) => Ok(dir.join(path)),
        };
        let mut definition = Definition::new(path_of("source")?, path_of("dest")?);
        for (name, value) in &fields {
            let value = value.as_str();
            let value = value.ok_or_else(|| format!("expected text as {name}"))?;
            if name != "source" && name != "dest" {
                definition.set(name, value)?;
            }
        }
        Ok(definition)
    }
}

/// The one mapping of a definition's file.
fn read_fields(path: &str, bytes: &[u8]) -> Result<Map<String, Value>, String> {
    const EXPECTED: &str = "expected one mapping, with at least source and dest";

    let mut documents = yaml::read_trees(path, bytes)?;
    documents.retain(|root| !root.is_null());
    let [root] = &documents[..] else {
        return Err(EXPECTED.to_owned());
    };
    let Content::Mapping(entries) = &root.content else {
        return Err(EXPECTED.to_owned());
    };

    // YAML would take the `!` that negates a shell command for a tag, and drop it.
    for Entry { value, .. } in entries {
        if value.scalar().is_some_and(|scalar| scalar.has_local_tag) {
            let line = value.place.line;
            return Err(format!(
                "line {line}: put text that begins with ! in quotes"
            ));
        }
    }
    yaml::fields_of(path, entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_negated_command_needs_quotes() {
        let read = |text: &str| read_fields("a.yaml", text.as_bytes());
        for text in ["dest: a\ncheck: ! grep a", "dest: a\ncheck: !grep a"] {
            assert!(read(text).unwrap_err().starts_with("line 2"), "{text}");
        }

        let fields = read("check: '! grep a'\nmode: !!str 644").unwrap();
        assert_eq!(fields["check"], "! grep a");
        assert_eq!(fields["mode"], "644");
    }
}
