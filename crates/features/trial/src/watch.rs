//! Applies one member's watch to the copy, and mirrors its leases and compactions.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;
use prost::encoding::{self, DecodeContext};
use proto::etcdserverpb as pb;
use proto::mvccpb::Event;

use crate::feed::Feed;
use crate::follow::Trial;
use crate::replay::{Revision, as_root, revoke};
use crate::source::Source;
use crate::store::Writer;
use crate::{Error, Interruption};

/// The field `events` of `WatchResponse`.
const EVENTS_TAG: u32 = 11;
/// Responses gather for this long after a batch.
const BATCH_PAUSE: Duration = Duration::from_millis(2);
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

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// The revision of a response's last event, or 0. Decodes no other event.
pub(crate) fn last_revision(mut message: Bytes) -> Result<i64, Interruption> {
    let mut last = None;
    while !message.is_empty() {
        let (tag, wire_type) = encoding::decode_key(&mut message)?;
        if tag == EVENTS_TAG {
            last = Some(message.clone());
        }
        encoding::skip_field(wire_type, tag, &mut message, DecodeContext::default())?;
    }
    let event = last.map(Event::decode_length_delimited).transpose()?;
    Ok(event.as_ref().map_or(0, revision_of))
}

pub(crate) fn grant(id: i64, ttl: i64) -> Vec<u8> {
    as_root(|request| request.lease_grant = Some(pb::LeaseGrantRequest { id, ttl }))
}

/// Adds an event to the `pending` revision. Commits that first if the event begins another one.
pub(crate) fn add(
    writer: &mut Writer,
    pending: &mut Option<Revision>,
    event: Event,
) -> Result<(), Interruption> {
    let number = revision_of(&event);
    commit(
        writer,
        pending.take_if(|revision| revision.number() < number),
    )?;
    pending
        .get_or_insert_with(|| Revision::after(writer.view()))
        .add(event)
}

/// Applies a response, except for the revisions that the copy already has from a snapshot.
pub(crate) fn apply(writer: &mut Writer, message: Bytes) -> Result<(), Interruption> {
    let known = writer.view().revision();
    let mut pending = None;
    let response = decode(message, |event| {
        if revision_of(&event) <= known {
            return Ok(());
        }
        add(writer, &mut pending, event)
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
    Ok(commit(writer, pending)?)
}

pub(crate) fn commit(writer: &mut Writer, revision: Option<Revision>) -> Result<(), Error> {
    let Some(revision) = revision else {
        return Ok(());
    };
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
    pub(crate) async fn watch(&self, source: &Source, feed: &Feed) -> Result<!, Interruption> {
        loop {
            let messages = feed.next().await?;
            self.grant_leases(source, self.inspect(&messages)?).await?;
            let applied = self.store.write(|writer| {
                messages
                    .into_iter()
                    .try_for_each(|message| apply(writer, message))
            });
            if matches!(applied, Err(Interruption::Contradicts(_))) {
                self.may_be_spliced.set(true);
            }
            applied?;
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
            // etcd's gRPC proxy confirms a shared watch with the ID 0.
            if response
                .header
                .is_some_and(|header| ![0, cluster_id].contains(&header.cluster_id))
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
