//! The order of the modules inside a crate. To check another crate, add its table to [`CRATES`].

mod check;
mod paths;

use crate::sources::{in_crate, rust_files};

/// The modules of one crate from top to bottom. A module names only modules of lower layers, so
/// those of one layer are independent of each other.
///
/// A module includes its submodules, except those that are listed themselves. A parent that is not
/// listed, such as the crate's root, only declares and exports. A name that it exports counts as
/// the module that defines it.
struct Layers {
    name: &'static str,
    layers: &'static [Layer],
    /// Items at the top of a module that any module may name.
    open_items: &'static [&'static str],
}

struct Layer {
    modules: &'static [&'static str],
    /// Why neither a lower layer nor a neighbor may use these modules. A failure prints it.
    reason: &'static str,
}

const CRATES: &[Layers] = &[MEMBER, COMMANDS, SERVICES];

const MEMBER: Layers = Layers {
    name: "member",
    layers: &[
        Layer {
            modules: &["peer::thread", "testing"],
            reason: "they assemble the other parts",
        },
        Layer {
            modules: &["peer::server"],
            reason: "it routes each connection to a handler",
        },
        Layer {
            modules: &["peer::repair::serve", "peer::repair::fetch"],
            reason: "they are the two ends of a repair, and share only `peer::repair::protocol`",
        },
        Layer {
            modules: &[
                "peer::handlers",
                "peer::rafthttp",
                "certificates::enrollment",
            ],
            reason: "each serves one protocol; a member sends through `peer::client` and `peer::queues`",
        },
        Layer {
            modules: &["certificates::service", "host_sweep"],
            reason: "each is optional, and the cluster's duties work without it",
        },
        Layer {
            modules: &["cluster"],
            reason: "its duties wait for other members, which a worker thread must not",
        },
        Layer {
            modules: &["threads", "certificates::revocations"],
            reason: "they act on a complete member; requests reach the threads through `calls`",
        },
        Layer {
            modules: &["own_client"],
            reason: "it is a client of the operations below",
        },
        Layer {
            modules: &[
                "backend_file",
                "defragment",
                "events",
                "overview",
                "reads",
                "top_report",
            ],
            reason: "each is a separate operation on a complete member",
        },
        Layer {
            modules: &["own_status"],
            reason: "it summarizes the member and its verdict",
        },
        Layer {
            modules: &["read_replicas", "v2_default", "verdict"],
            reason: "they use the member, which must not depend on them in turn",
        },
        Layer {
            modules: &["member"],
            reason: "it holds the parts below, which are built and tested without a member",
        },
        Layer {
            modules: &["backups", "witness_state"],
            reason: "each is the state of one optional feature",
        },
        Layer {
            modules: &["certificates::managed", "peer_versions", "recent_digests"],
            reason: "each is separate state of the member, which the peer client does not need",
        },
        Layer {
            modules: &["peer::client", "peer::dial", "peer::queues"],
            reason: "they send to peers, and the layers below need no connection",
        },
        Layer {
            modules: &["peer::lineage"],
            reason: "it decides who may talk, whereas the layers below only describe messages",
        },
        Layer {
            modules: &[
                "peer::codec",
                "peer::repair::protocol",
                "peer::metrics",
                "peer::response",
                "peer::routes",
            ],
            reason: "each describes one part of the peer protocol, which the layers below do not know",
        },
        Layer {
            modules: &["calls", "host_leases", "neighbors", "notices", "placement"],
            reason: "they exist only in a running member",
        },
        Layer {
            modules: &["intent", "published_state", "roster"],
            reason: "each is needed before the member exists",
        },
    ],
    open_items: &[],
};

