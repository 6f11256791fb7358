//! Compares histories with a model, after random transactions, range deletions and leases.
//!
//! `QUORATE_SEED` selects the operations, and `QUORATE_OPS` their number.

use std::collections::BTreeMap;

use conformance::{grpc, suite};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use sim::rng::SeededRng;

use super::super::trial::{self, Trial};
use super::*;

const KEYS: [&str; 7] = ["a", "a/", "a/1", "a/2", "a/2/x", "a0", "b"];

/// A value and its lease.
type Version = (String, i64);

#[derive(Default)]
struct Model {
    keys: BTreeMap<&'static str, Version>,
    /// The changes of each revision from 2 on, by key.
    revisions: Vec<Vec<(&'static str, Value)>>,
    ended_leases: BTreeMap<usize, i64>,
    pending: Vec<(&'static str, Value)>,
    /// The one lease that exists, or 0.
    lease: i64,
}

fn hex(lease: i64) -> Option<String> {
    (lease != 0).then(|| format!("{lease:016x}"))
}

fn call(server: &Server, path: &str, request: &impl prost::Message) {
    admin::call::<_, ()>(server.socket(), path, request).expect(path);
}

fn operations(requests: impl IntoIterator<Item = Request>) -> Vec<pb::RequestOp> {
    let requests = requests.into_iter().map(Some);
    requests.map(|request| pb::RequestOp { request }).collect()
}

impl Model {
    fn set(&mut self, key: &'static str, new: Option<Version>) {
        let old = self.keys.remove(key);
        let kind = match (&old, &new) {
            (None, None) => return,
            (None, _) => "created",
            (_, None) => "deleted",
            _ => "modified",
        };

        let value = |version: &Version| STANDARD.encode(&version.0);
        let lease = |version: &Version| hex(version.1);
        let change = json!({
            "key": STANDARD.encode(key),
            "kind": kind,
            "value": new.as_ref().map(value),
            "lease": new.as_ref().and_then(lease),
            "previousValue": old.as_ref().map(value),
            "previousLease": old.as_ref().and_then(lease),
        });
        self.pending.push((key, change));
        self.keys.extend(new.map(|new| (key, new)));
    }

    /// Random writes of distinct keys, which the model applies if the branch `is_taken`.
    fn branch(&mut self, rng: &mut SeededRng, is_taken: bool) -> Vec<pb::RequestOp> {
        let mut requests = Vec::new();
        let mut first = rng.below(KEYS.len() as u64) as usize;
        while first < KEYS.len() {
            let mut last = first;
            let mut new = None;
            if rng.chance(750) {
                let value = "v".repeat(rng.below(4) as usize);
                let lease = *rng.pick(&[0, self.lease]);
                let put = grpc::put_request(KEYS[first], value.clone());
                requests.push(Request::RequestPut(pb::PutRequest { lease, ..put }));
                new = Some((value, lease));
            } else {
                last += rng.below((KEYS.len() - first) as u64) as usize;
                requests.push(Request::RequestDeleteRange(pb::DeleteRangeRequest {
                    key: KEYS[first].into(),
                    range_end: format!("{}\0", KEYS[last]).into(),
                    prev_kv: false,
                }));
            }

            for key in KEYS[first..=last].iter().filter(|_| is_taken) {
                self.set(key, new.clone());
            }
            first = last + 1 + rng.below(5) as usize;
        }
        operations(requests)
    }

    /// Sends a transaction whose branch depends on the value of any key.
    fn transact(&mut self, rng: &mut SeededRng, server: &Server) {
        let key = *rng.pick(&KEYS);
        let holds = self.keys.get(key).is_some_and(|(value, _)| value.len() > 1);
        let request = pb::TxnRequest {
            compare: vec![pb::Compare {
                key: key.into(),
                result: CompareResult::Greater.into(),
                target: CompareTarget::Value.into(),
                target_union: Some(TargetUnion::Value("v".into())),
                ..Default::default()
            }],
            success: self.branch(rng, holds),
            failure: self.branch(rng, !holds),
        };
        call(server, grpc::TXN, &request);
    }

    fn replace_lease(&mut self, server: &Server) {
        let id = self.lease;
        if id != 0 {
            call(server, grpc::LEASE_REVOKE, &pb::LeaseRevokeRequest { id });
            for (key, (_, lease)) in self.keys.clone() {
                if lease == id {
                    self.set(key, None);
                    self.ended_leases.insert(self.revisions.len(), id);
                }
            }
        }

        self.lease += 1;
        let grant = pb::LeaseGrantRequest {
            id: self.lease,
            ttl: 3_600,
        };
        call(server, grpc::LEASE_GRANT, &grant);
    }

    fn write(&mut self, server: &Server, round: u64) {
        let mut rng = SeededRng::new(suite::number("QUORATE_SEED", 1), round);
        for _ in 0..suite::number("QUORATE_OPS", 60) {
            if rng.chance(150) {
                self.replace_lease(server);
            } else {
                self.transact(&mut rng, server);
            }
            if !self.pending.is_empty() {
                self.revisions.push(std::mem::take(&mut self.pending));
            }
        }
    }

    /// The revision, the changes and the ended lease of each entry, newest first.
    fn expected(&self, selects: impl Fn(&str) -> bool, has_leases: bool) -> Vec<Value> {
        let mut entries = Vec::new();
        for (number, changes) in self.revisions.iter().enumerate().rev() {
            let selected = changes.iter().filter(|(key, _)| selects(key));
            let selected: Vec<_> = selected.map(|(_, change)| change).collect();
            let lease = self.ended_leases.get(&number).filter(|_| has_leases);
            if !selected.is_empty() {
                entries.push(json!([number + 2, selected, lease.copied().and_then(hex)]));
            }
        }
        entries
    }

    /// Compares complete histories, which are read in two pages. Returns all their entries.
    #[track_caller]
    fn check(
        &self,
        repo: &Repository,
        server: &Server,
        flags: &str,
        has_leases: bool,
    ) -> Vec<Value> {
        let mut all = Vec::new();
        for (key, is_prefix) in [("a/2", false), ("a/", true), ("", true), ("none", false)] {
            let args = format!("'{key}' --prefix={is_prefix} {flags}");
            let mut pages = vec![as_json(repo, server, &format!("{args} -n 7"))];
            if let Some(next) = pages[0]["nextRevision"].as_i64() {
                pages.push(as_json(
                    repo,
                    server,
                    &format!("{args} -n 0 --revision {next}"),
                ));
            }

            let mut found = Vec::new();
            for page in &pages {
                assert_eq!(page["gaps"], json!([]), "{args}");
                assert_eq!(page["notSearched"], json!([]), "{args}");
                for entry in page["entries"].as_array().expect("entries") {
                    found.push(json!([
                        entry["revision"],
                        entry["changes"],
                        entry["endedLease"]
                    ]));
                    all.push(entry.clone());
                }
            }
            let selects = |other: &str| other == key || is_prefix && other.starts_with(key);
            assert_eq!(found, self.expected(selects, has_leases), "{args}");
        }
        all
    }
}

#[test]
fn the_cluster_and_its_backups_have_the_history_of_the_model() {
    let repo = Repository::folder();
    let server = start(repo.launch().flags(["--backup-interval=1s"]));
    let mut model = Model::default();
    model.write(&server, 0);
    let entries = model.check(&repo, &server, "", false);
    assert!(entries.iter().all(|entry| entry["time"].is_null()));

    wait::until(LIMIT, "a second full backup", || {
        repo.files("base").len() > 1
    });
    for round in 1..3 {
        model.write(&server, round);
        admin::compact_all(server.socket()).expect("a compaction");
    }
    until_stored(server.socket());
    let entries = model.check(&repo, &server, "--from $URL", true);
    assert!(entries.iter().all(|entry| entry["time"].is_string()));
    assert!(entries.iter().any(|entry| entry["endedLease"].is_string()));
}

#[test]
fn etcd_and_the_backups_of_its_trial_have_the_history_of_the_model() {
    let repo = Repository::folder();
    let server = trial::etcd();
    let mut model = Model::default();
    model.write(&server, 3);
    model.check(&repo, &server, "", false);

    // The revisions so far are only in the trial's full backup, not in its log.
    let mut trial = Trial::with_backups(&repo, &server);
    let copied = trial.until_stored(&server);
    model.write(&server, 4);
    let before = keys(&repo.ctl(&server));
    etcdctl(&repo, &server, "put c 1");
    model.set("c", Some(("1".to_owned(), 0)));
    model.revisions.push(std::mem::take(&mut model.pending));
    trial.until_stored(&server);
    admin::compact_all(server.socket()).expect("a compaction");

    for entry in model.check(&repo, &server, "--from $URL", false) {
        let is_logged = entry["revision"].as_i64() > Some(copied);
        assert_eq!(entry["time"].is_string(), is_logged, "{entry}");
        assert_eq!(entry["timeIsUpperBound"], is_logged, "{entry}");
        assert!(entry["user"].is_null(), "{entry}");
    }
    undo(
        &repo,
        &server,
        &ok(history(&repo, &server, "c --from $URL")),
        "",
    );
    assert_eq!(keys(&repo.ctl(&server)), before);
}

#[test]
fn ranges_find_the_history_of_the_model_wherever_they_claim_to_have_searched() {
    let repo = Repository::folder();
    let server = trial::etcd();
    let mut model = Model::default();
    for round in 0..5 {
        model.write(&server, round);
        // Other keys fill the database, and put distance between the rounds.
        for _ in 0..40 {
            let value = "v".repeat(25_000);
            call(&server, grpc::PUT, &grpc::put_request("c", value.clone()));
            model.set("c", Some((value, 0)));
            model.revisions.push(std::mem::take(&mut model.pending));
        }
    }
    etcd_costs::until_large(&server);

    let keys = KEYS.map(|key| (key, false));
    let mut kinds = std::collections::BTreeSet::new();
    let mut skipped_runs = 0;
    for (key, is_prefix) in keys.into_iter().chain([("a/2", true), ("b", true)]) {
        let selects = |other: &str| other == key || is_prefix && other.starts_with(key);
        for newest in [model.revisions.len() as i64 + 1, 120, 30] {
            let args = format!("{key} --prefix={is_prefix} -n 0 --revision {newest}");
            let page = as_json(&repo, &server, &args);
            assert_eq!(page["gaps"], json!([]), "{args}");

            let skipped = page["notSearched"].as_array().expect("runs");
            let mut expected = model.expected(selects, false);
            expected.retain(|entry| {
                let revision = entry[0].as_i64();
                let has = |run: &Value| {
                    (run["first"].as_i64()..=run["last"].as_i64()).contains(&revision)
                };
                revision <= Some(newest) && !skipped.iter().any(has)
            });
            let entries = page["entries"].as_array().expect("entries");
            let row = |entry: &Value| json!([entry["revision"], entry["changes"], null]);
            assert_eq!(Vec::from_iter(entries.iter().map(row)), expected, "{args}");

            kinds.extend(
                entries
                    .iter()
                    .map(|entry| entry["changes"][0]["kind"].to_string()),
            );
            skipped_runs += skipped.len();
        }
    }
    assert!(kinds.len() == 3 && skipped_runs > 0, "{kinds:?}");
    model.check(&repo, &server, "--scan", false);
}

#[test]
#[ignore = "CI reads the history of one release"]
fn releases_without_reliable_progress_notifications_have_the_history_of_the_model() {
    for release in ["etcd-3.2", "etcd-3.3", "etcd-3.4", "etcd-3.5.1"] {
        let repo = Repository::folder();
        let server = Server::start(&programs::etcd(release).expect(release));
        let mut model = Model::default();
        // etcd sends at most 1,000 revisions in one pass.
        for round in 0..25 {
            model.write(&server, round);
        }
        model.check(&repo, &server, "", false);
    }
}

#[test]
fn a_very_large_deletion_is_counted_and_reverted() {
    let repo = Repository::folder();
    let server = start(repo.launch().flags(["--max-txn-ops=5000"]));
    let put = |number| Request::RequestPut(grpc::put_request(format!("a/b/{number}"), "v"));
    let request = pb::TxnRequest {
        success: operations((0..4_200).map(put)),
        ..Default::default()
    };
    call(&server, grpc::TXN, &request);
    let before = keys(&repo.ctl(&server));
    etcdctl(&repo, &server, "del --prefix a/");
    until_stored(server.socket());

    for flags in ["", "--from $URL"] {
        let found = as_json(&repo, &server, &format!("--prefix a {flags}"));
        assert_eq!(column(&found, "omittedChanges"), json!([3_200, 3_200]));
    }
    etcdctl(&repo, &server, "put a/c kept");
    let text = ok(history(&repo, &server, "--prefix a --revision 3 -n 1"));
    undo(&repo, &server, &text, "");
    assert_eq!(keys(&repo.ctl(&server)), before + " a/c kept");
}
