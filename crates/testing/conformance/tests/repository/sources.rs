//! Reads the manifests and source files of the workspace as text.

use conformance::programs::repository;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The dependencies in a manifest: crate names, by kind.
#[derive(Default)]
pub(crate) struct Manifest {
    /// The folder of `crates/` that contains the crate.
    pub group: String,
    pub dependencies: BTreeSet<String>,
    dev_dependencies: BTreeSet<String>,
}

impl Manifest {
    pub(crate) fn all(self) -> BTreeSet<String> {
        self.dependencies
            .into_iter()
            .chain(self.dev_dependencies)
            .collect()
    }
}

/// The crates of the workspace, by folder name.
pub(crate) fn crates() -> BTreeMap<String, Manifest> {
    let manifest = |folder: &str| Manifest {
        group: folder.split('/').nth(1).expect("a group").to_owned(),
        ..parse_manifest(&read(&format!("{folder}/Cargo.toml")))
    };
    let folders = crate_folders().into_iter();
    folders
        .map(|(name, folder)| (name, manifest(&folder)))
        .collect()
}

/// The folder of each crate, relative to the repository.
fn crate_folders() -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    let mut groups = vec![repository().join("crates")];
    while let Some(group) = groups.pop() {
        for entry in std::fs::read_dir(&group).expect("a group of crates") {
            let folder = entry.expect("an entry").path();
            if folder.join("Cargo.toml").is_file() {
                found.insert(relative(&group, &folder), relative(&repository(), &folder));
            } else if folder.is_dir() {
                groups.push(folder);
            }
        }
    }
    found
}

pub(crate) fn in_crate(name: &str, path: &str) -> String {
    format!("{}/{path}", crate_folders()[name])
}

/// Reads the sections `[dependencies]`, `[build-dependencies]`, `[dev-dependencies]` and their
/// `[target.….]` and `[dependencies.name]` forms. This is enough TOML for manifests written by
/// hand.
fn parse_manifest(text: &str) -> Manifest {
    let mut manifest = Manifest::default();
    let mut section = String::new();
    for line in text
        .lines()
        .map(str::trim)
        .filter(|line| !line.starts_with('#'))
    {
        if let Some(header) = line.strip_prefix('[') {
            section = header.trim_end_matches(']').to_string();
            if let Some((kind, name)) = section.rsplit_once("dependencies.") {
                manifest.add(kind.ends_with("dev-"), name);
            }
            continue;
        }
        let name = line.split(['=', '.', ' ']).next().unwrap_or_default();
        if section.ends_with("dependencies") && !name.is_empty() {
            manifest.add(section.ends_with("dev-dependencies"), name);
        }
    }
    manifest
}

impl Manifest {
    fn add(&mut self, dev: bool, name: &str) {
        let to = if dev {
            &mut self.dev_dependencies
        } else {
            &mut self.dependencies
        };
        to.insert(name.to_string());
    }
}

/// A source file, named from the root of the repository.
pub(crate) struct RustFile {
    pub name: String,
    pub text: String,
}

impl RustFile {
    /// A file `tests.rs` contains only tests.
    pub(crate) fn is_unit_test(&self) -> bool {
        self.name.ends_with("/tests.rs")
            || self.name.contains("/src/") && self.name.contains("/tests/")
    }

    pub(crate) fn is_test(&self) -> bool {
        self.name.contains("/tests/") || self.name.ends_with("/tests.rs")
    }

    /// Numbered lines without comments, without the contents of strings, and without test modules
    /// at the end of the file.
    pub(crate) fn code_lines(&self) -> impl Iterator<Item = (usize, String)> {
        let lines: Vec<&str> = self.text.lines().collect();
        let tests = lines.windows(2).position(|pair| {
            pair[0].trim() == "#[cfg(test)]"
                && pair[1]
                    .trim_start_matches("pub(crate) ")
                    .starts_with("mod ")
                && pair[1].ends_with('{')
        });
        let end = tests.unwrap_or(lines.len());
        lines[..end]
            .iter()
            .map(|line| without_text(line))
            .enumerate()
            .map(|(index, line)| (index + 1, line))
            .collect::<Vec<_>>()
            .into_iter()
    }
}

/// Removes the contents of strings and the line comment from one line.
pub(crate) fn without_text(line: &str) -> String {
    let mut code = String::new();
    let mut characters = line.chars().peekable();
    let mut in_string = false;
    while let Some(character) = characters.next() {
        match character {
            '\\' if in_string => _ = characters.next(),
            '"' => in_string = !in_string,
            '/' if !in_string && characters.peek() == Some(&'/') => break,
            _ if !in_string => code.push(character),
            _ => {}
        }
    }
    code
}

/// Whether `line` contains `word` as a whole word.
pub(crate) fn names(line: &str, word: &str) -> bool {
    let part_of_word = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(word).any(|(start, _)| {
        let before = line[..start].chars().next_back().is_some_and(part_of_word);
        let after = line[start + word.len()..]
            .chars()
            .next()
            .is_some_and(part_of_word);
        !before && !after
    })
}

pub(crate) fn all_rust_files() -> Vec<RustFile> {
    rust_files("crates")
}

pub(crate) fn rust_files(folder: &str) -> Vec<RustFile> {
    let root = repository();
    let mut found = Vec::new();
    let mut folders = vec![root.join(folder)];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder)
            .unwrap_or_else(|error| panic!("{}: {error}", folder.display()))
        {
            let path = entry.expect("an entry").path();
            if path.is_dir() && path.file_name().is_some_and(|name| name != "target") {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                found.push(RustFile {
                    name: relative(&root, &path),
                    text: std::fs::read_to_string(&path).expect("UTF-8"),
                });
            }
        }
    }
    found.sort_by(|a, b| a.name.cmp(&b.name));
    found
}

fn relative(root: &Path, path: &Path) -> String {
    path.strip_prefix(root)
        .expect("below the root")
        .to_string_lossy()
        .into_owned()
}

pub(crate) fn read(name: &str) -> String {
    let path: PathBuf = repository().join(name);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{name}: {error}"))
}
