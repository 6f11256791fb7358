//! The reads that are expensive for etcd are built in `client::cost`, unless a user spells them out.

use crate::sources::{all_rust_files, names};

/// Crates that send requests to a server which may be etcd.
const CLIENTS: [&str; 4] = [
    "crates/features/",
    "crates/network/client/",
    "crates/program/",
    "crates/quorate/src/",
];
const HOME: &str = "network/client/src/cost.rs";

/// The types and fields of expensive requests, each with the paths that may build or set it.
const EXPENSIVE: [(&str, &[&str]); 11] = [
    (
        "WatchCreateRequest",
        &[
            HOME,
            // Requested by the user: `etcdctl`, the proxy's clients and the library's callers.
            "program/ctl/src/online/watch.rs",
            "program/ctl/src/online/make_mirror.rs",
            "features/proxy/src/grpc/watch/",
            "quorate/src/client.rs",
        ],
    ),
    ("fragment", &[HOME, "features/proxy/src/grpc/watch/"]),
    (
        "RequestedByUser",
        // `--scan`, and the console's button.
        &["features/key-history/src/lib.rs"],
    ),
    (
        "SnapshotRequest",
        &[
            "program/ctl/src/online/snapshot.rs",
            "features/trial/src/source.rs",
        ],
    ),
    ("HashRequest", &[]),
    ("HashKvRequest", &["program/ctl/src/online/endpoint.rs"]),
    ("sort_order", SORTS),
    ("min_mod_revision", SORTS),
    ("max_mod_revision", SORTS),
    ("min_create_revision", SORTS),
    ("max_create_revision", SORTS),
];
/// The requests that only Quorate gets, `etcdctl get`, and the queue of a lock.
const SORTS: &[&str] = &[
    HOME,
    "program/ctl/src/online/get.rs",
    "network/client/src/concurrency.rs",
];

/// Whether a line builds the type, sets the field or chooses the variant.
fn uses(line: &str, name: &str) -> bool {
    let is_harmless = line.contains("-> ") || line.contains("fragment: false");
    let forms = [" {", "::", ":", " = "].map(|suffix| format!("{name}{suffix}"));
    let is_chosen = name == "RequestedByUser" && line.contains("Allowance::");
    let is_built = !is_harmless && forms.iter().any(|form| line.contains(form));
    names(line, name) && (is_built || is_chosen)
}

#[test]
fn expensive_reads_are_built_in_one_place() {
    let mut found = Vec::new();
    for file in all_rust_files() {
        if file.is_test() || !CLIENTS.iter().any(|folder| file.name.starts_with(folder)) {
            continue;
        }
        for (number, line) in file.code_lines() {
            for (name, allowed) in EXPENSIVE {
                if uses(&line, name) && !allowed.iter().any(|path| file.name.contains(path)) {
                    found.push(format!("{}:{number}: {name}", file.name));
                }
            }
        }
    }
    assert!(
        found.is_empty(),
        "use client::cost, or list a file that forwards a user's request: {found:#?}"
    );
}

#[test]
fn the_rule_sees_requests_but_not_types() {
    let name = "WatchCreateRequest";
    assert!(uses("let request = pb::WatchCreateRequest {", name));
    assert!(uses("watch(WatchCreateRequest::default())", name));
    assert!(uses("request.fragment = true;", "fragment"));
    assert!(!uses("fn watch(request: WatchCreateRequest) {", name));
}
