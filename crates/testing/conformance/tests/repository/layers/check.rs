//! Compares the paths in a crate's files with its table of layers.

use std::collections::BTreeMap;

use super::Layers;
use super::paths::paths;
use crate::sources::RustFile;

/// A path from the root of the crate.
type Absolute = Vec<String>;

/// The files of a crate, by module.
struct Modules<'a>(BTreeMap<Absolute, &'a RustFile>);

impl<'a> Modules<'a> {
    fn of(files: &'a [RustFile]) -> Modules<'a> {
        let entry = |file: &'a RustFile| {
            let (_, path) = file.name.split_once("/src/").expect("a source file");
            let segments = path.trim_end_matches(".rs").split('/');
            let segments = segments.filter(|segment| !["lib", "mod"].contains(segment));
            (segments.map(str::to_owned).collect(), file)
        };
        Modules(
            files
                .iter()
                .filter(|file| !file.is_test())
                .map(entry)
                .collect(),
        )
    }

    /// Resolves a path that the module `from` names. `None`: it begins with another crate, or with
    /// an imported name, whose import is checked instead.
    fn absolute(&self, from: &[String], segments: &[String]) -> Option<Absolute> {
        let child = [from, &segments[..1]].concat();
        let is_keyword = ["crate", "super", "self"].contains(&segments[0].as_str());
        if !is_keyword && !self.0.contains_key(&child) {
            return None;
        }

        let mut path = from.to_vec();
        for segment in segments {
            match segment.as_str() {
                "crate" => path.clear(),
                "super" => _ = path.pop(),
                "self" => {}
                _ => path.push(segment.clone()),
            }
        }
        Some(path)
    }
}

impl Layers {
    /// Describes each path that does not lead down, and each difference between the table's modules
    /// and the files.
    pub(crate) fn violations(&self, files: &[RustFile]) -> Vec<String> {
        let modules = Modules::of(files);
        let mut wrong = Vec::new();
        for listed in self.listed() {
            if !modules.0.keys().any(|module| module.join("::") == listed) {
                wrong.push(format!("{}::{listed} does not exist", self.name));
            }
        }

        for (module, file) in &modules.0 {
            let Some(own) = self.place_of(module) else {
                if !self.is_parent(module) {
                    wrong.push(format!("{} has no layer", file.name));
                }
                continue;
            };
            for path in paths(file) {
                let target = modules.absolute(module, &path.segments);
                if let Some(why) = target.and_then(|target| self.objection(&modules, own, &target))
                {
                    wrong.push(format!("{}:{}: {why}", file.name, path.line));
                }
            }
        }
        wrong
    }

    /// Why the module at `own` must not name `target`.
    fn objection(&self, modules: &Modules<'_>, own: Place, target: &[String]) -> Option<String> {
        if let Some(used) = self.place_of(target) {
            let item = target.get(used.module.split("::").count());
            let is_open = item.is_some_and(|item| self.open_items.contains(&item.as_str()));
            let is_allowed = used.module == own.module || used.layer > own.layer || is_open;
            let reason = self.layers[used.layer].reason;
            return (!is_allowed).then(|| format!("{} uses {}: {reason}", own.module, used.module));
        }

        // What the code names through such an import cannot be seen in its paths.
        if self.is_parent(target) || target.last().is_some_and(|last| last == "*") {
            return Some(format!(
                "import the parts of crate::{} one by one",
                target.join("::")
            ));
        }

        // The item belongs to a parent, which defines it or exports it from elsewhere.
        let depth = (0..target.len()).rfind(|depth| self.is_parent(&target[..*depth]))?;
        let (parent, item) = target.split_at(depth);
        let exports = paths(modules.0.get(parent)?);
        let export = exports.iter().find(|export| export.name == item[0])?;
        self.objection(modules, own, &modules.absolute(parent, &export.segments)?)
    }

