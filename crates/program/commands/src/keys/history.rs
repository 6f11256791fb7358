//! `keys history`: chooses the sources of a search, and runs it. `backup::key_history` merges them.

mod cluster;
mod print;

use std::sync::Arc;
use std::time::{Duration, Instant};

use ::key_history::Live;
use backup::key_history::{self, KeyHistory, Query, Search};
use backup::{Failure, Refusal, RestoreContext, Store as _, Timeline};
use clap::{Arg, ArgMatches};
use cli::flags::{Given as _, switch, text, unsigned};
use cli::{CommandError, say};
use ctl::Format;
use ctl::session::Session;
use storage::disk::OsDiskUnsynced;

use self::cluster::Cluster;
use crate::local::connection;
use crate::repository::source::{self, Source};
use crate::scratch::Scratch;
use crate::shared_flags::is_given;
use crate::table::{Action, Connection, Invocation, Row};
use crate::times;

const RESULT_BYTES: usize = 32 << 20;
/// The wait for the upload of the newest changes, which have no time or user until then.
const UPLOAD_MAX: Duration = Duration::from_secs(3);
const NOT_SEARCHED: &str = "\
Some revisions were not searched, because etcd would have to read the history of all keys. Search \
backups with --from, or add --scan, which can block etcd's writes and exhaust a member's memory. If \
the endpoint is a gRPC proxy for Quorate, connect to a member instead.";

pub(super) const ROW: Row = Row {
    name: "history",
    summary: "Show who changed a key, when and how",
    usage: "KEY [--prefix] [--since TIME] [--from URL] [flags]",
    description: "\
Lists the changes of a v3 key or prefix, newest first, each with its revision, time, user and diff.
It ends with the command that reverts the newest of them.

Times, users and compacted revisions come from the backups. Without backups, it shows the revisions
that the cluster still has. With `--timeline`, it reads only the backups.

Against etcd, it avoids reads that can block writes or exhaust a member's memory, and names the
revisions that it has not searched.",
    flags,
    connection: Connection::Used(&["write-out", "command-timeout"]),
    examples: &[
        (
            "Show the changes of a key",
            "quorate keys history /app/config",
        ),
        (
            "Show today's changes of a prefix",
            "quorate keys history --prefix /app/ --since today --from s3://backups/prod",
        ),
    ],
    exit_statuses: &[
        (0, "Success, even with gaps or without changes"),
        (1, "The search failed"),
        (2, "Cannot log in, or a flag is invalid"),
        (128, "Invalid or conflicting arguments"),
    ],
    action: Action::Run(|call| cli::memory::watched(|| run(call))),
    ..Row::DEFAULT
};

fn flags() -> Vec<Arg> {
    let mut flags = vec![
        switch("prefix", "include all keys that start with KEY"),
        text(
            "since",
            "omit changes before this time, such as \"2 hours ago\"; needs backups",
        )
        .value_name("TIME"),
        unsigned("revision", "start at this revision instead of the newest"),
        unsigned("limit", "number of revisions to show; 0 for all")
            .short('n')
            .default_value("20"),
        switch(
            "scan",
            "search all of etcd's history; this can block its writes and exhaust a member's memory",
        ),
        connection::dir_flag(),
    ];
    flags.extend(crate::repository::source_flags());
    flags
}

/// The query's revision is 0 for the newest.
fn query(given: &ArgMatches) -> Result<Query, CommandError> {
    let Ok([key]) = <[Vec<u8>; 1]>::try_from(given.args()) else {
        return Err(CommandError::bad_args(
            "expected exactly one key or prefix; put a time in quotes",
        ));
    };
    if key.is_empty() && !given.is_on("prefix") {
        return Err(CommandError::bad_args(
            "the key must not be empty; add --prefix to select all keys",
        ));
    }

    let mut since_ms = 0;
    if is_given(given, "since") {
        since_ms = since(given.text("since"))
            .map_err(|why| CommandError::bad_args(format!("--since: {why}")))?;
    }
    Ok(Query {
        key: key.into(),
        is_prefix: given.is_on("prefix"),
        revision: i64::try_from(given.unsigned("revision")).unwrap_or(i64::MAX),
        since_ms,
        limit: match given.unsigned("limit") {
            0 => usize::MAX,
            limit => usize::try_from(limit).unwrap_or(usize::MAX),
        },
        bytes_max: RESULT_BYTES,
    })
}

/// Also accepts a bare duration, as `kubectl logs --since 1h` does.
fn since(text: &str) -> Result<u64, String> {
    let now = times::now();
    let read = |text: &str| times::read(text, now);
    let time = read(text).or_else(|why| read(&format!("{text} ago")).map_err(|_| why))?;
    if time > now {
        let time = times::show(time);
        return Err(format!("{time} is in the future; check the time zone"));
    }
    Ok(time)
}

fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    let given = call.given;
    crate::repository::check_repeated_flags(call.line)?;
    let query = query(given)?;
    let session = super::session(call)?;
    let is_json = match session.format() {
        Format::Json => true,
        Format::Simple => false,
        _ => return Err(CommandError::bad_args("--write-out must be simple or json")),
    };

    let runtime = crate::changes::runtime()?;
    let mut sources = runtime.block_on(Sources::open(given, session, &query))?;
    let mut history = runtime.block_on(sources.search(query.clone()))?;
    history.warnings.append(&mut sources.warnings);
    // A script may check only for gaps.
    if is_json && !history.not_searched.is_empty() {
        history.warnings.push(NOT_SEARCHED.to_owned());
    }

    for warning in &history.warnings {
        eprintln!("warning: {}", cli::harmless(warning));
    }
    let command = |words: &[String]| print::command(call, words);
    if is_json {
        say!("{}", history.to_json(&command));
    } else {
        let hint = runtime.block_on(sources.hint(&history));
        print::history(&history, &query, hint, &command);
    }
    if let Some(live) = sources.live.as_ref().filter(|_| history.entries.is_empty()) {
        runtime.block_on(live.client.note_v2_keys(&query));
    }
    Ok(())
}

/// Names the flag that selects the cluster's backups, with their URL if the cluster reports it.
async fn advice_on_backups(live: Option<&Live<Cluster>>) -> String {
    let url = match live {
        Some(live) => live.client.backup_url().await,
        None => None,
    };
    let Some(url) = url else {
        return "add --from URL".to_owned();
    };

    let flag = format!("--from {}", health::shell_quote(&cli::harmless(&url)));
    match url.strip_prefix("file://") {
        Some(path) if !std::path::Path::new(path).is_dir() => format!("on a member, add {flag}"),
        _ => format!("add {flag}"),
    }
}

/// One timeline of a repository.
struct Backups {
    source: Source,
    timeline: Timeline,
}

impl Backups {
    /// Without `--timeline`, it prefers a timeline of the cluster.
    fn open(given: &ArgMatches, cluster_id: Option<u64>) -> Result<Backups, CommandError> {
        let source = Source::open(given)?;
        let inventory = &source.inventory;
        let timeline = match source::timeline(given) {
            Some(number) => {
                let mut all = inventory.timelines.iter();
                let found = all.find(|(timeline, history)| {
                    timeline.number == number && history.restorable().is_some()
                });
                let found = found.map(|(timeline, _)| *timeline);
                found.ok_or_else(|| Refusal::NoTimeline(number).text(&times::show))?
            }
            None => key_history::current_timeline(inventory, cluster_id)
                .or_else(|| key_history::current_timeline(inventory, None))
                .ok_or_else(|| Refusal::Empty(None).text(&times::show))?,
        };
        Ok(Backups { source, timeline })
    }

    fn revision(&self) -> i64 {
        let newest = self.source.inventory.newest(self.timeline..=self.timeline);
        newest.map_or(0, |(_, point)| point.revision)
    }

    fn read(&mut self, search: &mut Search) -> Result<(), CommandError> {
        let deadline = Instant::now() + UPLOAD_MAX;
        while search.missing(self.revision() + 1..=i64::MAX).is_some() && Instant::now() < deadline
        {
            std::thread::sleep(Duration::from_millis(300));
            self.source.inventory = self.source.archive.list().map_err(String::from)?;
        }

        let Source {
            archive, inventory, ..
        } = &self.source;
        let history = inventory.timelines.get(&self.timeline);
        let history = history.ok_or_else(|| Refusal::Empty(None).text(&times::show))?;
        let scratch = Scratch::temporary()?;
        let total = key_history::bytes_to_read(history);
        let mut context = RestoreContext {
            disk: Arc::new(OsDiskUnsynced),
            dir: &scratch.dir,
            salt: 0,
            progress: &mut source::progress("searching the backups", total),
        };

        let read = search.read_backups(archive, inventory, self.timeline, &mut context);
        read.map_err(|failure| match failure {
            Failure::Broken(problem) | Failure::Wrong(problem) => problem.what.into(),
            other => self.source.explain(&other).into(),
        })
    }
}

/// The cluster, its backups, or both.
struct Sources {
    live: Option<Live<Cluster>>,
    backups: Option<Backups>,
    /// The flags ask for the backups, so the cluster alone is no substitute.
    needs_backups: bool,
    warnings: Vec<String>,
}

