//! Options that restrict access, and detection of their misspelled names.
//!
//! etcd ignores unknown names. If such a name was meant to restrict access, the member would serve
//! clients that the operator wants to reject, so startup fails instead.
//!
//! Start with [`meant_by`], then [`stays_open`].

use std::sync::LazyLock;

use super::given::{Given, default_of};
use super::table::{self, Row};
use super::value::Value;

/// Options whose default allows more access than their other values do.
pub(super) const ACCESS_OPTIONS: &[&str] = &[
    "client-cert-auth",
    "trusted-ca-file",
    "ca-file",
    "client-crl-file",
    "client-cert-allowed-cn",
    "client-cert-allowed-hostname",
    "peer-client-cert-auth",
    "peer-trusted-ca-file",
    "peer-ca-file",
    "peer-crl-file",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "tls-min-version",
    "cipher-suites",
    "host-whitelist",
    "root-password",
    "root-password-file",
    "enable-v2",
    "enable-grpc-gateway",
    "discovery-cacert",
    "discovery-insecure-transport",
];

/// Names that users guess by analogy rather than mistype, each with the intended option.
const GUESSES: &[(&str, &str)] = &[
    ("cert-auth", "client-cert-auth"),
    ("client-auth", "client-cert-auth"),
    ("client-ca-file", "trusted-ca-file"),
    ("client-trusted-ca-file", "trusted-ca-file"),
    ("trusted-ca", "trusted-ca-file"),
    ("crl-file", "client-crl-file"),
    ("cert-allowed-cn", "client-cert-allowed-cn"),
    ("cert-allowed-hostname", "client-cert-allowed-hostname"),
    ("peer-cert-auth", "peer-client-cert-auth"),
    ("peer-client-auth", "peer-client-cert-auth"),
    ("peer-client-ca-file", "peer-trusted-ca-file"),
    ("peer-trusted-ca", "peer-trusted-ca-file"),
    ("peer-client-crl-file", "peer-crl-file"),
    ("host-allowlist", "host-whitelist"),
    ("min-tls-version", "tls-min-version"),
    ("tls-cipher-suites", "cipher-suites"),
];

/// Substrings that identify an option, whatever surrounds them.
const STEMS: &[(&str, &str)] = &[
    ("trustedca", "trusted-ca-file"),
    ("clientcertauth", "client-cert-auth"),
];

/// Pairs of options in which the second restricts access as the first would.
const SAME_EFFECT: &[(&str, &str)] = &[
    ("client-cert-auth", "ca-file"),
    ("trusted-ca-file", "ca-file"),
    ("ca-file", "trusted-ca-file"),
    ("peer-client-cert-auth", "peer-ca-file"),
    ("peer-trusted-ca-file", "peer-ca-file"),
    ("peer-ca-file", "peer-trusted-ca-file"),
];

/// The [`letters`] of all flags, keys and guesses.
static SPELLINGS: LazyLock<Vec<(String, &Row)>> = LazyLock::new(|| {
    let known = table::rows().flat_map(|row| {
        let side = if row.name.starts_with("peer-") {
            "peer"
        } else {
            ""
        };
        let key = row.yaml.split_once("-transport-security.");
        let key = key.map(|(_, key)| format!("{side}{key}"));
        let names = [row.name.to_owned(), row.yaml.to_owned()];
        names.into_iter().chain(key).map(move |name| (name, row))
    });
    let guessed = GUESSES.iter();
    let guessed = guessed.filter_map(|(guess, to)| Some(((*guess).to_owned(), table::find(to)?)));
    let all = known.chain(guessed);
    all.map(|(name, row)| (letters(&name), row)).collect()
});

/// The letters and digits of a name, in lower case.
pub(super) fn letters(name: &str) -> String {
    let kept = name.chars().filter(|letter| letter.is_alphanumeric());
    kept.map(|letter| letter.to_ascii_lowercase()).collect()
}

/// The option nearest to an unknown name, if the difference may be a typo.
///
/// The limits are tight, because scripts and Kubernetes set variables such as `ETCD_PORT` and
/// `ETCD_CFG_FILE`. In a tie, the option that does not restrict access wins.
pub(super) fn meant_by(name: &str) -> Option<&'static Row> {
    let name = letters(name);
    let mistakes_max = match name.len() {
        0..=2 | 64.. => return None,
        3..=8 => 1,
        9..=12 => 2,
        _ => 3,
    };

    // A different digit changes the meaning: `enable-v3` is not a typo for `enable-v2`.
    let has_digits = |known: &str| name.chars().all(|c| !c.is_numeric() || known.contains(c));
    SPELLINGS
        .iter()
        .filter(|(known, _)| known.len() > 2 && known.len().abs_diff(name.len()) <= mistakes_max)
        .filter(|(known, _)| has_digits(known))
        .map(|(known, row)| (strsim::osa_distance(&name, known), *row))
        .filter(|(mistakes, _)| *mistakes <= mistakes_max)
        .min_by_key(|(mistakes, row)| (*mistakes, ACCESS_OPTIONS.contains(&row.name)))
        .map(|(_, row)| row)
        .or_else(|| {
            let (_, option) = STEMS.iter().find(|(stem, _)| name.contains(stem))?;
            let side = if name.contains("peer") { "peer-" } else { "" };
            table::find(&format!("{side}{option}"))
        })
}

/// Whether the value `text` would restrict access that the given options allow.
pub(super) fn stays_open(given: &Given, row: &Row, text: &str) -> bool {
    let would_close =
        !text.is_empty() && row.kind.read(text).is_ok_and(|value| closes(row, &value));
    let others = SAME_EFFECT.iter().filter(|(name, _)| *name == row.name);
    let others = others.filter_map(|(_, other)| table::find(other));
    let mut rows = std::iter::once(row).chain(others.map(|other| -> &Row { other }));
    would_close && !rows.any(|row| closes(row, &given.value(row.name)))
}

fn closes(row: &Row, value: &Value) -> bool {
    let text = value.to_string();
    let lets_all_in = text.is_empty() || text.split(',').any(|item| item == "*");
    ACCESS_OPTIONS.contains(&row.name) && *value != default_of(row) && !lets_all_in
}

/// The error text for `what`, which would restrict access but has no effect.
pub(super) fn left_open(what: &str) -> String {
    format!("{what} would restrict access, but has no effect")
}
