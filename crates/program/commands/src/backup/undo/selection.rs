//! The keys that an undo covers: the union of prefixes, exact keys and Kubernetes namespaces.

use clap::{Arg, ArgMatches};
use cli::flags::{Given as _, repeated, switch};
use cli::{CommandError, say};
use keys::undo::{Span, disjoint};
use proto::etcdserverpb::RangeRequest;
use state::v2;

use super::kubernetes::Namespaces;
use crate::backup::changes::KeySource;

const V2_ADVICE: &str = "undo covers only v3 keys; recover v2 keys with `quorate backup restore`";

/// Whether the span has a key at that moment.
pub(super) async fn has_keys(span: &Span, moment: KeySource<'_>) -> Result<bool, CommandError> {
    let first = moment.first_key(span.range()).await;
    Ok(first
        .map_err(|why| why.within(&format!("cannot read {span}")))?
        .is_some())
}

/// Whether a v2 key or directory has this name. Only backups have the history of v2 keys.
fn names_v2_node(span: &Span, moment: KeySource<'_>) -> bool {
    let path = v2::clean(&[v2::KEYS.as_bytes(), b"/", &span.key].concat());
    path.len() > v2::KEYS.len()
        && matches!(moment, KeySource::Restored(view) if view.v2().contains(&path))
}

pub(super) fn flags() -> [Arg; 3] {
    [
        repeated("prefix", "select the keys with this prefix; repeatable"),
        repeated(
            "exact-key",
            "select this key; repeatable (--key is the TLS key)",
        )
        .value_name("KEY"),
        switch("all-keys", "select all v3 keys"),
    ]
}

/// The keys that the flags select. It is never empty.
pub(super) struct Selection {
    spans: Vec<Span>,
    namespaces: Namespaces,
}

impl Selection {
    pub(super) fn from_flags(given: &ArgMatches) -> Result<Selection, CommandError> {
        let values = |flag| {
            given
                .get_many::<String>(flag)
                .into_iter()
                .flatten()
                .cloned()
        };
        let mut spans: Vec<_> = values("prefix").map(Span::prefix).collect();
        spans.extend(values("exact-key").map(Span::exact));

        let namespaces = Namespaces::from_flags(given)?;
        let is_partial =
            spans.iter().any(|span| !span.key.is_empty()) || namespaces.first().is_some();
        if is_partial == given.is_on("all-keys") {
            return Err(CommandError::bad_args(
                "specify which keys to revert: either --all-keys, or any of --prefix PREFIX, --exact-key KEY and --kubernetes-namespace NAME",
            ));
        }
        if !is_partial {
            spans = vec![Span::prefix("")];
        } else if spans.iter().any(|span| span.key.is_empty()) {
            // An unset shell variable must not select every key.
            return Err(CommandError::bad_args(
                "--prefix and --exact-key must not be empty; --all-keys selects every key",
            ));
        }
        Ok(Selection { spans, namespaces })
    }

    /// A range for probing the cluster. It is part of the selection, so the user needs no further
    /// permission.
    pub(super) fn probe_range(&self) -> RangeRequest {
        let first = self
            .spans
            .first()
            .cloned()
            .or_else(|| self.namespaces.first());
        first.expect("a selection is not empty").range()
    }

    /// Returns disjoint spans, and reports each flag that selects nothing.
    pub(super) async fn resolve(
        self,
        past: KeySource<'_>,
        present: KeySource<'_>,
    ) -> Result<Vec<Span>, CommandError> {
        for span in &self.spans {
            let has_keys = has_keys(span, present).await? || has_keys(span, past).await?;
            match (has_keys, names_v2_node(span, past)) {
                (true, false) => {}
                (true, true) => eprintln!("warning: {span} also matches v2 keys, but {V2_ADVICE}"),
                (false, true) => {
                    return Err(format!("{span} matches only v2 keys, but {V2_ADVICE}").into());
                }
                (false, false) => {
                    say!(
                        "No key matches {span}, either at that point or now. Note that {V2_ADVICE}."
                    );
                }
            }
        }

        let mut spans = self.namespaces.spans(past, present).await?;
        spans.extend(self.spans);
        Ok(disjoint(spans))
    }
}
