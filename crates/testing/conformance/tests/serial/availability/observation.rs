//! Reduces the clients' records to figures, and compares the health checks with them.

use super::Outcome;
use super::scenario::MEMBERS;
use std::collections::BTreeMap;
use std::ops::Range;

/// Time between two requests of one kind.
pub const INTERVAL_MS: i64 = 500;
/// Time limit of a request, as in `etcdctl`.
pub const DEADLINE_MS: i64 = 5_000;
/// A member has served a request promptly if it took no longer. Health checks have short timeouts.
const PROMPT_MS: i64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Client {
    /// etcd's Go client with all endpoints.
    GoAll,
    /// The same with only the fault's target, as under kubeadm.
    GoTarget,
    /// The same with only one of the other members.
    GoOther,
    JsonAll,
    JsonTarget,
    Locks,
    GrpcProxy,
    Gateway,
    V2Proxy,
    Agent,
    /// Health checks, and the checks after the fault.
    Cluster,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Measure {
    FailedRequests,
    /// The longest wait for a success, for a caller that retries after each failure.
    OutageMs,
    /// The greatest age of a watcher's view.
    FrozenMs,
    /// 1 if a lease, a lock or a place in a lock's queue was lost.
    Lost,
    /// 1 if a member did not recover by itself.
    NeedsOperator,
}

/// Names a figure.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub client: Client,
    pub operation: String,
    pub measure: Measure,
}

/// What the clients saw. Of several clients of one kind, the worst counts. A missing figure is 0.
pub type Observation = BTreeMap<Key, i64>;

/// A request or another event, with times since the clients' start.
#[derive(Clone, Debug)]
pub struct Record {
    client: Client,
    member: usize,
    operation: String,
    start_ms: i64,
    end_ms: i64,
    error: Option<String>,
}

impl Record {
    pub fn parse(line: &str) -> Outcome<Record> {
        let fields: Vec<_> = line.split('\t').collect();
        let [client, member, operation, start_ms, end_ms, error] = fields[..] else {
            return Err(format!("invalid record {line:?}").into());
        };
        let client = match client {
            "go-all" => Client::GoAll,
            "go-target" => Client::GoTarget,
            "go-other" => Client::GoOther,
            "json-all" => Client::JsonAll,
            "json-target" => Client::JsonTarget,
            "locks" => Client::Locks,
            "grpc-proxy" => Client::GrpcProxy,
            "gateway" => Client::Gateway,
            "v2-proxy" => Client::V2Proxy,
            "agent" => Client::Agent,
            "cluster" => Client::Cluster,
            _ => return Err(format!("unknown client in {line:?}").into()),
        };

        Ok(Record {
            client,
            member: member.parse()?,
            operation: operation.into(),
            start_ms: start_ms.parse()?,
            end_ms: end_ms.parse()?,
            error: (!error.is_empty()).then(|| error.into()),
        })
    }

    fn has_failed(&self) -> bool {
        self.error.is_some()
    }

    fn is_prompt(&self) -> bool {
        !self.has_failed() && self.end_ms - self.start_ms <= PROMPT_MS
    }
}

/// A run of `quorate status`.
#[derive(Default)]
pub struct Status {
    pub at_ms: i64,
    pub code: i32,
    pub text: String,
}

/// The results of one scenario on one cluster.
pub struct Recording {
    pub records: Vec<Record>,
    pub status: Status,
}

impl Recording {
    pub fn observe(&self) -> Observation {
        let mut series: BTreeMap<_, Vec<&Record>> = BTreeMap::new();
        for record in &self.records {
            let name = (record.client, record.member, record.operation.as_str());
            series.entry(name).or_default().push(record);
        }

        let mut observation = Observation::new();
        for ((client, _, operation), records) in series {
            let failures = records.iter().filter(|record| record.has_failed()).count() as i64;
            let figures = match operation {
                "health" | "safety" => vec![],
                "watch" => vec![(Measure::FrozenMs, longest_wait_ms(&records))],
                "lease" | "holder" | "waiter" => vec![(Measure::Lost, failures)],
                "recovery" => vec![(Measure::NeedsOperator, failures)],
                _ => vec![
                    (Measure::FailedRequests, failures),
                    (Measure::OutageMs, longest_wait_ms(&records)),
                ],
            };
            for (measure, value) in figures {
                let key = Key {
                    client,
                    operation: operation.into(),
                    measure,
                };
                let worst = observation.entry(key).or_default();
                *worst = value.max(*worst);
            }
        }
        observation
    }

    /// Whether the machine was too busy to measure. The agent responds from memory, so no fault
    /// delays it.
    pub fn is_overloaded(&self) -> bool {
        let is_local =
            |record: &&Record| record.client == Client::Agent && record.operation == "get";
        let requests = self.records.iter().filter(is_local);
        let slow = requests
            .clone()
            .filter(|record| record.end_ms - record.start_ms > INTERVAL_MS);
        10 * slow.count() >= requests.count()
    }

    /// Lost or repeated writes, gaps in watches, and locks with two holders.
    pub fn safety_violations(&self) -> impl Iterator<Item = &Record> {
        self.records
            .iter()
            .filter(|record| record.operation == "safety")
    }