const COMMANDS: Layers = Layers {
    name: "commands",
    layers: &[
        Layer {
            modules: &["dispatch"],
            reason: "it selects and runs a command",
        },
        Layer {
            modules: &[
                "agent",
                "backup",
                "cert",
                "check_config",
                "clean",
                "completion",
                "console",
                "etcd_tools",
                "gateway",
                "grpc_proxy",
                "help",
                "host",
                "init",
                "install",
                "join",
                "keys",
                "leave",
                "man",
                "migrate",
                "recover",
                "rejoin",
                "server",
                "service",
                "status",
                "template",
                "token",
                "top",
                "trial",
                "verify",
                "version",
                "witness",
            ],
            reason: "a command offers only its row; move shared code to a module below the commands",
        },
        Layer {
            modules: &["parse", "snapshot_file"],
            reason: "each serves commands directly, and no shared module needs it",
        },
        Layer {
            modules: &["page"],
            reason: "help pages describe the commands, and no work depends on them",
        },
        Layer {
            modules: &["repository"],
            reason: "reading backups takes its defaults from the local member, and not the reverse",
        },
        Layer {
            modules: &["local"],
            reason: "only it finds this machine's installation; the layers below get what they need as arguments",
        },
        Layer {
            modules: &["admin", "changes", "daemon", "scratch", "top_tables"],
            reason: "each is one mechanism that a command can use without the others",
        },
        Layer {
            modules: &[
                "runtime",
                "settings",
                "shared_flags",
                "signals",
                "table",
                "terminal",
                "times",
                "units",
            ],
            reason: "any module may use these, so they use none",
        },
    ],
    // The rows, which `table` lists.
    open_items: &["ROW", "ETCDCTL", "ETCDUTL", "INSTALL", "UNINSTALL"],
};

const SERVICES: Layers = Layers {
    name: "services",
    layers: &[
        Layer {
            modules: &["sim"],
            reason: "it is a test that assembles the pure parts",
        },
        Layer {
            modules: &["agent"],
            reason: "it adds files and checks to a server, which a member runs without them",
        },
        Layer {
            modules: &["server"],
            reason: "it starts the tasks, and none of them needs to know that",
        },
        Layer {
            modules: &["catalog", "dns", "selection"],
            reason: "each is one interface for lookups, and must work without the others",
        },
        Layer {
            modules: &["drain", "register", "cache"],
            reason: "they write, to the cluster or to the disk, and no lookup may wait for a write",
        },
        Layer {
            modules: &["ownership"],
            reason: "a member checks a host's writes with it, and keeps no directory for that",
        },
        Layer {
            modules: &["listing"],
            reason: "it is one presentation of a directory",
        },
        Layer {
            modules: &["host_records"],
            reason: "it makes calls on demand, which the mirror must never need",
        },
        Layer {
            modules: &["shared_mirror"],
            reason: "it joins the calls to the mirror, so that neither of them knows the other",
        },
        Layer {
            modules: &["follow", "mirror"],
            reason: "`follow` only makes calls and `mirror` only decides, so that the simulator can replace the first and run the second",
        },
        Layer {
            modules: &["update"],
            reason: "it is all that `follow` and `mirror` share",
        },
        Layer {
            modules: &["directory", "settings"],
            reason: "they hold many keys or options, whereas the layers below describe one",
        },
        Layer {
            modules: &["layout"],
            reason: "it says where a key is, whereas the layers below say what it holds",
        },
        Layer {
            modules: &["marker"],
            reason: "an instance's value means the same without a drain marker",
        },
        Layer {
            modules: &["value", "environment"],
            reason: "they are built from the plain types below",
        },
        Layer {
            modules: &[
                "alias", "calls", "clock", "counters", "limits", "names", "problems", "throttle",
            ],
            reason: "each is a small tool that needs no other",
        },
    ],
    open_items: &[],
};

#[test]
fn modules_name_only_lower_layers() {
    let mut wrong = Vec::new();
    for table in CRATES {
        wrong.extend(table.violations(&rust_files(&in_crate(table.name, "src"))));
    }
    assert!(
        wrong.is_empty(),
        "these break the tables in {}:\n{}",
        file!(),
        wrong.join("\n")
    );
}
