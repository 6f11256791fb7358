//! The rows of `etcdctl` and `etcdutl`, which the crate `ctl` implements.

use ctl::{etcdctl, etcdutl};

use crate::table::{Action, Row};

pub(crate) const ETCDCTL: Row = Row {
    name: "etcdctl",
    summary: "Read and write keys; manage members and users",
    usage: "COMMAND [flags]",
    description:
        "The client, with the commands, flags and output of etcd's `etcdctl`. A link to this
        program named `etcdctl` runs it too. `quorate help etcdctl COMMAND` explains a command.",
    examples: &[
        ("Write a key", "quorate etcdctl put greeting hello"),
        (
            "List the members",
            "quorate etcdctl --endpoints 10.0.0.1:2379 member list -w table",
        ),
    ],
    exit_statuses: &[
        (
            0,
            "Success. The commands of the v2 API have their own failure statuses",
        ),
        (1, "The request failed, or a flag is invalid"),
        (2, "Cannot connect or log in"),
        (3, "Invalid standard input"),
        (4, "Unsupported output format"),
        (5, "Interrupted"),
        (128, "Invalid arguments"),
    ],
    action: Action::Tool(etcdctl::table, etcdctl::run),
    ..Row::DEFAULT
};

pub(crate) const ETCDUTL: Row = Row {
    name: "etcdutl",
    summary: "Inspect and restore snapshot files",
    usage: "COMMAND [flags]",
    description: "The offline tool, with the commands, flags and output of etcd's `etcdutl`. A link to
        this program named `etcdutl` runs it too. `quorate help etcdutl COMMAND` explains a command.",
    examples: &[("Restore a snapshot", "quorate etcdutl snapshot restore snapshot.db --data-dir restored.etcd")],
    exit_statuses: &[
        (0, "Success"),
        (1, "The command failed, or a flag is invalid"),
        (4, "Unsupported output format"),
        (128, "Invalid arguments"),
    ],
    action: Action::Tool(etcdutl::table, |args| cli::memory::watched(|| etcdutl::run(args))),
    ..Row::DEFAULT
};
