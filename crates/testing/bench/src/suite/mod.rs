//! The benchmark suite: its sections, and the command that runs them.
//!
//! A section is a function that measures one server once and records samples in a [`Trial`]. This
//! module repeats it for each server and round. A new benchmark is one such function and one entry
//! in [`SECTIONS`].

mod api;
mod backups;
mod console;
mod faults;
mod key_files;
mod memory;
pub mod nodes;
mod proxies;
pub mod rates;
pub mod recovery;
mod services;
mod store;
pub mod sweep;
mod template;
pub mod trial;
mod trial_command;
mod trial_cost;
mod witness;

use crate::results::{Measured, Results, Setup, TOOL, digest};
use crate::row::{self, QUORATE, Row};
use crate::servers::{self, Spec};
use crate::{args, page, procfs};
use Servers::{All, AllOnce, Alone, Fastest, Once};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};
use trial::Trial;

/// The servers for which a section's function is called.
#[derive(Clone, Copy, PartialEq)]
enum Servers {
    /// Quorate and every etcd, in each round.
    All,
    /// The same, but only the etcd that wins the first row continues after the first round.
    Fastest,
    /// Quorate and every etcd, in a single round.
    AllOnce,
    /// Quorate, in each round. The function measures its own baselines.
    Alone,
    /// Quorate, in a single round.
    Once,
}

type Section = (&'static str, Servers, fn(&mut Trial) -> Result<()>);

/// The sections in order of importance. The first [`PUBLISHED`] run by default.
const SECTIONS: [Section; 34] = [
    ("sweep", All, sweep::local),
    ("sweep-cloud", All, sweep::cloud),
    ("slow-disks", All, sweep::slow_disks),
    ("rates", All, rates::rates),
    ("txn-put", All, rates::txn_put),
    ("largest", Once, nodes::largest),
    ("nodes-3", Fastest, |trial| nodes::capacity(trial, 3)),
    ("nodes-1", Fastest, |trial| nodes::capacity(trial, 1)),
    ("single", All, recovery::single),
    ("faults", AllOnce, faults::run),
    ("witness", Once, witness::run),
    ("api", All, api::requests),
    ("listing", All, api::listing),
    ("auth", All, api::auth),
    ("v2", All, api::v2),
    ("memory", All, memory::footprint),
    ("memory-limit", All, memory::limited),
    ("compaction", All, recovery::compaction),
    ("replace", All, recovery::replace),
    ("migration", Alone, recovery::migration),
    ("v2-proxy", All, proxies::v2),
    ("grpc-proxy", All, proxies::grpc),
    ("store", Once, store::run),
    ("backup-latency", Alone, backups::latency),
    ("backups", Alone, backups::overhead_and_loss),
    ("restore", Alone, backups::restores),
    ("key-history", Alone, backups::key_history),
    ("trial", Alone, trial_command::run),
    ("trial-cost", Alone, trial_cost::run),
    ("files", Alone, |trial| key_files::run(trial, 10)),
    ("files-large", Once, |trial| key_files::run(trial, 1)),
    ("console", Alone, console::run),
    ("services", Alone, services::run),
    ("template", Alone, template::run),
];
const PUBLISHED: usize = 11;

/// The names of the sections of `docs/reference/performance.md`.
pub fn published() -> impl Iterator<Item = &'static str> {
    SECTIONS[..PUBLISHED].iter().map(|section| section.0)
}

#[derive(clap::Subcommand)]
pub enum Command {
    /// Start servers, run the benchmark suite, and compare the results with their targets
    Run(Box<Settings>),
    /// Rewrite the documentation's tables and plots from saved results
    Pages {
        /// File written by `run --out`
        results: PathBuf,
        /// Root of the repository
        #[arg(long, default_value = ".")]
        docs: PathBuf,
    },
}

