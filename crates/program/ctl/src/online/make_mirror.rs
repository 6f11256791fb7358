//! `make-mirror`: copies the keys of one cluster to another, then follows its changes.
//!
//! Keys that the source had deleted before the copy began stay at the destination. Leases are not
//! copied. Source: upstream `etcdctl/ctlv3/command/make_mirror_command.go`, `client/v3/mirror`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use clap::{ArgMatches, Command};
use cli::flags::{Given as _, number, rest, switch, text, unsigned};
use cli::{CommandError, say};
use client::pages::{PageSize, Pages};
use client::watch::Watch;
use client::{Channel, Endpoint};
use proto::error;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
};
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};

use super::session::Session;
use super::{keys, only, watch};

/// How often the number of copied changes is printed.
const REPORT_EVERY: Duration = Duration::from_secs(30);
/// A transaction of the first copy ends when it has this many bytes. Servers accept 1.5 MiB.
const TXN_BYTES: usize = 512 << 10;

pub(super) fn command() -> Command {
    Command::new("make-mirror")
        .about("Makes a mirror at the destination etcd cluster")
        .override_usage("etcdctl make-mirror [options] <destination> [flags]")
        .arg(rest())
        .args([
            text(
                "dest-cacert",
                "Verify certificates of TLS enabled secure servers using this CA bundle",
            ),
            text(
                "dest-cert",
                "Identify secure client using this TLS certificate file for the destination cluster",
            ),
            switch(
                "dest-insecure-transport",
                "Disable transport security for client connections",
            )
            .default_value("true"),
            text(
                "dest-key",
                "Identify secure client using this TLS key file",
            ),
            text(
                "dest-password",
                "Destination password for authentication (if this option is used, --user option shouldn't include password)",
            ),
            text(
                "dest-prefix",
                "destination prefix to mirror a prefix to a different prefix in the destination cluster",
            ),
            text(
                "dest-user",
                "Destination username[:password] for authentication (prompt if password is not supplied)",
            ),
            unsigned(
                "max-txn-ops",
                "Maximum number of operations permitted in a transaction during syncing updates.",
            )
            .default_value("128"),
            switch(
                "no-dest-prefix",
                "mirror key-values to the root of the destination cluster",
            ),
            text("prefix", "Key-value prefix to mirror"),
            number("rev", "Specify the kv revision to start to mirror"),
        ])
}

pub(super) async fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let args = given.args();
    let destination = only(&args, "make-mirror takes one destination argument")?;
    let destination = Endpoint::parse(&String::from_utf8_lossy(destination))?;
    let prefix = given.text("prefix");
    let there = match (given.text("dest-prefix"), given.is_on("no-dest-prefix")) {
        ("", false) => prefix,
        ("", true) => "",
        (there, false) => there,
        _ => {
            return Err(CommandError::bad_args(
                "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
            ));
        }
    };
    let ops_max = match usize::try_from(given.unsigned("max-txn-ops")) {
        Ok(ops) if ops > 0 => ops,
        _ => return Err(CommandError::bad_args("--max-txn-ops must be at least 1")),
    };
    let session = Session::new(given)?;
    let to = session.channel_elsewhere(given, "dest-", destination);
    let mirror = Mirror {
        to: to.await?,
        from: session.channel().await?,
        prefix: prefix.as_bytes(),
        there: there.as_bytes(),
        ops_max,
        copied: AtomicU64::new(0),
    };
    tokio::select! {
        outcome = mirror.run(given.number("rev")) => outcome,
        () = mirror.report() => Ok(()),
    }
}

struct Mirror<'a> {
    from: Channel,
    to: Channel,
    /// Prefix of the keys to copy, and what takes its place at the destination.
    prefix: &'a [u8],
    there: &'a [u8],
    /// Most operations in one transaction.
    ops_max: usize,
    /// Changes made at the destination.
    copied: AtomicU64,
}

