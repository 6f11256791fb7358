//! `quorate migrate`: checks etcd's data directory before an in-place migration, and rolls back.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Arg, ArgMatches, value_parser};
use cli::flags::text;
use cli::memory::watched;
use cli::{CommandError, path_error, say};
use config::{Config, Console, Env, StaticPod};
use ctl::rollback::roll_back;
use migrate::{Size, Source, Switch, Target};
use state::membership::id_to_hex;
use state::version::Version;
use storage::datadir::conversion::{self, Conversion, Owner};
use storage::datadir::{Layout, need_log};
use storage::disk::{Disk, OsDisk};
use storage::{etcd, human};

use crate::local::installation::read_config;
use crate::table::{Action, Row, Syntax};

/// The cost of a migration per row and per byte, on a small machine with a slow disk.
const ROW_TIME: Duration = Duration::from_micros(3);
const BYTES_PER_S: u64 = 100 << 20;
/// Number of attempts to read the data, because a running etcd changes pages during the read.
const ATTEMPTS_IN_USE: usize = 5;

pub(crate) const ROW: Row = Row {
    name: "migrate",
    summary: "Check an in-place migration from etcd, or roll back",
    usage: "COMMAND [flags] (--data-dir DIR | FILE)",
    description: "\
The in-place migration itself needs no command: stop etcd and start Quorate with the same
options. These commands check a data directory beforehand, roll back, and clean up.

FILE is the member's configuration file or static pod manifest, which names its directories.",
    usage_status: 2,
    syntax: Syntax::Strict,
    exit_statuses: EXIT_STATUSES,
    action: Action::Subcommands(&[CHECK, BACK, CLEAN]),
    ..Row::DEFAULT
};

const EXIT_STATUSES: &[(u8, &str)] = &[
    (0, "Success"),
    (1, "The operation failed or is not possible"),
    (2, "Invalid command line"),
];

const CHECK: Row = Row {
    name: "check",
    summary: "Check whether etcd's data directory can be migrated",
    usage: "[flags] (--data-dir DIR | FILE)",
    description: "\
Estimates the time and disk space that the migration needs, and lists the changes that clients may
notice, the endpoints that it opens, and the tools that would break. It changes nothing and is safe
to run while etcd is running.",
    flags: dir_flags,
    examples: &[(
        "Check before migrating",
        "quorate migrate check --data-dir /var/lib/etcd",
    )],
    exit_statuses: EXIT_STATUSES,
    action: Action::Run(|call| watched(|| check(call.given))),
    ..Row::DEFAULT
};

const BACK: Row = Row {
    name: "back",
    summary: "Roll a stopped member back to etcd",
    usage: "[flags] (--data-dir DIR | FILE)",
    description: "\
Converts the data directory to the format of an etcd release, including all writes since the
migration. Quorate's files are kept until you run `quorate migrate clean`. If FILE is a static pod
manifest, the release must accept all its flags.",
    flags: || {
        let to = text(
            "to",
            "etcd release, from 3.2 to 3.7 (default: the cluster version)",
        )
        .value_name("X.Y");
        [dir_flags(), vec![to.value_parser(release)]].concat()
    },
    examples: &[(
        "Roll back to etcd 3.5",
        "quorate migrate back --data-dir /var/lib/etcd --to 3.5",
    )],
    exit_statuses: EXIT_STATUSES,
    action: Action::Run(|call| watched(|| back(call.given))),
    ..Row::DEFAULT
};

const CLEAN: Row = Row {
    name: "clean",
    summary: "Delete the files kept by a migration or a rollback",
    usage: "[flags] (--data-dir DIR | FILE)",
    description: "\
Frees the space of the old files, which the member no longer uses. A rollback remains possible.",
    flags: dir_flags,
    examples: &[(
        "Delete etcd's old files",
        "quorate migrate clean --data-dir /var/lib/etcd",
    )],
    exit_statuses: EXIT_STATUSES,
    action: Action::Run(|call| clean(&locate(call.given)?.0)),
    ..Row::DEFAULT
};

fn dir_flags() -> Vec<Arg> {
    let dir = |name, help| text(name, help).value_name("DIR");
    vec![
        dir("data-dir", "data directory")
            .required_unless_present("args")
            .value_parser(value_parser!(PathBuf)),
        dir("wal-dir", "WAL directory, if separate").value_parser(value_parser!(OsString)),
        cli::flags::rest()
            .num_args(1)
            .value_name("FILE")
            .conflicts_with_all(["data-dir", "wal-dir"]),
    ]
}

