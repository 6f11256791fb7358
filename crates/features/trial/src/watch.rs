//! Applies one member's watch to the copy, and mirrors its leases and compactions.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;
use prost::encoding::{self, DecodeContext};
use proto::etcdserverpb as pb;
use proto::mvccpb::Event;

use crate::follow::Trial;
use crate::replay::{Revision, as_root, revoke};
use crate::source::{Source, ZERO};
use crate::store::Writer;
use crate::{Error, Interruption};

/// The field `events` of `WatchResponse`.
const EVENTS_TAG: u32 = 11;
/// Responses gather for this long after a batch. HTTP/2 flow control bounds them.
const BATCH_PAUSE: Duration = Duration::from_millis(2);
const BATCH_BYTES: usize = 1 << 20;
const LEASE_QUERIES_MAX: usize = 16;
/// For a lease that had ended before its TTL could be read.
const UNKNOWN_TTL_S: i64 = 60;

/// Decodes a response one event at a time, because it may have millions. Returns its other fields.
fn decode(
    mut message: Bytes,
    mut visit: impl FnMut(Event) -> Result<(), Interruption>,
) -> Result<pb::WatchResponse, Interruption> {
    let mut others = Vec::new();
    while !message.is_empty() {
        let field = message.clone();
        let (tag, wire_type) = encoding::decode_key(&mut message)?;
        if tag == EVENTS_TAG {
            visit(Event::decode_length_delimited(&mut message)?)?;
        } else {
            encoding::skip_field(wire_type, tag, &mut message, DecodeContext::default())?;
            others.extend_from_slice(&field[..field.len() - message.len()]);
        }
    }
    Ok(pb::WatchResponse::decode(&others[..])?)
}

fn grant(id: i64, ttl: i64) -> Vec<u8> {
    as_root(|request| request.lease_grant = Some(pb::LeaseGrantRequest { id, ttl }))
}

/// Applies the complete revisions of a response. The last one of a fragment stays in `pending`.
pub(crate) fn apply(
    writer: &mut Writer,
    pending: &mut Option<Revision>,
    message: Bytes,
) -> Result<(), Interruption> {
    let response = decode(message, |event| {
        let number = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        if let Some(complete) = pending.take_if(|revision| revision.number() < number) {
            commit(writer, complete)?;
        }
        pending
            .get_or_insert_with(|| Revision::after(writer.view()))
            .add(event)
    })?;
    if response.compact_revision > 0 {
        return Err(Interruption::Compacted);
    }
    if response.canceled {
        return Err(Interruption::Unavailable(format!(
            "the watch was canceled: {}",
            response.cancel_reason
        )));
    }
    if let Some(complete) = pending.take_if(|_| !response.fragment) {
        commit(writer, complete)?;
    }
    Ok(())
}

fn commit(writer: &mut Writer, revision: Revision) -> Result<(), Error> {
    for &id in &revision.leases {
        if writer.view().leases().get(id).is_none() {
            writer.apply(grant(id, UNKNOWN_TTL_S))?;
        }
    }
    let (number, events) = (revision.number(), revision.events);
    let applied = writer.apply(revision.finish())?;
    let why = match applied.outcome {
        Ok(_) if applied.changes == events => return Ok(()),
        Ok(_) => format!("it changes {} keys instead of {events}", applied.changes),
        Err(why) => why.to_string(),
    };
    Err(writer.fail(Error::Differs(format!(
        "mismatch: the copy cannot apply revision {number}: {why}"
    ))))
}

impl Trial<'_> {
    pub(crate) async fn watch(&self, source: &Source) -> Result<Infallible, Interruption> {
        let request = pb::WatchCreateRequest {
            key: ZERO,
            range_end: ZERO,
            start_revision: self.store.revision() + 1,
            // etcd takes quadratic time to split a response.
            fragment: self.needs_fragments.get(),
            ..Default::default()
        };
        let mut responses = source.watch(request).await?;
        let ended = || Interruption::Unavailable("the member has closed the watch".to_owned());
        let mut pending = None;
        loop {
            let mut next = Some(responses.next().await);
            let (mut messages, mut bytes) = (Vec::new(), 0);
            let mut outcome = Ok(());
            while let Some(received) = next.take() {
                outcome = received
                    .and_then(|message| message.ok_or_else(ended))
                    .map(|message| {
                        bytes += message.len();
                        messages.push(message);
                    });
                if outcome.is_ok() && bytes < BATCH_BYTES {
                    next = responses.next().now_or_never();
                }
            }
            self.batches.update(|count| count + 1);
            self.grant_leases(source, self.inspect(&messages)?).await?;
            self.store.write(|writer| {
                messages
                    .into_iter()
                    .try_for_each(|message| apply(writer, &mut pending, message))
            })?;
            outcome?;
            tokio::time::sleep(BATCH_PAUSE).await;
        }
    }

    /// Checks the cluster ID of responses, and returns the leases that they use.
    fn inspect(&self, messages: &[Bytes]) -> Result<BTreeSet<i64>, Interruption> {
        let cluster_id = self.store.dir.marker().cluster_id;
        let mut leases = BTreeSet::new();
        for message in messages {
            let response = decode(message.clone(), |event| {
                leases.extend(event.kv.map(|kv| kv.lease).filter(|id| *id != 0));
                Ok(())
            })?;
            if response
                .header
                .is_some_and(|header| header.cluster_id != cluster_id)
            {
                return Err(Interruption::Unavailable(
                    "the watch is from another cluster".to_owned(),
                ));
            }
        }
        Ok(leases)
    }

    /// Grants those that only the source has, with their TTLs.
    async fn grant_leases(
        &self,
        source: &Source,
        mut ids: BTreeSet<i64>,
    ) -> Result<(), Interruption> {
        let is_new = |id: &i64| self.store.view().leases().get(*id).is_none();
        ids.retain(is_new);
        let query = async |id| {
            source
                .read(&pb::LeaseTimeToLiveRequest { id, keys: false })
                .await
        };
        let mut leases = stream::iter(ids)
            .map(query)
            .buffer_unordered(LEASE_QUERIES_MAX);
        while let Some(lease) = leases.try_next().await? {
            if lease.granted_ttl > 0 && is_new(&lease.id) {
                self.store.apply_all([grant(lease.id, lease.granted_ttl)])?;
            }
        }
        Ok(())
    }

    /// A lease never expires in the copy: it is removed after the watch has deleted its keys.
    pub(crate) async fn mirror_leases(&self, source: &Source) -> Result<(), Interruption> {
        // A lease that is granted during the request must not count as ended.
        let known = self.store.view().leases().clone();
        let listed = source.read(&pb::LeaseLeasesRequest {}).await?.leases;
        let listed: BTreeSet<i64> = listed.iter().map(|lease| lease.id).collect();
        let current = self.store.view().leases().clone();
        let ended = known.all().map(|(id, _)| id).filter(|id| {
            !listed.contains(id)
                && current.get(*id).is_some()
                && current.attached(*id).next().is_none()
        });
        self.store.apply_all(ended.map(revoke))?;
        self.grant_leases(source, listed).await
    }

    /// Does nothing unless the copy has reached `revision`, and has history before it.
    pub(crate) fn compact(&self, revision: i64) -> Result<(), Error> {
        let view = self.store.view();
        if revision <= view.compact_revision() || revision > view.revision() {
            return Ok(());
        }
        let compaction = pb::CompactionRequest {
            revision,
            physical: false,
        };
        self.store
            .apply_all([as_root(|request| request.compaction = Some(compaction))])
    }
}
