//! Lists all options, one row per option.
//!
//! Everything else in [`super`] is derived from these rows: names of flags, variables and file
//! keys, the parsing of values, defaults, `--help`, `docs/reference/configuration.md`, and the warnings about
//! options without effect. A row never contains behaviour. That is where [`super::Config`] is used.
//!
//! Start with [`SECTIONS`]. Source of the rows: upstream `server/embed/config.go`, `AddFlags`,
//! `server/etcdmain/config.go`, and the same files of releases 3.2, 3.5 and 3.6 for older options.

mod removed;
mod security;
mod serving;

use super::value::Kind;

/// One option: `--name`, `ETCD_NAME` and a key of the configuration file.
#[derive(Debug)]
pub(crate) struct Row {
    /// Name of the flag, without dashes.
    pub name: &'static str,
    /// Kind of the value.
    pub kind: Kind,
    /// Default as a user would write it.
    pub default: &'static str,
    /// etcd releases that have the flag, as consecutive minor versions: "456" is 3.4 to 3.6.
    pub releases: &'static str,
    /// Effect on Quorate today.
    pub status: Status,
    /// One sentence for `--help` and the documentation.
    pub help: &'static str,
    /// Key in the configuration file, with dots between levels. Empty: a file cannot set the
    /// option.
    pub yaml: &'static str,
    /// Whether values must not be logged.
    pub secret: bool,
    /// Whether the members should agree on it.
    pub sharing: Sharing,
}

/// Whether an option should be equal on all members, and how `status` and `join` treat it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharing {
    PerMember,
    /// The value is compared and copied.
    Equal,
    /// The path of a secret file. The path is copied, and only its presence is compared.
    SecretFile,
    /// Not copied, and only its presence is compared.
    Secret,
}

/// Effect of an option. When it becomes available, only its status must change, to
/// [`Status::Works`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    /// Same effect as in etcd.
    Works,
    /// No effect yet, although it is read and checked. The member logs this at start. The text
    /// names what is missing.
    NotYet(&'static str),
    /// Never an effect. Accepted so that old configurations work. The text gives the reason.
    Ignored(&'static str),
    /// Old name of this option. Works with a warning.
    Renamed(&'static str),
    /// Old switch for this feature gate. Works with a warning.
    Gate(&'static str),
}

/// A heading of `--help`, and the options below it.
#[derive(Debug)]
pub(crate) struct Section {
    /// Text of the heading.
    pub title: &'static str,
    /// Options in the order of the help.
    pub rows: &'static [Row],
}

/// All options by section.
pub(crate) const SECTIONS: &[Section] = &[
    Section {
        title: "Member",
        rows: serving::MEMBER,
    },
    Section {
        title: "Clustering",
        rows: serving::CLUSTERING,
    },
    Section {
        title: "Security",
        rows: security::SECURITY,
    },
    Section {
        title: "Auth",
        rows: security::AUTH,
    },
    Section {
        title: "Service discovery",
        rows: serving::SERVICES,
    },
    Section {
        title: "Backups",
        rows: serving::BACKUPS,
    },
    Section {
        title: "Witness",
        rows: serving::WITNESS,
    },
    Section {
        title: "Profiling and Monitoring",
        rows: serving::MONITORING,
    },
    Section {
        title: "Logging",
        rows: serving::LOGGING,
    },
    Section {
        title: "Distributed tracing",
        rows: serving::TRACING,
    },
    Section {
        title: "Features",
        rows: serving::FEATURES,
    },
    Section {
        title: "Unsafe feature",
        rows: serving::UNSAFE,
    },
    Section {
        title: "Program",
        rows: serving::PROGRAM,
    },
    Section {
        title: "Accepted from older releases",
        rows: removed::ACCEPTED,
    },
    Section {
        title: "Obsolete options without effect",
        rows: removed::LONG_IGNORED,
    },
    Section {
        title: "Deprecated names of options and feature gates",
        rows: removed::EXPERIMENTAL,
    },
];

/// All options in the order of [`SECTIONS`].
pub(crate) fn rows() -> impl Iterator<Item = &'static Row> {
    SECTIONS.iter().flat_map(|section| section.rows)
}

/// Returns the row of a flag. `None`: no such flag.
pub(crate) fn find(name: &str) -> Option<&'static Row> {
    rows().find(|row| row.name == name)
}

/// Returns the row of an environment variable. `None`: no such variable.
pub(crate) fn find_variable(name: &str) -> Option<&'static Row> {
    let flag = name
        .strip_prefix("ETCD_")?
        .to_ascii_lowercase()
        .replace('_', "-");
    find(&flag).filter(|row| row.env() == name)
}

impl Row {
    /// Name of the environment variable.
    pub(crate) fn env(&self) -> String {
        format!("ETCD_{}", self.name.to_ascii_uppercase().replace('-', "_"))
    }

    const fn new(
        name: &'static str,
        kind: Kind,
        default: &'static str,
        releases: &'static str,
        status: Status,
        help: &'static str,
    ) -> Self {
        Row {
            name,
            kind,
            default,
            releases,
            status,
            help,
            yaml: name,
            secret: false,
            sharing: Sharing::PerMember,
        }
    }

    const fn yaml(self, yaml: &'static str) -> Self {
        Row { yaml, ..self }
    }

    const fn shared(self, sharing: Sharing) -> Self {
        Row { sharing, ..self }
    }

    const fn secret(self) -> Self {
        Row {
            secret: true,
            ..self
        }
    }
}
