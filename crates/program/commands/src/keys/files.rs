//! The arguments and the first steps of `keys export`, `keys diff` and `keys import`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

use clap::{Arg, ArgMatches};
use cli::flags::{self, Given as _};
use cli::{CommandError, Progress};
use keys::diff::printable;
use keys::files::{
    Comparison, Pair, Placement, Snapshot, Source, Tally, VALUE_BYTES_MAX, lacks_slash,
};
use tokio::runtime::Runtime;

use crate::changes::{Cluster, failure};
use crate::local::connection;
use crate::scratch::Scratch;
use crate::table::Invocation;

pub(super) const USAGE: &str = "PREFIX {DIR | FILE.json | FILE.yaml} [flags]";
/// As for diff(1), where 1 means that there are differences.
pub(super) const EXIT_TROUBLE: u8 = 2;

/// A command's own flags, followed by the common ones.
pub(super) fn flags_with(own: &[Arg]) -> Vec<Arg> {
    let common = [
        flags::switch(
            "exact-prefix",
            "append no slash to PREFIX, and allow an empty one",
        ),
        connection::dir_flag(),
        flags::rest(),
    ];
    [own, &common].concat()
}

pub(super) fn strip_flag() -> Arg {
    flags::text(
        "strip-prefix",
        "remove this prefix from each name in the files, before PREFIX is added",
    )
    .value_name("OLD")
}

pub(super) struct Arguments {
    pub(super) prefix: Vec<u8>,
    pub(super) path: PathBuf,
    strip: Option<Vec<u8>>,
}

pub(super) fn with_slash(mut prefix: Vec<u8>, given: &ArgMatches) -> Vec<u8> {
    if lacks_slash(&prefix) && !given.is_on("exact-prefix") {
        prefix.push(b'/');
        eprintln!(
            "note: using the prefix {}; --exact-prefix omits the slash",
            printable(&prefix)
        );
    }
    prefix
}

impl Arguments {
    pub(super) fn read(given: &ArgMatches) -> Result<Arguments, CommandError> {
        let invalid = |text: &str| CommandError::from(text.to_owned()).with_code(EXIT_TROUBLE);
        let Ok([prefix, path]) = <[Vec<u8>; 2]>::try_from(given.args()) else {
            return Err(invalid(
                "expected a prefix and a path, such as: /app/ ./config",
            ));
        };
        if path.is_empty() || path == b"-" {
            return Err(invalid(
                "the path must name a directory, or a .json or .yaml file",
            ));
        }

        // An unset shell variable must not select every key.
        if prefix.is_empty() && !given.is_on("exact-prefix") {
            return Err(invalid(
                "the prefix is empty; add --exact-prefix to select all keys",
            ));
        }

        // An export lacks this flag.
        let strip = given.try_get_one::<String>("strip-prefix").ok().flatten();
        Ok(Arguments {
            prefix: with_slash(prefix, given),
            path: OsString::from_vec(path).into(),
            strip: strip.map(|text| with_slash(text.clone().into(), given)),
        })
    }

    pub(super) fn placement(&self) -> Placement<'_> {
        Placement {
            prefix: &self.prefix,
            strip: self.strip.as_deref(),
        }
    }

    /// Reads the files first, so that the cluster's revision is as recent as possible.
    pub(super) async fn compare<'a>(
        &'a self,
        cluster: &'a Cluster,
        scratch: &Scratch,
    ) -> Result<Comparison<'a, Cluster>, CommandError> {
        let source = Source::read(
            &self.path,
            self.placement(),
            &scratch.dir,
            &mut read_progress(),
        )
        .map_err(failure)?;
        for warning in source.warnings() {
            eprintln!("warning: {warning}");
        }

        let snapshot = open(cluster, &self.prefix).await?;
        Ok(Comparison { snapshot, source })
    }
}

pub(super) async fn open<'a>(
    cluster: &'a Cluster,
    prefix: &'a [u8],
) -> Result<Snapshot<'a, Cluster>, CommandError> {
    let snapshot = Snapshot::open(cluster, prefix).await.map_err(failure)?;
    if snapshot.count == 0 {
        cluster.note_v2_keys(prefix).await;
    }
    Ok(snapshot)
}

pub(super) fn read_progress() -> impl FnMut(u64) {
    let mut progress = Progress::new();
    move |count| progress.show(|| format!("reading: {count} keys"))
}

pub(super) fn connect(call: &Invocation<'_>) -> Result<(Runtime, Cluster), CommandError> {
    let mut session = super::session(call)?;

    // If large values follow small ones, their page is requested again with fewer keys.
    let (_, response_bytes) = &mut session.options.message_bytes_max;
    *response_bytes = VALUE_BYTES_MAX.min(*response_bytes);
    Cluster::connect(session)
}

/// Returns a function to call with each pair of a comparison.
pub(super) fn comparison_progress(total: u64) -> impl FnMut(&Pair) {
    let mut progress = Progress::new();
    let mut done = 0;
    move |pair| {
        done += u64::from(pair.in_files.is_some());
        progress.show(|| format!("comparing: {done} of {total} keys"));
    }
}

pub(super) const LEASED: &str = "left out keys with leases";
pub(super) const DRAIN_MARKERS: &str = "left out the markers of drained service instances";

pub(super) fn warn(text: &str, tally: &Tally) {
    if let Some(names) = tally.summary() {
        eprintln!("warning: {text}: {names}");
    }
}
