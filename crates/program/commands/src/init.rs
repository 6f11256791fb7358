//! `quorate init`: creates a secure cluster with this machine as its first member.

use std::sync::Arc;

use ca::Authority;
use cli::CommandError;
use cli::flags::{self, Given as _};
use cluster::recover::{Local, Stored};
use cluster::restore::{Kind, Origin, Request};
use config::Config;
use lifecycle::data_dir;
use state::bootstrap::BOOTSTRAP_TERM;
use state::membership;
use storage::disk::{Disk, OsDisk};

use crate::local::installation::{Installation, Stage, State};
use crate::local::{agent, new_data, setup};
use crate::table::{Action, Invocation, Row};

pub(crate) const ROW: Row = Row {
    name: "init",
    summary: "Create a secure cluster on this machine",
    description: "\
Creates the cluster's CAs, and writes `etcd.conf`, the certificates and root's defaults for
`etcdctl`. Then it enables and starts `etcd.service`, and prints the command for the next machine.
The member has mutual TLS on both ports, authentication and automatic compaction. Authentication
disables the v2 API.

With `--dir`, it needs neither root nor systemd, and root's client files are in `DIR/admin`. The
same command restarts the member or completes an interrupted run. It never overwrites data or an
edited configuration.",
    flags: || {
        let own = vec![
            flags::text(
                "cert-lifetime",
                "validity of the members' certificates, which renew themselves",
            )
            .default_value("90d"),
            flags::switch(
                "use-existing-data",
                "start from a backup or snapshot that was restored to the subdirectory data",
            ),
        ];
        [setup::flags(), own].concat()
    },
    usage_status: 2,
    examples: &[
        (
            "Set up etcd.service",
            "quorate init --address 192.168.126.135",
        ),
        (
            "Run a member from a directory",
            "quorate init --dir m1 --address 127.0.0.1",
        ),
    ],
    exit_statuses: setup::EXIT_STATUSES,
    action: Action::Run(run),
    ..Row::DEFAULT
};

fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    cli::output::ignore_errors();
    let given = call.given;
    agent::refuse_application_host(given)?;
    let installation = Installation::open(given.get_one("dir"))?;
    let has_joined = installation
        .state()?
        .is_some_and(|state| state.token.is_some());
    if has_joined && installation.dir.file(ca::Dir::AUTHORITY).exists() {
        let flag = installation.flag();
        return Err(format!(
            "this member has already joined a cluster; `quorate join{flag}` starts it"
        )
        .into());
    }
    if let Some((config, state)) = installation.existing(given.is_on("use-existing-data"))? {
        setup::check_unchanged(given, &installation, &config)?;
        return setup::start(installation, config, state, call.allocator);
    }
    let mut draft = setup::draft(given, &installation, None)?;
    draft.lifetime = crate::admin::seconds(given, "cert-lifetime")?;
    let (config, uses_data) = (
        draft.config(&installation)?,
        given.is_on("use-existing-data"),
    );
    installation.check_empty(&config, uses_data)?;
    if uses_data {
        installation.as_user(|| adopt(&config))?;
    }
    let state = State::new(Stage::Begun, None);
    installation.begin(&state)?;
    let authority = Authority::new(ca::now()).map_err(String::from)?;
    let config = setup::commit(&installation, &draft, &authority)?;
    eprintln!(
        "Authentication is enabled, which disables the v2 API: v2 clients cannot use this cluster."
    );
    if uses_data {
        eprintln!(
            "Any v2 keys in the existing data are kept, but cannot be read; `quorate status` reports them."
        );
    }
    setup::start(installation, config, state, call.allocator)
}

/// Gives a restored snapshot a cluster ID of its own. Every restore with the default flags has the same.
fn adopt(config: &Config) -> Result<(), String> {
    if data_dir::is_prepared(config) {
        new_data::finish(&data_dir::lock(config)?)?;
    }
    let Stored {
        process,
        members,
        last,
        ..
    } = sole_member(config)?;
    // A cluster that has run may have backups under its ID.
    if last.term > BOOTSTRAP_TERM
        || process.cluster_id != membership::cluster_id(&process.member_ids)
    {
        return Ok(());
    }
    let request = Request {
        kind: Kind::Init,
        members,
        member_id: process.member_id,
        bump: None,
        nonce: new_data::random(),
    };
    data_dir::migrate_from_etcd(config)?;
    let swap = data_dir::lock(config)?;
    swap.prepare(|old, new| {
        let disk: Arc<dyn Disk> = Arc::new(OsDisk);
        let (data, revision) =
            migrate::load_directory(&disk, old, &new.begin_restore()?, state::ReadView::revision)?;
        let origin = Origin {
            revision,
            ancestry: process.ancestry,
            ..Origin::default()
        };
        migrate::create_member(new, data, &origin, &request)
    })?;
    new_data::finish(&swap)
}

/// Other members would not trust the new CAs.
fn sole_member(config: &Config) -> Result<Stored, String> {
    let why = match data_dir::inspect(config)?.content(config) {
        Local::Member(stored) if stored.members.len() == 1 => return Ok(stored),
        Local::Member(_) => "its cluster has other members".to_owned(),
        Local::Empty => "it is empty".to_owned(),
        Local::Unusable(why) | Local::Fenced(_, why) => why,
    };
    Err(format!(
        "cannot use {}: {why}. Restore a backup or snapshot there, without --initial-cluster",
        config.data_dir.display()
    ))
}
