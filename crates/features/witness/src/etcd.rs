//! One key in an etcd or Quorate cluster, with conditional writes.

use archive::{Put, Versioned};
use bytes::Bytes;
use client::{Channel, Error, Options};
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::{self as pb, request_op};

const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// The first write of a cluster has revision 2.
pub(crate) const IMPOSSIBLE_VERSION: &str = "1 none";

pub(crate) struct Key {
    channel: Channel,
    key: Bytes,
    /// From the last read.
    pub(crate) cluster_id: Option<u64>,
}

impl Key {
    pub(crate) async fn open(options: Options, key: &str) -> Result<Key, String> {
        let channel = Channel::new(options)?.with_answers_up_to(RESPONSE_BYTES_MAX);
        channel.log_in().await.map_err(describe)?;
        Ok(Key {
            channel,
            key: key.to_owned().into(),
            cluster_id: None,
        })
    }

    /// Reads linearizably.
    pub(crate) async fn get(&mut self) -> Result<Option<Versioned>, String> {
        let request = pb::RangeRequest {
            key: self.key.clone(),
            ..Default::default()
        };
        let mut response = self.call(&request).await?;
        self.cluster_id = response.header.map(|header| header.cluster_id);
        Ok(response.kvs.pop().map(|kv| Versioned {
            // A restored cluster reuses revisions, so the value is part of the version.
            version: format!("{} {}", kv.mod_revision, String::from_utf8_lossy(&kv.value)),
            modified: kv.mod_revision.to_string(),
            keeps_versions: false,
            bytes: kv.value,
        }))
    }

    /// See [`archive::ConditionalObject::put`].
    pub(crate) async fn put(&self, value: Bytes, expected: Option<&str>) -> Result<Put, String> {
        let equals = |target: CompareTarget, operand| pb::Compare {
            key: self.key.clone(),
            target: target as i32,
            target_union: Some(operand),
            ..Default::default()
        };
        let compare = match expected.map(|version| version.split_once(' ').unwrap_or_default()) {
            None => vec![equals(
                CompareTarget::Create,
                TargetUnion::CreateRevision(0),
            )],
            Some((revision, old)) => {
                let revision = revision.parse().map_err(|_| "invalid version")?;
                vec![
                    equals(CompareTarget::Mod, TargetUnion::ModRevision(revision)),
                    equals(
                        CompareTarget::Value,
                        TargetUnion::Value(old.to_owned().into()),
                    ),
                ]
            }
        };
        let put = pb::PutRequest {
            key: self.key.clone(),
            value,
            ..Default::default()
        };
        let request = Some(request_op::Request::RequestPut(put));
        let success = vec![pb::RequestOp { request }];
        let txn = pb::TxnRequest {
            compare,
            success,
            failure: Vec::new(),
        };
        Ok(match self.call(&txn).await?.succeeded {
            true => Put::Written,
            false => Put::ConditionFailed,
        })
    }

    async fn call<Q: client::Request>(&self, request: &Q) -> Result<Q::Response, String> {
        let response = self
            .channel
            .unary_once(Q::METHOD.info().path, request, None);
        response.await.map_err(describe)
    }
}

fn describe(error: Error) -> String {
    let text = match error {
        Error::Status(status) => status.message.into_owned(),
        Error::DeadlineExceeded { unreachable } => {
            unreachable.unwrap_or_else(|| "the login timed out".into())
        }
    };
    format!("{:.300}", text.replace(char::is_control, " "))
}