impl Mirror<'_> {
    async fn report(&self) {
        loop {
            tokio::time::sleep(REPORT_EVERY).await;
            say!("{}", self.copied.load(Ordering::Relaxed));
        }
    }

    /// Copies until it fails. With a revision above 1 it copies only the changes from there on.
    async fn run(&self, revision: i64) -> Result<(), CommandError> {
        let (key, range_end) = keys(&[self.prefix.to_vec()], true, false)?;
        let (key, range_end) = (Bytes::from(key), Bytes::from(range_end));
        let start_revision = if revision > 1 {
            revision
        } else {
            1 + self.copy_all(key.clone(), range_end.clone()).await?
        };
        let request = WatchCreateRequest {
            key,
            range_end,
            start_revision,
            ..WatchCreateRequest::default()
        };
        let mut changes = Watch::new(&self.from, request);
        loop {
            let answer = changes.next().await?;
            if answer.canceled {
                return Err(watch::reason(&answer).into());
            }
            let one_revision = |a: &Event, b: &Event| revision_of(a) == revision_of(b);
            for events in answer.events.chunk_by(one_revision) {
                let ops = events.iter().map(|event| self.op(event));
                let ops: Result<Vec<_>, _> = ops.collect();
                // What the source changed at once is changed at once here, if it fits.
                for ops in ops?.chunks(self.ops_max) {
                    self.commit(ops.to_vec()).await?;
                }
            }
        }
    }

    /// Copies all keys as they are at one revision, and returns it.
    async fn copy_all(&self, key: Bytes, range_end: Bytes) -> Result<i64, CommandError> {
        let request = RangeRequest {
            key,
            range_end,
            ..RangeRequest::default()
        };
        let mut pages = Pages::new(request, PageSize::BULK);
        while pages.has_more {
            let page = pages.next(&&self.from).await?;
            pages.pin(&page);
            let (mut ops, mut ops_bytes) = (Vec::new(), 0);
            for pair in &page.kvs {
                let bytes = pair.key.len() + pair.value.len();
                let is_full = ops.len() == self.ops_max || ops_bytes + bytes > TXN_BYTES;
                if is_full && !ops.is_empty() {
                    self.commit(std::mem::take(&mut ops)).await?;
                    ops_bytes = 0;
                }
                ops.push(self.put(pair)?);
                ops_bytes += bytes;
            }
            if !ops.is_empty() {
                self.commit(ops).await?;
            }
        }
        Ok(pages.request.revision)
    }

    async fn commit(&self, success: Vec<RequestOp>) -> Result<(), CommandError> {
        let count = success.len() as u64;
        let request = TxnRequest {
            success,
            ..TxnRequest::default()
        };
        let done = self.to.call_until(&request, None).await;
        done.map_err(|why| {
            let is_too_long = why.is(&error::TOO_MANY_OPS);
            let hint = "the destination accepts fewer operations: lower --max-txn-ops";
            CommandError {
                reason: is_too_long.then(|| hint.to_owned()),
                ..why.into()
            }
        })?;
        self.copied.fetch_add(count, Ordering::Relaxed);
        Ok(())
    }

    fn op(&self, event: &Event) -> Result<RequestOp, CommandError> {
        let pair = event.kv.as_ref().ok_or_else(nonsense)?;
        if event.r#type() == EventType::Put {
            return self.put(pair);
        }
        let request = Request::RequestDeleteRange(DeleteRangeRequest {
            key: self.renamed(&pair.key)?,
            ..DeleteRangeRequest::default()
        });
        Ok(RequestOp {
            request: Some(request),
        })
    }

    fn put(&self, pair: &KeyValue) -> Result<RequestOp, CommandError> {
        let request = Request::RequestPut(PutRequest {
            key: self.renamed(&pair.key)?,
            value: pair.value.clone(),
            ..PutRequest::default()
        });
        Ok(RequestOp {
            request: Some(request),
        })
    }

    /// The name of a key at the destination.
    fn renamed(&self, key: &[u8]) -> Result<Bytes, CommandError> {
        let rest = key.strip_prefix(self.prefix).ok_or_else(nonsense)?;
        let name = [self.there, rest].concat();
        if name.is_empty() {
            let key = go::quote(key);
            return Err(format!("without its prefix the key {key} has no name").into());
        }
        Ok(name.into())
    }
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |pair| pair.mod_revision)
}

fn nonsense() -> CommandError {
    "the source sent a key that was not asked for"
        .to_owned()
        .into()
}