    /// The health checks that contradict the members' own clients, around the time of `status`.
    pub fn contradictions(&self) -> Vec<String> {
        let window = self.status.at_ms - 2_000..self.status.at_ms + 2_500;
        let mut found = Vec::new();
        let mut failing = 0;
        let mut serving = 0;

        for member in 0..MEMBERS {
            let all = |operation, test| self.all(member, operation, &window, test);
            if all("put", Record::has_failed as fn(&Record) -> bool) {
                failing += 1;
                if all("health", Record::is_prompt) {
                    found.push("/health passes on a member that takes no writes".into());
                }
            } else if all("put", Record::is_prompt) && all("get", Record::is_prompt) {
                serving += 1;
                if all("health", Record::has_failed) {
                    found.push("/health fails on a member that serves".into());
                }
            }
        }

        match self.status.code {
            0 if failing > 0 => {
                found.push("status is healthy, but a member takes no writes".into())
            }
            2 if serving > 0 => found.push("status is unavailable, but a member serves".into()),
            0..=2 => {}
            code => found.push(format!("status exits with {code}")),
        }
        found
    }

    /// Whether a member got direct requests of this kind in the window, and all pass the test.
    fn all(
        &self,
        member: usize,
        operation: &str,
        window: &Range<i64>,
        test: fn(&Record) -> bool,
    ) -> bool {
        let is_selected = |record: &&Record| {
            matches!(
                record.client,
                Client::GoTarget | Client::GoOther | Client::Cluster
            ) && record.member == member
                && record.operation == operation
                && window.contains(&record.start_ms)
        };
        let mut selected = self.records.iter().filter(is_selected).peekable();
        selected.peek().is_some() && selected.all(test)
    }
}

/// The requests that began after a failure stand for its retries.
fn longest_wait_ms(records: &[&Record]) -> i64 {
    let last_ms = records
        .iter()
        .map(|record| record.end_ms)
        .max()
        .unwrap_or(0);
    let success_ms = |record: &Record| {
        if !record.has_failed() {
            return record.end_ms;
        }
        let retries = records
            .iter()
            .filter(|retry| !retry.has_failed() && retry.start_ms >= record.end_ms);
        retries.map(|retry| retry.end_ms).min().unwrap_or(last_ms)
    };

    let waits = records
        .iter()
        .map(|record| success_ms(record) - record.start_ms);
    waits.max().unwrap_or(0)
}

mod tests {
    use super::*;

    fn recording(lines: &[&str], code: i32) -> Recording {
        let parse = |line: &&str| Record::parse(&line.replace(',', "\t")).unwrap();
        Recording {
            records: lines.iter().map(parse).collect(),
            status: Status {
                code,
                ..Status::default()
            },
        }
    }

    fn figures(lines: &[&str]) -> Vec<(Measure, i64)> {
        let observation = recording(lines, 0).observe();
        observation
            .into_iter()
            .map(|(key, value)| (key.measure, value))
            .collect()
    }

    #[test]
    fn an_outage_lasts_until_a_retry_succeeds_or_the_run_ends() {
        let lines = [
            "go-all,0,put,0,5000,timeout",
            "go-all,0,put,500,510,",
            "go-all,0,put,5000,5010,rejected",
            "go-all,0,put,5500,5600,",
        ];
        let failed = (Measure::FailedRequests, 2);
        assert_eq!(figures(&lines), [failed, (Measure::OutageMs, 5_600)]);
        assert_eq!(figures(&lines[..3]), [failed, (Measure::OutageMs, 5_010)]);
    }

    #[test]
    fn the_worst_client_of_a_kind_counts() {
        let lines = [
            "go-all,0,watch,0,9000,",
            "go-all,1,watch,0,10,",
            "locks,0,waiter,0,0,",
            "locks,1,waiter,0,0,timeout",
            "cluster,2,recovery,0,0,timeout",
        ];
        let expected = [
            (Measure::FrozenMs, 9_000),
            (Measure::Lost, 1),
            (Measure::NeedsOperator, 1),
        ];
        assert_eq!(figures(&lines), expected);
    }

    #[test]
    fn slow_or_missing_local_requests_show_an_overloaded_machine() {
        assert!(!recording(&["agent,0,get,0,10,", "go-all,0,get,0,900,"], 0).is_overloaded());
        assert!(recording(&["agent,0,get,0,900,"], 0).is_overloaded());
        assert!(recording(&[], 0).is_overloaded());
    }

    #[test]
    fn health_checks_must_agree_with_the_clients() {
        let count = |put: &str, health: &str, code| {
            let put = format!("go-target,0,put,0,10,{put}");
            let health = format!("cluster,0,health,0,10,{health}");
            recording(&[&put, &health, "go-target,0,get,0,10,"], code)
                .contradictions()
                .len()
        };
        assert_eq!(count("", "", 0), 0);
        assert_eq!(count("timeout", "503", 1), 0);
        assert_eq!(count("timeout", "", 1), 1);
        assert_eq!(count("timeout", "503", 0), 1);
        assert_eq!(count("", "503", 1), 1);
        assert_eq!(count("", "", 2), 1);
    }
}