impl Sources {
    async fn open(
        given: &ArgMatches,
        session: Session,
        query: &Query,
    ) -> Result<Sources, CommandError> {
        let has_backups = !source::urls(given).is_empty();
        if is_given(given, "since") && !has_backups {
            let live = cluster::connect(session, query, false).await.ok();
            let advice = advice_on_backups(live.as_ref()).await;
            return Err(CommandError::bad_args(format!(
                "--since needs the backups, because only they record times; {advice}"
            )));
        }
        let backup_flags = ["from", "identity", "timeline", "since"];
        let mut sources = Sources {
            live: None,
            backups: None,
            needs_backups: backup_flags.iter().any(|flag| is_given(given, flag)),
            warnings: Vec::new(),
        };

        if !is_given(given, "timeline") {
            match cluster::connect(session, query, given.is_on("scan")).await {
                Ok(live) => sources.live = Some(live),
                Err(why) if has_backups => sources.skip_cluster(&why.reason.unwrap_or(why.text)),
                Err(why) => return Err(why),
            }
        }
        if has_backups || sources.needs_backups {
            match Backups::open(given, sources.live.as_ref().map(|live| live.cluster_id)) {
                Ok(backups) => sources.backups = Some(backups),
                Err(why) => sources.skip_backups(why)?,
            }
        }

        if let Some(why) = sources.mismatch(query).await? {
            if is_given(given, "from") {
                sources.skip_cluster(&why);
            } else {
                sources.skip_backups(why.into())?;
            }
        }
        Ok(sources)
    }

    /// The reason that the revisions of the backups are not those of the cluster.
    async fn mismatch(&mut self, query: &Query) -> Result<Option<String>, CommandError> {
        let (Some(live), Some(backups)) = (&mut self.live, &self.backups) else {
            return Ok(None);
        };
        if backups.timeline.cluster_id != live.cluster_id {
            return Ok(Some(format!(
                "the backups are of cluster {:x}, but --endpoints points to cluster {:x}",
                backups.timeline.cluster_id, live.cluster_id
            )));
        }

        // The cluster may have continued during the listing.
        if backups.revision() > live.revision {
            live.refresh(query).await.map_err(cluster::failure)?;
        }
        let is_ahead = backups.revision() > live.revision;
        Ok(is_ahead.then(|| "the backups have later revisions than the cluster".to_owned()))
    }

    fn skip_cluster(&mut self, why: &str) {
        self.live = None;
        let warning = format!("the cluster was not read, so this shows only the backups: {why}");
        self.warnings.push(warning);
    }

    fn skip_backups(&mut self, why: CommandError) -> Result<(), CommandError> {
        if self.needs_backups || self.live.is_none() {
            return Err(why);
        }
        self.backups = None;
        let warning = format!("the backups were not read: {}", why.text);
        self.warnings.push(warning);
        Ok(())
    }

    async fn search(&mut self, mut query: Query) -> Result<KeyHistory, CommandError> {
        let stored = self.backups.as_ref().map_or(0, Backups::revision);
        let newest = self.live.as_ref().map_or(stored, |live| live.revision);
        match query.revision {
            0 => query.revision = newest,
            revision if revision > newest => {
                let why = format!("there is no revision {revision}; the newest is {newest}");
                return Err(why.into());
            }
            _ => {}
        }

        let mut search = self.begin(&query);
        if let Some(backups) = &mut self.backups
            && let Err(why) = backups.read(&mut search)
        {
            self.skip_backups(why)?;
            search = self.begin(&query);
        }

        let compacted = match &self.live {
            Some(live) => Some(cluster::read(live, &mut search).await?),
            None => None,
        };
        Ok(search.finish(compacted))
    }

    fn begin(&self, query: &Query) -> Search {
        match &self.live {
            Some(live) => live.begin(query.clone()),
            None => Search::new(query.clone()),
        }
    }

    /// Names a source that may have more.
    async fn hint(&self, history: &KeyHistory) -> Option<String> {
        if !history.not_searched.is_empty() {
            return Some(NOT_SEARCHED.to_owned());
        }
        let Some(Backups { source, timeline }) = &self.backups else {
            let advice = advice_on_backups(self.live.as_ref()).await;
            return Some(format!(
                "Times, users and compacted revisions need backups; {advice}."
            ));
        };

        let (earlier, end) = source.inventory.newest(..*timeline)?;
        history.next_revision.is_none().then(|| {
            format!(
                "The backups have an earlier timeline, until {}; add --timeline {} to search it.",
                times::show(end.time_ms),
                earlier.number
            )
        })
    }
}