    fn listed(&self) -> impl Iterator<Item = &'static str> {
        self.layers.iter().flat_map(|layer| layer.modules).copied()
    }

    /// The innermost listed module that contains `path`.
    fn place_of(&self, path: &[String]) -> Option<Place> {
        (1..=path.len()).rev().find_map(|length| {
            let name = path[..length].join("::");
            self.layers.iter().enumerate().find_map(|(layer, row)| {
                let module = *row.modules.iter().find(|module| **module == name)?;
                Some(Place { module, layer })
            })
        })
    }

    /// Whether `path` is the root, or has a listed module below it.
    fn is_parent(&self, path: &[String]) -> bool {
        let prefix = path.join("::") + "::";
        path.is_empty() || self.listed().any(|module| module.starts_with(&prefix))
    }
}

/// A listed module, and the index of its layer.
#[derive(Clone, Copy)]
struct Place {
    module: &'static str,
    layer: usize,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layers::Layer;

    const SAMPLE: Layers = Layers {
        name: "sample",
        layers: &[
            Layer {
                modules: &["join", "leave", "net::server"],
                reason: "top",
            },
            Layer {
                modules: &["local", "net::client"],
                reason: "bottom",
            },
        ],
        open_items: &["ROW"],
    };

    /// The violations of a sample crate in which the file `name` has `text`.
    fn violations(name: &str, text: &str) -> Vec<String> {
        let mut texts = BTreeMap::from([
            (
                "lib.rs",
                "pub use leave::{Plan, Step as Stage};\npub use other::Error;",
            ),
            ("join.rs", ""),
            ("leave.rs", ""),
            ("local.rs", ""),
            ("net/mod.rs", "pub use server::Port;"),
            ("net/client.rs", ""),
            ("net/server.rs", ""),
        ]);
        texts.insert(name, text);
        let file = |(name, text): (&str, &str)| RustFile {
            name: format!("sample/src/{name}"),
            text: text.to_owned(),
        };
        SAMPLE.violations(&Vec::from_iter(texts.into_iter().map(file)))
    }

    #[test]
    fn a_neighbor_is_found_in_every_form_of_path() {
        for (name, text, line) in [
            ("join.rs", "use crate::leave::Plan;", 1),
            ("join.rs", "use crate::leave;", 1),
            ("join.rs", "use crate::leave::{self as other, ROW};", 1),
            ("join.rs", "use crate::leave::*;", 1),
            ("join.rs", "use crate::{local, leave};", 1),
            (
                "join.rs",
                "use crate::{\n    local::{a, b},\n    leave::{ROW, c},\n};",
                3,
            ),
            ("join.rs", "use super::leave::Plan;", 1),
            ("join/agent.rs", "use super::super::{leave::Plan};", 1),
            ("join/agent/mod.rs", "use super::super::leave::Plan;", 1),
            (
                "join.rs",
                "fn f() { g(\"a\", crate::leave::plan::<u8>()) }",
                1,
            ),
            ("join.rs", "use crate::Plan;", 1),
            ("join.rs", "let stage = crate::Stage::First;", 1),
        ] {
            let expected = format!("sample/src/{name}:{line}: join uses leave: top");
            assert_eq!(violations(name, text), [expected], "{text}");
        }
    }

    #[test]
    fn a_higher_layer_is_found_also_behind_its_parent() {
        for text in ["use super::server::Port;", "use crate::net::Port;"] {
            assert_eq!(
                violations("net/client.rs", text),
                ["sample/src/net/client.rs:1: net::client uses net::server: top"]
            );
        }
    }

    #[test]
    fn an_import_that_hides_modules_is_rejected() {
        for text in ["use super::*;", "use crate::net;", "use crate::net::*;"] {
            let found = violations("local.rs", text);
            assert!(found.concat().ends_with("one by one"), "{text}: {found:?}");
        }
    }

    #[test]
    fn lower_layers_open_items_and_the_own_module_are_allowed() {
        for text in [
            "use crate::{Error, local::{self, Unit}, net::client};",
            "let flags = (crate::leave::ROW.flags)();",
            "use super::{Draft, leave};",
            "use crate::join::Draft; // not crate::leave::Plan",
            "let text = \"crate::leave::Plan\";",
        ] {
            assert_eq!(violations("join/agent.rs", text), [""; 0], "{text}");
        }
    }

    #[test]
    fn the_table_and_the_files_must_agree() {
        assert_eq!(violations("new.rs", ""), ["sample/src/new.rs has no layer"]);
        assert_eq!(SAMPLE.violations(&[])[0], "sample::join does not exist");
    }
}