#[derive(clap::Args)]
pub struct Settings {
    /// Path of quorate, optionally followed by flags
    #[arg(long)]
    quorate: String,
    /// Path of etcd or another baseline, optionally followed by flags; repeat it for each version
    #[arg(long)]
    etcd: Vec<String>,
    /// Path of etcd's `benchmark` tool, for txn-put
    #[arg(long)]
    benchmark: Option<PathBuf>,
    /// Path of etcdctl, for trial-cost and files [default: beside etcd]
    #[arg(long)]
    etcdctl: Option<PathBuf>,
    /// Final size of etcd's data in trial-cost
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..=6_000))]
    megabytes: u64,
    /// Comma-separated sections to run or rerun [default: the published ones that --out lacks]
    #[arg(long, value_delimiter = ',', value_parser = SECTIONS.map(|section| section.0))]
    only: Vec<String>,
    /// Rounds; each measures every server once
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    pairs: u16,
    /// Smoke test: divide sizes by 100 and times by 10
    #[arg(long)]
    quick: bool,
    /// Comma-separated puts per second of the sweeps [default: from 100 to 12000]
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..))]
    rates: Vec<u32>,
    /// Keys of the large stores
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Members of the sections `trial-cost` and `largest`, which also takes --nodes and --compact-every
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=7))]
    members: u8,
    #[command(flatten)]
    largest: crate::load::kubernetes::Simulation,
    /// Node counts at which the search of nodes-1 starts
    #[arg(long, num_args = 2, value_names = ["ETCD", "QUORATE"])]
    #[arg(default_values_t = [26_000, 130_000])]
    hint_1: Vec<u64>,
    /// The same for nodes-3
    #[arg(long, num_args = 2, value_names = ["ETCD", "QUORATE"])]
    #[arg(default_values_t = [10_000, 41_000])]
    hint_3: Vec<u64>,
    /// Seconds between compactions in these searches
    #[arg(long, default_value = "4", value_parser = args::seconds)]
    search_period: Duration,
    /// Directory for the servers' data and logs
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
    /// Directory for backup repositories, ideally on another disk [default: --dir]
    #[arg(long)]
    backup_dir: Option<PathBuf>,
    /// JSON file to resume from, and to save to after each section
    #[arg(long)]
    out: Option<PathBuf>,
    /// Root of the repository whose tables and plots to rewrite
    #[arg(long)]
    docs: Option<PathBuf>,
    /// Print JSON instead of tables
    #[arg(long)]
    json: bool,
    /// Exit with status 3 if a result misses its target
    #[arg(long)]
    check: bool,
}

impl Command {
    pub fn run(&self) -> Result<ExitCode> {
        match self {
            Command::Run(settings) => run(settings),
            Command::Pages { results, docs } => {
                page::write(&Results::read(results)?, docs).map(|()| ExitCode::SUCCESS)
            }
        }
    }
}

fn run(settings: &Settings) -> Result<ExitCode> {
    let is_chosen = |name: &str| match settings.only.is_empty() {
        true => published().any(|other| other == name),
        false => settings.only.iter().any(|other| other == name),
    };
    ensure!(
        settings.benchmark.is_some() || !is_chosen("txn-put"),
        "txn-put needs --benchmark: build it in etcd's source with `go build ./tools/benchmark`, \
         or choose other sections with --only"
    );
    let has_results = settings.out.as_deref().is_some_and(Path::exists);
    ensure!(
        settings.docs.is_none() || settings.only.is_empty() || has_results,
        "--docs with --only would erase the other tables; name their saved results with --out"
    );
    let (specs, setup) = identify(settings)?;
    let build = setup.programs[QUORATE].clone();
    let mut results = Results::resume(settings.out.as_deref(), setup, !settings.only.is_empty())?;
    let other_build = (build != results.setup.programs[QUORATE]).then_some(build);
    let save = |results: &Results| {
        settings
            .out
            .iter()
            .try_for_each(|path| results.save(path))?;
        settings
            .docs
            .iter()
            .try_for_each(|root| page::write(results, root))
    };
    // Report an unusable path before anything is measured.
    save(&results)?;
    servers::clean_up_on_signal()?;
    let (mut has_failed, mut has_missed) = (false, false);
    // These are reported, but do not replace the saved results.
    let mut failed_reruns = BTreeMap::new();
    for section in SECTIONS.iter().filter(|section| is_chosen(section.0)) {
        let name = section.0;
        let is_saved = results
            .sections
            .get(name)
            .is_some_and(|saved| saved.error.is_none());
        if !is_saved || !settings.only.is_empty() {
            let measured = Measured {
                other_build: other_build.clone(),
                ..measure(settings, section, &specs)?
            };
            if is_saved && measured.error.is_some() {
                failed_reruns.insert(name.to_owned(), measured);
            } else {
                results.sections.insert(name.into(), measured);
                save(&results)?;
            }
        }
        let measured = failed_reruns.get(name).unwrap_or(&results.sections[name]);
        has_failed |= measured.error.is_some();
        has_missed |= !measured.rows.iter().all(Row::is_met);
        if !settings.json {
            println!(
                "## {name} ({} s)\n\n{}",
                measured.seconds,
                measured.table(row::table_with_targets)
            );
        }
    }
    if settings.json {
        results.sections.extend(failed_reruns);
        println!("{}", serde_json::to_string_pretty(&results)?);
    }
    Ok(ExitCode::from(
        match (has_failed, has_missed && settings.check) {
            (true, _) => 2,
            (false, true) => 3,
            (false, false) => 0,
        },
    ))
}