/// The member's directories, and its options if the command line names its file.
fn locate(given: &ArgMatches) -> Result<(Layout, Option<Config>), String> {
    if let Some(file) = given.get_one::<OsString>("args") {
        if Path::new(file).is_dir() {
            return Err(format!("{file:?} is a directory; pass it as --data-dir"));
        }
        let config = read_config(Path::new(file), &Env::without_variables())?;
        let layout = Layout::new(&config.data_dir, config.wal_dir.clone());
        need_member(&layout)?;
        return Ok((layout, Some(config)));
    }

    let data_dir: &PathBuf = given.get_one("data-dir").expect("the flag is required");
    let wal_dir = given
        .get_one::<OsString>("wal-dir")
        .filter(|dir| !dir.is_empty());
    let layout = Layout::new(data_dir, wal_dir.map(PathBuf::from));
    need_member(&layout)?;
    Ok((layout, None))
}

/// Parses `3.5`, `v3.5` or `3.5.21`.
fn release(text: &str) -> Result<Version, String> {
    let text = text.strip_prefix('v').unwrap_or(text);
    let version = Version::parse(text).or_else(|| Version::parse(&format!("{text}.0")));
    let known = Version::new(3, 2, 0)..=state::Params::default().version.minor_only();
    let version = version
        .map(Version::minor_only)
        .filter(|v| known.contains(v));
    version.ok_or_else(|| format!("expected 3.2 to 3.{}", known.end().minor))
}

/// Refuses a directory without a member, and names the likely mistake.
fn need_member(layout: &Layout) -> Result<(), String> {
    let dir = layout.data_dir();
    let names = OsDisk
        .list(dir)
        .map_err(|why| path_error("open", dir, &why))?;
    let has_member = |dir: &Path| Layout::new(dir, None).has_member(&OsDisk);
    if has_member(dir).map_err(|why| path_error("open", &layout.member_dir(), &why))? {
        return Ok(());
    }

    if names.iter().any(|name| name == "proxy") {
        return Err(format!(
            "{} belongs to a v2 proxy, which has no data and needs no migration",
            dir.display()
        ));
    }

    let near = names.iter().map(|name| dir.join(name));
    let mut near = near.chain(dir.parent().map(Path::to_owned));
    Err(match near.find(|dir| has_member(dir).unwrap_or(false)) {
        Some(meant) => format!(
            "there is no member in {}; did you mean --data-dir {}?",
            dir.display(),
            meant.display()
        ),
        None => format!("there is no member in {}", dir.display()),
    })
}

/// Refuses a manifest with which the release would exit at every start.
fn check_flags(pod: &StaticPod, release: Version) -> Result<(), String> {
    let unknown = pod.flags_unknown_to_etcd(release.minor);
    if unknown.is_empty() {
        return Ok(());
    }
    Err(format!(
        "etcd 3.{} does not accept these flags; remove them from {}: --{}",
        release.minor,
        pod.manifest,
        unknown.join(" --")
    ))
}

fn back(given: &ArgMatches) -> Result<(), CommandError> {
    let (layout, config) = locate(given)?;
    let pod = config.and_then(|config| config.static_pod);
    let check_options = |release: Version| pod.iter().try_for_each(|pod| check_flags(pod, release));
    let target = Target {
        release: given.get_one::<Version>("to").copied(),
        check_options: &check_options,
    };
    roll_back(&layout, target)?;

    let has_managed_certificates = ca::Dir(layout.data_dir().join(".."))
        .file(ca::Dir::AUTHORITY)
        .exists();
    if has_managed_certificates {
        say!(
            "WARNING  etcd does not renew this member's certificates. They expire within their \
             lifetime, 90 days by default; replace them or return to Quorate before then."
        );
    }
    Ok(())
}

