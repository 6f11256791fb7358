//! `backup restore`: creates the data directory of a new cluster's member, or a snapshot file. It
//! is atomic, like `snapshot restore`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use backup::{Plan, TargetPoint};
use clap::{Arg, ArgMatches};
use cli::flags::{Given as _, switch, text, unsigned};
use cli::{CommandError, say};
use cluster::restore::{BUMP_MAX, Kind, Request};
use ctl::initial_cluster;
use ctl::restore::refuse_used;
use machine::user::User;
use state::membership::{Member, id_to_hex};
use storage::datadir::{DataDir, Layout, Permissions, State};
use storage::disk::OsDisk;

use super::new_cluster::{flags, refuse_late, say_bump};
use super::owner::{Destination, member_user};
use super::snapshot;
use crate::repository;
use crate::repository::source::{self, Source, local};
use crate::shared_flags::is_given;
use crate::snapshot_file;
use crate::table::{Action, Connection, Row};

const PEER_URL: &str = "http://localhost:2380";

pub(super) const ROW: Row = Row {
    name: "restore",
    summary: "Restore a point in time as a new cluster",
    usage: "[--from URL] [--at TIME] {--data-dir DIR | --snapshot FILE} [flags]",
    description: "\
Creates the data directory for one member of a new cluster, or a snapshot file. Without `--at`,
`--revision` or `--index` it restores the newest point. Restore every member from the same point;
the first restore prints the flags for the others.

The restored cluster starts a new timeline in the same repository. Use `--timeline` to restore from
an older one.",
    flags: || {
        [
            repository::source_flags(),
            repository::point_flags(),
            own_flags(),
        ]
        .concat()
    },
    connection: Connection::Unused(&[]),
    examples: &[
        (
            "Restore the newest point as a single member",
            "quorate backup restore --from s3://backups/prod --data-dir restored.etcd",
        ),
        (
            "Restore one of three members to a point in time",
            "quorate backup restore --from s3://backups/prod --at \"2026-12-26 14:03\" \\\n    \
             --name a --data-dir a.etcd \\\n    \
             --initial-cluster a=http://a:2380,b=http://b:2380,c=http://c:2380",
        ),
        (
            "Write a snapshot file",
            "quorate backup restore --from s3://backups/prod --revision 4200 --snapshot old.db",
        ),
    ],
    exit_statuses: &[
        (0, "Success"),
        (1, "Nothing was restored, or a flag is invalid"),
        (128, "Invalid or conflicting arguments"),
    ],
    action: Action::Run(|call| super::checked(call, run)),
    ..Row::DEFAULT
};

fn own_flags() -> Vec<Arg> {
    vec![
        text(
            "data-dir",
            "new member's data directory; must be empty or absent",
        ),
        text("wal-dir", "new member's WAL directory, if separate"),
        text(
            "snapshot",
            "write a file for `etcdutl snapshot restore` instead of a data directory",
        )
        .value_name("FILE"),
        text("name", "new member's name").default_value("default"),
        text(
            "initial-cluster",
            "all members of the new cluster, as NAME=PEER-URL,... (default: only this one)",
        )
        .value_name("LIST"),
        text(
            "initial-advertise-peer-urls",
            "this member's peer URLs (default: those in --initial-cluster, or \
             http://localhost:2380)",
        ),
        text("initial-cluster-token", "token of the new cluster").default_value("etcd-cluster"),
        unsigned(
            "bump-revision",
            "add N to the revision and compact, so that caching clients reload; 0 keeps the \
             history. The default is added as often as needed to pass all timelines",
        )
        .default_value("1000000000"),
        switch(
            "dry-run",
            "show the plan and test the key, but write nothing",
        ),
    ]
}

fn members(given: &ArgMatches) -> Result<(Vec<Member>, u64), String> {
    let name = given.text("name");
    let token = given.text("initial-cluster-token");
    let mut cluster = given.text("initial-cluster").to_owned();
    let urls = Some(given.text("initial-advertise-peer-urls")).filter(|urls| !urls.is_empty());
    if cluster.is_empty() {
        let pairs: Vec<_> = urls
            .unwrap_or(PEER_URL)
            .split(',')
            .map(|url| format!("{name}={url}"))
            .collect();
        cluster = pairs.join(",");
    }
    initial_cluster::members(&cluster, token, name, urls)
}

/// The destination path in `flag`, if it is set.
fn target(given: &ArgMatches, flag: &str) -> Result<Option<PathBuf>, CommandError> {
    let why = match given.text(flag) {
        "" => return Ok(None),
        "-" => "cannot write to standard output; specify a path",
        path if Path::new(path).starts_with("~") => "the shell did not expand ~; use $HOME",
        path => return Ok(Some(path.into())),
    };
    Err(CommandError::bad_args(format!("--{flag}: {why}")))
}

fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let path = |flag| target(given, flag);
    let restore_target = source::restore_target(given)?;
    let bump = given.unsigned("bump-revision");
    if bump > BUMP_MAX {
        return Err(CommandError::bad_args(format!(
            "--bump-revision must be at most {BUMP_MAX}"
        )));
    }
    let (members, own) = members(given).map_err(CommandError::bad_args)?;

    let wal_dir = path("wal-dir")?;
    let file = path("snapshot")?;
    let is_dry = given.is_on("dry-run");
    let layout = path("data-dir")?.map(|dir| Layout::new(dir, wal_dir.clone()));
    match (&layout, &file) {
        (Some(layout), None) => {
            refuse_used(layout, wal_dir.as_deref(), &["lost+found"]).map_err(|why| {
                format!(
                    "{why}; stop the member and move its directory aside, or choose a new directory"
                )
            })?
        }
        (None, Some(file)) if !is_given(given, "initial-cluster") => {
            snapshot_file::refuse_used(file)?
        }
        (None, None) if is_dry => {}
        _ => {
            return Err(CommandError::bad_args(
                "specify one destination: either --data-dir DIR with the cluster flags, or --snapshot FILE",
            ));
        }
    }

    let mut source = Source::open_for(given, restore_target)?;
    source.allows_unverified = given.is_on("allow-unverified");
    let plan = source.plan(restore_target)?;
    let request = Request {
        kind: Kind::Backup,
        members,
        member_id: own,
        bump: source::requested_bump(given),
        nonce: 0,
    };
    let tried = backup::try_key(&source.archive, &plan);
    tried.map_err(|failure| source.explain(&failure))?;

    match (layout, file) {
        (Some(layout), _) if !is_dry => Ok(create(
            &source,
            &plan,
            layout,
            wal_dir.as_deref(),
            &request,
        )?),
        (_, Some(file)) if !is_dry => Ok(snapshot::write(&source, &plan, &file, &request)?),
        _ => {
            let word = if restore_target.target == TargetPoint::Newest {
                "point:  "
            } else {
                "at most:"
            };
            say!("{word} {}", plan.until.text(&crate::times::show));
            say!("Nothing was written, because of --dry-run.");
            Ok(())
        }
    }
}

fn create(
    source: &Source,
    plan: &Plan,
    layout: Layout,
    wal_dir: Option<&Path>,
    request: &Request,
) -> Result<(), String> {
    let dir = layout.data_dir().to_owned();
    let user = member_user(&dir);
    let mut destinations = Vec::new();
    for path in [Some(&*dir), wal_dir]
        .into_iter()
        .flatten()
        .filter(|_| user.is_some())
    {
        let opened = Destination::open(path).map_err(|why| cli::path_error("open", path, &why))?;
        destinations.push((path, opened));
    }

    let data_dir = DataDir::acquire(Arc::new(OsDisk), layout, Permissions::Warn);
    let mut data_dir = data_dir.map_err(|fault| fault.to_string())?;
    if data_dir.state() != State::Fresh {
        return Err(format!("a member has started using {}", dir.display()));
    }
    for warning in data_dir.warnings() {
        eprintln!("warning: {warning}");
    }

    let filled = fill(source, plan, &mut data_dir, request);
    let (flags, cluster_id) = filled.map_err(|why| match data_dir.abandon() {
        Ok(()) => format!("{why}\nNothing was written to {}.", dir.display()),
        Err(left) => format!("{why}\nand it could not be cleaned up: {left}"),
    })?;
    advise(&dir, request, cluster_id, &flags);

    match user {
        Some(user) => destinations
            .iter()
            .for_each(|(path, destination)| give(path, destination, &user)),
        None if rustix::process::geteuid().is_root() => say!(
            "It belongs to root. If the member runs as another user, first run: chown -R USER: {}",
            dir.display()
        ),
        None => {}
    }
    Ok(())
}

/// A failure is only a warning, because the restored data is complete.
fn give(path: &Path, destination: &Destination, user: &User) {
    let (path, name) = (path.display(), &user.name);
    match destination.give_to(user) {
        Ok(()) => say!("{path} belongs to the user {name}."),
        Err(why) => eprintln!(
            "warning: cannot make {name} the owner of {path}: {why}; do so before the start"
        ),
    }
}

/// Restores into `data_dir`. Returns the flags that reproduce the result, and the new cluster's ID.
fn fill(
    source: &Source,
    plan: &Plan,
    data_dir: &mut DataDir,
    request: &Request,
) -> Result<(String, u64), String> {
    let store = data_dir.begin_restore().map_err(|fault| local(&fault))?;
    let restored = source.restore(plan, Arc::new(OsDisk), &store, request.member_id as u32)?;
    let at = restored.at;
    let origin = restored.origin(&source.inventory, plan.timeline);
    refuse_late(request, &source.inventory, plan.timeline, &restored)?;
    if restored.view().members().witness().is_some() {
        eprintln!("warning: {}", ctl::restore::WITNESS_DROPPED);
    }

    let created = restored
        .into_rows()
        .and_then(|data| migrate::create_member(data_dir, data, &origin, request));
    let (new, _) = created.map_err(|fault| local(&fault))?;
    say_bump(at.revision, new.bump);
    Ok((flags(plan.timeline, at, new.bump), new.id))
}

fn advise(dir: &Path, request: &Request, cluster_id: u64, flags: &str) {
    let own = request
        .members
        .iter()
        .find(|member| member.id == request.member_id);
    let own = own.expect("it is one of them");
    let dir = dir.display();
    say!(
        "Restored {dir}: member {} ({}) of the new cluster {}. Start it with this name and directory.",
        own.name,
        own.peer_urls().join(","),
        id_to_hex(cluster_id)
    );
    if request.members.len() > 1 {
        say!("The other members need the same point: restore them with {flags}.");
    }
}