/// Names and fingerprints the programs. Quorate runs between the first two baselines.
fn identify(settings: &Settings) -> Result<(Vec<Spec>, Setup)> {
    let hash = |path: &Path| {
        let bytes = std::fs::read(path).map(|bytes| digest(&bytes));
        bytes.with_context(|| format!("cannot read {}; give the program's path", path.display()))
    };
    let (mut specs, mut programs) = (Vec::new(), BTreeMap::new());
    for command in std::iter::once(&settings.quorate).chain(&settings.etcd) {
        let mut spec = Spec::new(QUORATE, command);
        let (program, mut words) = (spec.program()?, servers::split_words(command)?);
        words[0] = hash(&program)?;
        let name = version(&program)?;
        if specs.is_empty() {
            ensure!(
                name.starts_with(QUORATE),
                "--quorate names {name}; pass it as --etcd"
            );
        } else {
            spec.name = name;
        }
        let previous = programs.insert(spec.name.clone(), words.join(" "));
        ensure!(previous.is_none(), "--etcd names {} twice", spec.name);
        specs.push(spec);
    }
    specs.swap(0, settings.etcd.len().min(1));
    if let Some(tool) = &settings.benchmark {
        programs.insert(TOOL.into(), hash(tool)?);
    }
    let machine = procfs::machine(&settings.dir);
    if machine.ends_with("tmpfs") {
        eprintln!("warning: fsync does nothing on tmpfs; choose a disk with --dir");
    }
    let host = ["/etc/machine-id", "/proc/sys/kernel/hostname"];
    let host = digest(
        &host
            .map(|path| std::fs::read(path).unwrap_or_default())
            .concat(),
    );
    Ok((
        specs,
        Setup {
            machine,
            host,
            programs,
            pairs: settings.pairs,
            quick: settings.quick,
        },
    ))
}

fn version(program: &Path) -> Result<String> {
    let text = trial::output(std::process::Command::new(program).arg("--version"))?;
    let name = [QUORATE, "etcd"].iter().find_map(|product| {
        let (_, rest) = text.split_once(&format!("{product} Version: "))?;
        Some(format!("{product} {}", rest.lines().next()?))
    });
    name.with_context(|| format!("{} is neither etcd nor Quorate", program.display()))
}

/// Runs a section. If it fails, the servers' logs are kept.
fn measure(settings: &Settings, section: &Section, specs: &[Spec]) -> Result<Measured> {
    let dir = tempfile::TempDir::with_prefix_in("quorate-bench-", &settings.dir)?;
    let (start, mut measured) = (Instant::now(), Measured::default());
    match rounds(settings, section, specs, dir.path()) {
        Ok(rows) => measured.rows = rows,
        Err(error) => {
            eprintln!(
                "{} failed: {error:#}\nServer logs: {}",
                section.0,
                dir.keep().display()
            );
            measured.error = Some(format!("{error:#}"));
        }
    }
    measured.seconds = start.elapsed().as_secs();
    Ok(measured)
}

fn rounds(settings: &Settings, section: &Section, specs: &[Spec], dir: &Path) -> Result<Vec<Row>> {
    let ((name, servers, function), mut rows) = (*section, Vec::new());
    let mut order = specs.to_vec();
    order.retain(|spec| spec.name == QUORATE || matches!(servers, All | AllOnce | Fastest));
    let rounds = match servers {
        Once | AllOnce => 1,
        _ => settings.pairs,
    };
    for round in 1..=rounds {
        for spec in &order {
            eprintln!("{name}, round {round} of {rounds}: {}", spec.name);
            let rows = &mut rows;
            function(&mut Trial {
                settings,
                spec,
                round,
                dir,
                rows,
            })
            .context(spec.name.clone())?;
        }
        if servers == Fastest
            && let Some((best, _)) = rows[0].baseline()
        {
            order.retain(|spec| spec.name == QUORATE || spec.name == best);
        }
        order.reverse();
    }
    Ok(rows)
}