fn check(given: &ArgMatches) -> Result<(), CommandError> {
    let (layout, config) = &locate(given)?;
    let dir = layout.data_dir().display();
    if conversion::is_interrupted(&OsDisk, layout)? {
        say!("A migration in {dir} was interrupted. The next start of Quorate finishes it.");
        return Ok(());
    }
    if !layout.is_etcds(&OsDisk).unwrap_or(true) {
        say!("{dir} is already in Quorate's format. `quorate verify` checks it.");
        return Ok(());
    }

    let backend = std::fs::File::open(etcd::backend_path(&layout.etcds_dir()));
    let is_in_use = backend.is_ok_and(|file| file.try_lock_shared().is_err());
    let mut read = Source::read(&OsDisk, layout);
    for _ in 1..ATTEMPTS_IN_USE {
        if is_in_use && read.is_err() {
            read = Source::read(&OsDisk, layout);
        }
    }
    let Some(source) = read? else {
        say!("etcd has stored nothing in {dir}. Quorate starts as with an empty directory.");
        return Ok(());
    };
    let size = match source.size(layout) {
        Err(_) if is_in_use => source.size_max(),
        size => size?,
    };
    if let Some(distribution) = size.distribution {
        distribution.refuse_built_in(&OsDisk, layout)?;
    }

    report(
        &source,
        size,
        OsDisk.free_space(&layout.member_dir()).unwrap_or(0),
    );
    migrate::need_space(&OsDisk, &layout.member_dir(), size.bytes)?;
    migrate::need_space(&OsDisk, &layout.wal_dir(), source.log_bytes())?;
    for dir in [layout.member_dir(), layout.wal_dir()] {
        if OsDisk.lacks_inodes(&dir) {
            let dir = dir.display();
            return Err(
                format!("the file system of {dir} has no free inodes; remove other files").into(),
            );
        }
    }

    source.warning().inspect(|text| say!("WARNING  {text}"));
    let changes = source.client_changes();
    for change in &changes {
        let label = if change.needs_auth { "WARNING" } else { "note" };
        say!(
            "\n{label:9}{}",
            change.to_string().replace('\n', "\n         ")
        );
    }

    report_additions(source.release().ok(), config.as_ref());

    say!("\nnote     These tools expect etcd's binary or files. This check cannot detect them.");
    for tool in migrate::DEPENDENT_TOOLS {
        say!("       - {}:\n         {}.", tool.name, tool.effect);
        say!("         Remedy: {}.", tool.remedy);
    }

    let how = if source.is_backup {
        "It is a backup: start Quorate on it with --force-new-cluster."
    } else if source.is_before_3_4() {
        "Stop ALL etcd members first, then start Quorate with the same options on each."
    } else if is_in_use {
        "etcd is running: stop it, then start Quorate with the same options."
    } else {
        "Start Quorate with etcd's options."
    };
    say!("\nThis directory can be migrated. {how}");
    if changes.iter().any(|change| change.needs_auth) {
        say!("Authentication is enabled, so first check your clients against the warnings above.");
    }
    Ok(())
}

fn report(source: &Source, size: Size, free: u64) {
    let identity = source.identity();
    let view = &source.committed;
    let [member, cluster] = [identity.member_id, identity.cluster_id].map(id_to_hex);
    let name = view.members().get(identity.member_id);
    let name = name.map_or(String::new(), |member| format!(" {:?}", member.name));
    say!("member   {member}{name}");

    let version = source.version().map(|v| format!("{}.{}", v.major, v.minor));
    let version = version.as_deref().unwrap_or("unknown");
    let members = view.members().members.len();
    say!("cluster  {cluster}, version {version}, members: {members}");

    let torn = if source.is_torn() {
        "; the last record was never acknowledged and is discarded"
    } else {
        ""
    };
    say!("log      up to entry {}{torn}", source.last_index());
    say!(
        "data     {} records, {} v2 nodes",
        size.rows,
        view.v2().len()
    );

    let [needed, free] = [size.bytes, free].map(human::size);
    say!("space    about {needed}, of {free} free");
    let rows = ROW_TIME.as_secs_f64() * size.rows as f64;
    let seconds = rows + size.bytes as f64 / BYTES_PER_S as f64;
    say!("time     about {} s", seconds.ceil());
}

fn report_additions(release: Option<Version>, config: Option<&Config>) {
    let is_on = |(switch, config): (Switch, &Config)| match switch {
        Switch::V2 => config.enable_v2 != Some(false),
        Switch::Console => config.console != Console::Off,
        Switch::Gateway => config.grpc_gateway,
    };
    say!("\nnote     Quorate listens only on etcd's addresses, but also serves these there.");
    for addition in migrate::additions(release).filter(|it| it.switch.zip(config).is_none_or(is_on))
    {
        match addition.paths {
            [] => say!("       - {}:", addition.name),
            paths => say!("       - {} ({}):", addition.name, paths.join(", ")),
        }
        say!("         {}.", addition.access);
    }

    if release >= Some(Version::new(3, 6, 0)) {
        if config.is_some_and(|config| config.enable_v2 == Some(true)) {
            say!("\nWARNING  The options enable the v2 API, which this etcd does not serve.");
        } else {
            say!("\nnote     The v2 API stays off, unless the member has ETCD_ENABLE_V2=true,");
            say!("         which this etcd ignores.");
        }
        say!("         A v2 key would block the rollback to this release of etcd.");
    }
}

fn clean(layout: &Layout) -> Result<(), CommandError> {
    if conversion::is_interrupted(&OsDisk, layout)? {
        let text = "a migration or rollback was interrupted; start the member, or repeat `quorate migrate back`";
        return Err(text.to_owned().into());
    }

    let has_kept = |owner: &Owner| owner.kept_dirs(layout)[0].exists();
    if [Owner::Etcd, Owner::Quorate].iter().any(has_kept) {
        need_log(&OsDisk, layout)?;
    }

    let removed = Conversion::remove_kept(&OsDisk, layout)?;
    for dir in &removed {
        say!("removed {}", dir.display());
    }
    if removed.is_empty() {
        say!("nothing to clean up in {}", layout.data_dir().display());
    }
    Ok(())
}
