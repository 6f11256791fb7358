//! Finds the keys of Kubernetes namespaces. It reads no values, which may be encrypted at rest.
//!
//! Below its `--etcd-prefix`, the API server stores a namespaced object as `RESOURCE/NAMESPACE/NAME`
//! and a cluster-scoped one as `RESOURCE/NAME`. Names contain no slash, so the prefix
//! `RESOURCE/NAMESPACE/` never matches a cluster-scoped object.

use std::collections::BTreeSet;

use clap::{Arg, ArgMatches};
use cli::CommandError;
use cli::flags::{Given as _, list, text};
use client::concurrency::end_of_prefix;
use keys::undo::Span;

use super::selection::has_keys;
use crate::backup::changes::KeySource;
use crate::shared_flags::is_given;

/// Bounds the search below a prefix that does not belong to Kubernetes.
const RESOURCES_MAX: usize = 20_000;

pub(super) fn flags() -> [Arg; 2] {
    [
        list(
            "kubernetes-namespace",
            "select this namespace and its objects; repeatable",
        ),
        text("kubernetes-prefix", "the API server's --etcd-prefix").default_value("/registry"),
    ]
}

pub(super) struct Namespaces {
    /// Begins and ends with a slash.
    root: String,
    names: Vec<String>,
}

impl Namespaces {
    pub(super) fn from_flags(given: &ArgMatches) -> Result<Namespaces, CommandError> {
        let names = given.list("kubernetes-namespace").into_iter();
        let names: Vec<_> = names.map(|name| name.trim().to_owned()).collect();
        if let Some(name) = names.iter().find(|name| !is_label(name)) {
            return Err(CommandError::bad_args(format!(
                "--kubernetes-namespace: invalid name {name:?}: expected up to 63 lowercase letters, digits and '-'"
            )));
        }
        let is_wanted =
            is_given(given, "kubernetes-prefix") || is_given(given, "kubernetes-namespace");
        if names.is_empty() && is_wanted {
            return Err(CommandError::bad_args(
                "specify a namespace with --kubernetes-namespace NAME",
            ));
        }

        let segments = given
            .text("kubernetes-prefix")
            .split('/')
            .filter(|segment| !segment.is_empty());
        let root = segments.fold("/".to_owned(), |root, segment| root + segment + "/");
        Ok(Namespaces { root, names })
    }

    /// The key of the first Namespace object.
    pub(super) fn first(&self) -> Option<Span> {
        self.names.first().map(|name| self.object(name))
    }

    fn object(&self, name: &str) -> Span {
        Span::exact(format!("{}namespaces/{name}", self.root))
    }

    /// Fails for a namespace that had no keys in the past: the undo could only delete it.
    pub(super) async fn spans(
        &self,
        past: KeySource<'_>,
        present: KeySource<'_>,
    ) -> Result<BTreeSet<Span>, CommandError> {
        let mut spans = BTreeSet::new();
        if self.names.is_empty() {
            return Ok(spans);
        }

        let mut resources = self.resources(past).await?;
        resources.extend(self.resources(present).await?);
        for name in &self.names {
            let contents = resources
                .iter()
                .map(|resource| Span::prefix([&resource[..], name.as_bytes(), b"/"].concat()));
            let mut existed = false;
            for span in std::iter::once(self.object(name)).chain(contents) {
                existed = existed || has_keys(&span, past).await?;
                spans.insert(span);
            }
            if !existed {
                return Err(format!(
                    "namespace {name:?} did not exist below {:?} at that point; choose a point before its deletion, \
                     and check that --kubernetes-prefix is the API server's --etcd-prefix",
                    self.root
                ).into());
            }
        }

        eprintln!(
            "warning: stop every kube-controller-manager during the undo, or it deletes objects whose owners are not restored yet"
        );
        Ok(spans)
    }

    /// The key prefix of each resource type. Reads one key per type, and skips the rest.
    async fn resources(&self, moment: KeySource<'_>) -> Result<BTreeSet<Vec<u8>>, CommandError> {
        let mut rest = Span::prefix(self.root.as_str()).range();
        let mut found = BTreeSet::new();
        for _ in 0..RESOURCES_MAX {
            let Some(key) = moment.first_key(rest.clone()).await? else {
                return Ok(found);
            };
            rest.key = match key
                .strip_prefix(self.root.as_bytes())
                .and_then(resource_length)
            {
                Some(length) => {
                    let resource = &key[..self.root.len() + length];
                    found.insert(resource.to_vec());
                    end_of_prefix(resource).into()
                }
                None => [&key[..], b"\0"].concat().into(),
            };
        }
        Err(format!(
            "{:?} has more than {RESOURCES_MAX} resource types; check --kubernetes-prefix",
            self.root
        )
        .into())
    }
}

/// Length of `RESOURCE/` at the start of `path`. It has two segments for `services/specs`,
/// `services/endpoints` and `GROUP/PLURAL`. The group of a custom resource always contains a dot.
fn resource_length(path: &[u8]) -> Option<usize> {
    let mut ends = (1..=path.len()).filter(|end| path[end - 1] == b'/');
    match &path[..ends.next()?] {
        first if first == b"services/" || first.contains(&b'.') => ends.next(),
        first => Some(first.len()),
    }
}

fn is_label(name: &str) -> bool {
    let is_legal = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    (1..=63).contains(&name.len()) && name.bytes().all(is_legal)
}
