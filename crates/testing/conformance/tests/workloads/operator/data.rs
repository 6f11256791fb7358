//! The keys that the cluster must have, and the writes that change them.
//!
//! The operator writes in numbered rounds. During a step, one client for each member writes too,
//! whatever state that member is in.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use conformance::grpc::{self, Failure, Grpc};
use conformance::identity::Identity;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;

use super::client::connect;
use super::world::Journal;

/// The number of the last round.
pub const ROUND: &str = "/app/round";
/// A service that is written once. A diverged member has `WRONG_ADDRESS` for it.
pub const CANARY: &str = "services/canary/1";
pub const ADDRESS: &str = "10.77.77.7";
pub const WRONG_ADDRESS: &str = "10.77.77.6";
/// A service whose address changes in each round.
pub const WEB: &str = "services/web/1";

const WRITE_PAUSE: Duration = Duration::from_millis(100);
/// Short, because a member that should not serve may do so for only a moment.
const CONNECT_PAUSE: Duration = Duration::from_millis(10);

pub type Keys = BTreeMap<String, String>;

#[derive(Clone, Default)]
pub struct Data {
    /// The result of all acknowledged writes.
    pub keys: Keys,
    /// Puts without a response. Each key is written only once.
    unknown: Keys,
    pub round: u64,
    puts: u64,
}

impl Data {
    /// The changes of the next round. `None` deletes the key.
    fn changes(&self) -> Vec<(String, Option<String>)> {
        let round = self.round + 1;
        let mut changes = vec![
            (ROUND.to_owned(), Some(round.to_string())),
            (WEB.to_owned(), Some(format!("{}:80", web_address(round)))),
            (
                format!("/app/ring/{}", round % 5),
                Some(format!("{round:0200}")),
            ),
            (format!("/app/ring/{}", (round + 2) % 5), None),
        ];
        if round == 1 {
            changes.push((CANARY.to_owned(), Some(format!("{ADDRESS}:80"))));
        }
        changes
    }

    /// The next round as a transaction that may be repeated. It reads [`ROUND`] last.
    pub fn next_round(&self) -> pb::TxnRequest {
        let change = |(key, value): (String, Option<String>)| match value {
            Some(value) => put(key, value),
            None => op(Request::RequestDeleteRange(pb::DeleteRangeRequest {
                key: key.into(),
                ..Default::default()
            })),
        };
        let is_next = pb::Compare {
            key: ROUND.into(),
            target: pb::compare::CompareTarget::Version as i32,
            target_union: Some(pb::compare::TargetUnion::Version(self.round as i64)),
            ..Default::default()
        };
        let changes = self.changes().into_iter().map(change);
        pb::TxnRequest {
            compare: vec![is_next],
            success: changes.chain([get_round()]).collect(),
            failure: vec![get_round()],
        }
    }

    /// Takes the response to [`Data::next_round`].
    pub fn round_done(&mut self, response: &pb::TxnResponse) -> Result<(), String> {
        let found = round_in(response);
        if found != self.round + 1 {
            return Err(format!(
                "acknowledged writes are lost: round {} was written, the cluster has {found}",
                self.round
            ));
        }
        for (key, value) in self.changes() {
            match value {
                Some(value) => self.keys.insert(key, value),
                None => self.keys.remove(&key),
            };
        }
        self.round += 1;
        Ok(())
    }

    /// A put of a new key, which the cluster may or may not have afterwards.
    pub fn optional_put(&mut self) -> pb::PutRequest {
        self.puts += 1;
        let key = format!("/app/optional/{}", self.puts);
        self.unknown.insert(key.clone(), String::new());
        grpc::put_request(key, "")
    }

    /// Describes the difference, if there is one.
    pub fn compare(&self, found: &Keys) -> Result<(), String> {
        let lost = self.keys.keys().filter(|key| !found.contains_key(*key));
        let mut differences: Vec<_> = lost.map(|key| format!("{key} is lost")).collect();
        for (key, value) in found {
            let expected = self.keys.get(key).or(self.unknown.get(key));
            if expected != Some(value) {
                differences.push(format!("{key} is {value:?}, expected {expected:?}"));
            }
        }
        match differences.len() {
            0 => Ok(()),
            count => Err(format!(
                "{count} of {} keys differ: {}",
                self.keys.len(),
                differences[..count.min(3)].join("; ")
            )),
        }
    }
}

pub fn web_address(round: u64) -> String {
    format!("10.1.{}.{}", round / 256, round % 256)
}

/// A client that writes through one member until its task is aborted.
pub struct Writer {
    pub identity: Option<Identity>,
    pub member: usize,
    pub address: SocketAddr,
    pub data: Arc<Mutex<Data>>,
    pub journal: Journal,
}

impl Writer {
    pub async fn run(self) {
        loop {
            if let Ok(connection) = connect(self.identity.as_ref(), self.address).await {
                while !matches!(self.write(&connection).await, Err(Failure::Transport(_))) {
                    tokio::time::sleep(WRITE_PAUSE).await;
                }
            }
            tokio::time::sleep(CONNECT_PAUSE).await;
        }
    }

    /// Puts a new key. The round in the response shows which history has taken the write.
    async fn write(&self, connection: &Grpc) -> Result<(), Failure> {
        let (key, value, round) = {
            let mut data = self.data.lock().expect("no panic");
            data.puts += 1;
            let key = format!("/app/load/m{}/{}", self.member, data.puts);
            let value = format!("value {}", data.puts);
            data.unknown.insert(key.clone(), value.clone());
            (key, value, data.round)
        };
        let request = pb::TxnRequest {
            success: vec![put(key.clone(), value.clone()), get_round()],
            ..Default::default()
        };
        let response = connection.call(grpc::TXN, &request).await?;
        let mut data = self.data.lock().expect("no panic");
        if !(round..=data.round + 1).contains(&round_in(&response)) {
            self.journal.violation(format!(
                "m{} acknowledged a write in another history: it has round {}, the cluster {round}",
                self.member,
                round_in(&response)
            ));
        }
        data.unknown.remove(&key);
        data.keys.insert(key, value);
        Ok(())
    }
}

fn op(request: Request) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(request),
    }
}

fn put(key: String, value: String) -> pb::RequestOp {
    op(Request::RequestPut(grpc::put_request(key, value)))
}

fn get_round() -> pb::RequestOp {
    op(Request::RequestRange(pb::RangeRequest {
        key: ROUND.into(),
        ..Default::default()
    }))
}

/// The result of a final [`get_round`]. A missing key counts as round 0.
fn round_in(response: &pb::TxnResponse) -> u64 {
    match response
        .responses
        .last()
        .and_then(|op| op.response.as_ref())
    {
        Some(Response::ResponseRange(range)) => range.kvs.first().map_or(0, |kv| kv.version as u64),
        _ => 0,
    }
}
