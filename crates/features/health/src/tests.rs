//! Tables of cluster states with the expected findings.

use ::cluster::identity::{Event, Lineage};
use ::cluster::state::{MemberState, Reason};
use proto::etcdserverpb as pb;
use serde_json::{Value, json};

use crate::*;

const NOW: i64 = 1_800_000_000;

/// Members `m1`, `m2`, … led by `m1`. Each element overrides fields of a member or of its report;
/// `null` or `"report": null` makes the member unreachable.
fn cluster(members: &str) -> Overview {
    let members: Vec<Value> = serde_json::from_str(&format!("[{members}]")).expect(members);
    let members = members.iter().zip(1..).map(|(changes, id)| {
        let report = json!({ "leader": "1", "applied": 9000, "revision": "7" });
        let mut member = json!({
            "id": id.to_string(), "name": format!("m{id}"), "isLearner": false,
            "peerURLs": [], "clientURLs": [format!("http://m{id}")],
            "error": null, "servesReads": null, "servesPeers": null,
            "report": changes.is_object().then_some(report),
        });
        for (name, value) in changes.as_object().into_iter().flatten() {
            match member.get_mut(name) {
                Some(field) => *field = value.clone(),
                None => member["report"][name] = value.clone(),
            }
        }
        serde_json::from_value(member).unwrap()
    });
    Overview {
        members: members.collect(),
        ..Overview::default()
    }
}

fn alarm(kind: &str, is_quarantine: bool) -> Alarm {
    Alarm {
        member: Id(3),
        kind: kind.to_owned(),
        is_quarantine,
    }
}

/// Health, tolerated failures, and each finding's kind.
fn summary(Assessed { assessment, .. }: &Assessed) -> String {
    let tolerated = assessment
        .failures_tolerated
        .map_or("-".into(), |count| count.to_string());
    let mut words = vec![format!("{:?}", assessment.health), tolerated];
    words.extend(
        assessment
            .findings
            .iter()
            .map(|finding| format!("{:?}", finding.kind)),
    );
    words.join(" ")
}

#[test]
fn an_election_that_needs_an_unconfirmed_member_names_it() {
    let advice = |members| {
        assess(cluster(members), NOW).assessment.findings[0]
            .advice
            .clone()
    };
    let waiting = advice(r#"{"leader":"0"},null,{"leader":"0","clientURLs":[]}"#);
    assert!(waiting.starts_with("m3 has never taken part"), "{waiting}");
    assert!(advice(r#"{"leader":"0"},null,{"leader":"0"}"#).starts_with("An election"));
}

#[test]
fn the_command_that_confirms_a_new_member_comes_with_its_risk() {
    let members = r#"{"leader":"0"},null,{"leader":"0","clientURLs":[],"confirmationFile":"/a b"}"#;
    let finding = &assess(cluster(members), NOW).assessment.findings[0];
    assert_eq!(finding.commands, ["touch -- '/a b'"]);
    assert!(finding.advice.contains("Do not run it if the data of m3"));
}

#[test]
fn no_suggested_update_names_a_peer_url_that_is_still_listed() {
    // The members are listed at a, b and c. An empty address stands for a stopped member.
    for (addresses, expected) in [
        (["d", "b", "c"], "1=d"),
        (["b", "a", "c"], "2=unix://moving-2:0 1=b 2=a"),
        (
            ["b", "https://d", "c"],
            "2=unixs://moving-2:0 1=b 2=https://d",
        ),
        (
            ["b", "c", "a"],
            "2=unix://moving-2:0 3=unix://moving-3:0 1=b 2=c 3=a",
        ),
        (["b", "", "c"], ""),
    ] {
        let members = ["a", "b", "c"]
            .into_iter()
            .zip(addresses)
            .map(|(listed, actual)| {
                let member = match actual {
                    "" => json!({ "peerURLs": [listed], "report": null }),
                    _ => json!({
                        "peerURLs": [listed],
                        "advertisedPeerURLs": [actual],
                        "servesPeers": listed == actual,
                    }),
                };
                member.to_string()
            });
        let result = assess(cluster(&members.collect::<Vec<_>>().join(",")), NOW);

        let finding = &result.assessment.findings[0];
        let updates = finding
            .commands
            .join(" ")
            .replace("etcdctl member update ", "");
        assert_eq!(updates.replace(" --peer-urls", ""), expected);
        assert_eq!(finding.remedy == Remedy::FreePeerUrl, expected.is_empty());
    }
}

#[test]
fn a_recovery_is_suggested_on_the_member_whose_file_is_known() {
    let lost = r#"{"backups":{"url":"a","lost":{"timeline":1,"revision":"9","index":8}}}"#;
    let stuck = r#"{"leader":"0"}"#;
    for (members, flags) in [
        (
            format!(r#"{lost},{{"backups":{{"url":"a"}}}},{{}}"#),
            " --timeline 1 --index 8",
        ),
        (format!("null,{stuck},{stuck},null,null"), ""),
    ] {
        let mut overview = cluster(&members);
        overview.members[1].installation = Some(Installation {
            file: Some("/m2.conf".to_owned()),
            ..Installation::default()
        });

        let finding = assess(overview, NOW).assessment.findings.remove(0);
        assert_eq!(
            finding.commands,
            [format!("quorate recover{flags} /m2.conf")]
        );
        assert!(finding.advice.contains("the host of m2"), "{finding:?}");
    }
}

#[test]
fn the_advice_for_different_settings_is_safe_to_follow() {
    for (name, values, expected) in [
        ("ETCD_MAX_TXN_OPS", ["9", "5", "5"], "Healthy m1:5"),
        (
            "ETCD_QUOTA_BACKEND_BYTES",
            ["5", "5", "-1"],
            "Degraded m1:-1 m2:-1",
        ),
        (
            "ETCD_BACKUP_RECIPIENTS",
            ["", "", "age1"],
            "Degraded m1:age1 m2:age1",
        ),
        (
            "ETCD_BACKUP_KEEP_DAILY",
            ["7", "30", "7"],
            "Degraded m1:30 m3:30",
        ),
        (
            "ETCD_AUTH_TOKEN",
            [HIDDEN, "", HIDDEN],
            "Healthy m2:<as on m1>",
        ),
    ] {
        let members = values.map(|value| {
            let policy = json!({ "retention": [0, value.parse().unwrap_or(0_u64), 0] });
            json!({ "settings": { name: value }, "backups": { "url": "a", "policy": policy } })
                .to_string()
        });
        // Two more members report no settings.
        let result = assess(cluster(&(members.join(",") + ",{},{}")), NOW).assessment;
        let mut summary = format!("{:?}", result.health);
        for Finding { values, .. } in &result.findings {
            summary += &format!(" {}:{}", values[0], &values[2][name.len() + 1..]);
        }
        assert_eq!(summary, expected);
    }
}

#[test]
fn a_member_with_a_much_lower_memory_limit_is_named() {
    let with_limit = |limit: u64| {
        let members = format!(r#"{{"memoryLimit":1000}},{{"memoryLimit":{limit}}},{{}}"#);
        summary(&assess(cluster(&members), NOW))
    };
    assert_eq!(with_limit(900), "Healthy 1");
    assert_eq!(with_limit(500), "Healthy 1 MemoryLimitLower");
}

#[test]
fn a_restart_is_advised_only_if_it_returns_memory() {
    let advises_restart = |member| {
        let findings = assess(cluster(member), NOW).assessment.findings;
        findings[0].advice.contains("restart")
    };
    assert!(!advises_restart(r#"{"isMemoryShort":true}"#));
    assert!(advises_restart(
        r#"{"isMemoryShort":true,"memoryFreedByRestart":9}"#
    ));
}

#[test]
fn each_member_problem_has_its_finding() {
    #[rustfmt::skip]
    let table = [
        (r#""size":79,"quota":100,"memory":74,"memoryLimit":100,"applied":4000"#, "Healthy 1"),
        (r#""size":80,"quota":0"#, "Healthy 1"),
        (r#""size":80,"quota":100"#, "Degraded 1 QuotaNearlyFull"),
        (r#""memory":75,"memoryLimit":100"#, "Degraded 1 MemoryHigh"),
        (r#""isMemoryShort":true"#, "Degraded 1 MemoryExhausted"),
        (r#""memory":5,"memoryOfOthers":60,"memoryLimit":100"#, "Healthy 1"),
        (r#""memory":5,"memoryOfOthers":80,"memoryLimit":100"#, "Healthy 1 MemoryShared"),
        (r#""memory":15,"memoryOfOthers":80,"memoryLimit":100"#, "Degraded 1 MemoryShared"),
        (r#""memory":70,"memoryOfOthers":9,"memoryLimit":100"#, "Degraded 1 MemoryHigh"),
        (r#""isDiskFull":true"#, "Degraded 0 DiskFull"),
        (r#""isDiskFull":true,"size":9,"quota":9"#, "Degraded 0 DiskFull"),
        (r#""isDiskStalled":true"#, "Degraded 0 DiskStalled"),
        (r#""servesPeers":false"#, "Degraded 0 PeerUrlUnreachable"),
        (r#""servesPeers":false,"advertisedPeerURLs":["a"]"#, "Degraded 0 PeerUrlOutdated"),
        (r#""servesPeers":true,"advertisedPeerURLs":["a"]"#, "Healthy 1"),
        (r#""isStarting":true"#, "Degraded 1 MemberWaiting"),
        (r#""notices":[{},{"isAdvice":true}]"#, "Degraded 1 MemberNotice MemberNotice"),
        (r#""backups":{"hasConflicts":true}"#, "Healthy 1 BackupsConflict"),
        (r#""backups":{"lost":{"timeline":1,"revision":"9","index":9}}"#, "Degraded 1 DataLost"),
        (r#""state":{"name":"withdrawn","reason":"new"}"#, "Degraded 1 MemberWithdrawn"),
        (r#""applied":3999"#, "Degraded 1 Lagging"),
        (r#""applied":3999,"servesReads":true"#, "Healthy 1"),
        (r#""leader":"0""#, "Degraded 0 MemberIsolated"),
        (r#""report":null"#, "Degraded 0 MemberUnreachable"),
        (r#""report":null,"clientURLs":[]"#, "Degraded 0 MemberUnstarted"),
        (r#""error":"refused""#, "Healthy 1 ClientUrlUnreachable"),
        (r#""isLearner":true"#, "Healthy 0 Learner"),
        (r#""isLearner":true,"applied":1"#, "Degraded 0 Lagging"),
        (r#""isQuarantined":true"#, "Degraded 0 Quarantined"),
        (r#""isDisputed":true"#, "Degraded 1 DataDisputed"),
        (r#""program":"Quorate 0.4.0""#, "Degraded 1 ReleaseTooOld"),
        (r#""program":"Quorate 0.4.0","notices":[{"topic":"old-release"}]"#, "Degraded 1 ReleaseTooOld"),
        (r#""notices":[{"topic":"old-release"}]"#, "Degraded 1 MemberNotice"),
        (r#""corruptFiles":2,"repairedFiles":1"#, "Degraded 1 FilesCorrupt"),
        (r#""corruptFiles":2,"repairedFiles":2"#, "Healthy 1 FilesRepaired"),
        (r#""syncSeconds":0.2,"roundTripSeconds":0.2"#, "Healthy 1 SlowDisk SlowNetwork"),
        (r#""certificateExpiry":1800000000"#, "Degraded 1 CertificateExpired"),
        (r#""certificateExpiry":1801209600"#, "Degraded 1 CertificateExpiring"),
        (r#""certificateExpiry":1801209601"#, "Healthy 1"),
        (r#""certificateExpiry":1800000030,"certificateLifetime":60"#, "Healthy 1"),
        (r#""certificateExpiry":1800000015,"certificateLifetime":60"#, "Degraded 1 CertificateExpiring"),
        (r#""certificateLifetime":60,"clientCertificates":[["a",1801209600],["b",1801209601]]"#, "Degraded 1 ClientCertificateExpiring"),
        (r#""backups":null"#, "Healthy 1 BackupsDisabled"),
        (r#""backups":{"error":"denied"}"#, "Degraded 1 BackupsFailing"),
        (r#""backups":{"corruption":"a gap"}"#, "Degraded 1 BackupsCorrupt"),
        (r#""backups":{"behindSeconds":61}"#, "Degraded 1 BackupsBehind"),
        (r#""backups":{"behindSeconds":300,"uploadIntervalSeconds":300}"#, "Healthy 1"),
    ];
    for (third, expected) in table {
        let overview = cluster(&format!("{{}},{{}},{{{third}}}"));
        assert_eq!(summary(&assess(overview, NOW)), expected, "{third}");
    }
}

#[test]
fn the_remedy_for_exhausted_memory_concerns_whoever_holds_most() {
    for (own, expected) in [(15, Remedy::SeparateMemory), (55, Remedy::ReclaimMemory)] {
        let others = 95 - own;
        let member = format!(
            r#"{{"isMemoryShort":true,"memory":{own},"memoryOfOthers":{others},"memoryLimit":100}}"#
        );
        let findings = assess(cluster(&member), NOW).assessment.findings;
        assert_eq!(findings[0].remedy, expected);
    }
}

#[test]
fn each_cluster_problem_has_its_finding() {
    #[rustfmt::skip]
    let table = [
        ("", "Unavailable - NoQuorum"),
        ("{}", "Healthy 0"),
        ("{},{}", "Healthy 0 EvenVoters"),
        ("{},{},{},{},{}", "Healthy 2"),
        (r#"{"backups":{}},{"isLearner":true,"isReadReplica":true,"backups":null}"#, "Healthy 0 ReplicaBackupsDiffer"),
        (r#"{"backups":{}},{"isLearner":true,"isReadReplica":true,"backups":{}}"#, "Healthy 0"),
        (r#"{"backups":null},{"isLearner":true,"isReadReplica":true,"backups":{}}"#, "Healthy 0 BackupsDisabled"),
        ("{},null", "Unavailable - NoQuorum MemberUnreachable"),
        (r#"{},null,{"isLearner":true}"#, "Unavailable - NoQuorum MemberUnreachable"),
        (r#"{"servesReads":true},null"#, "Degraded 0 MemberUnreachable"),
        ("null,{},{}", "Unavailable - NoLeader MemberUnreachable"),
        (r#"{},{"leader":"0"},{"leader":"0"}"#, "Unavailable - NoLeader"),
        (r#"{"report":{"program":"etcd 3.4.0"}},{},{}"#, "Healthy 1"),
        (r#"{"servesReads":false}"#, "Unavailable 0 ReadsFailing"),
        (r#"{"servesReads":true},{},{"servesReads":false}"#, "Degraded 0 ReadsFailing"),
        (r#"{"isMemoryShort":true}"#, "Unavailable 0 MemoryExhausted"),
        (r#"{},{"isDiskFull":true},{"notices":[{"topic":"data-disk"}]}"#, "Degraded 0 DiskFull MemberNotice"),
        (r#"{"isDiskFull":true},{},{"notices":[{"topic":"data-disk"}]}"#, "Unavailable 0 DiskFull MemberNotice"),
        (r#"{},{"isDiskFull":true},null"#, "Unavailable 0 DiskFull MemberUnreachable"),
        (r#"{},{"backups":null},{"backups":{}}"#, "Degraded 1 BackupsInconsistent"),
        (r#"{},{"backups":{"url":"a"}},{"backups":{"url":"b"}}"#, "Degraded 1 BackupsInconsistent"),
    ];
    for (members, expected) in table {
        assert_eq!(
            summary(&assess(cluster(members), NOW)),
            expected,
            "{members}"
        );
    }
}

#[test]
fn alarms_stop_writes_unless_they_quarantine_one_member() {
    #[rustfmt::skip]
    let table = [
        (r#"{"size":9,"quota":9}"#, alarm("NOSPACE", false), "Unavailable 1 NospaceAlarm"),
        ("{}", alarm("CORRUPT", false), "Unavailable 1 CorruptAlarm"),
        (r#"{"isQuarantined":true}"#, alarm("CORRUPT", false), "Degraded 0 Quarantined"),
        ("null", alarm("CORRUPT", true), "Degraded 0 Quarantined"),
    ];
    for (third, alarm, expected) in table {
        let mut overview = cluster(&format!("{{}},{{}},{third}"));
        overview.alarms.push(alarm);
        assert_eq!(summary(&assess(overview, NOW)), expected);
    }
}

#[test]
fn without_a_quorum_no_remedy_needs_one() {
    let mut overview = cluster(
        r#"{"isMemoryShort":true}, {"applied":9001}, null, null, {"report":null,"clientURLs":[]},
        {"applied":9002,"isQuarantined":true}, {"applied":9001,"isLearner":true}"#,
    );
    overview.alarms = vec![alarm("NOSPACE", false), alarm("CORRUPT", false)];
    let findings = assess(overview, NOW).assessment.findings;
    assert!(findings[0].advice.contains("host of m2,"), "{findings:?}");
    assert_eq!(findings.len(), 8);
    for finding in findings {
        let text = finding.advice + &finding.commands.concat();
        for word in ["etcdctl", "rejoin", "remove", "compact", "disarm"] {
            assert!(!text.contains(word), "{text}");
        }
    }
}

#[test]
fn names_and_urls_stay_data() {
    let overview = cluster(r#"{"name":"{1}","backups":{"url":"/a'; $(b)","corruption":"{0}"}}"#);
    let finding = &assess(overview, NOW).assessment.findings[0];
    assert_eq!(
        finding.message,
        "{1} has found corruption in the backups: {0}"
    );
    assert_eq!(
        finding.commands,
        [r"quorate backup verify --from='/a'\''; $(b)'"]
    );
}

/// The console's tests render the same file.
#[test]
fn the_sample_is_reproduced() {
    let text = include_str!("../testdata/overview.json");
    let assessed = assess(serde_json::from_str(text).unwrap(), NOW);
    assert_eq!(
        json!(assessed),
        serde_json::from_str::<Value>(text).unwrap()
    );
}

/// The file is an overview of the last release.
#[test]
fn every_field_of_a_released_member_is_preserved() {
    fn contains(new: &Value, old: &Value) -> bool {
        let has = |new: Option<&Value>, old| new.is_some_and(|new| contains(new, old));
        match old {
            Value::Object(fields) => fields.iter().all(|(name, old)| has(new.get(name), old)),
            Value::Array(items) => items
                .iter()
                .enumerate()
                .all(|(at, old)| has(new.get(at), old)),
            _ => new == old,
        }
    }
    let text = include_str!("../testdata/released.json");
    let new = json!(serde_json::from_str::<Overview>(text).unwrap());
    assert!(
        contains(&new, &serde_json::from_str(text).unwrap()),
        "{new}"
    );
}

/// A probe that member `id` of three has answered as etcd would.
fn answered(cluster_id: u64, id: u64) -> Probe {
    let header = pb::ResponseHeader {
        cluster_id,
        member_id: id,
        ..Default::default()
    };
    Probe {
        endpoint: format!("m{id}"),
        status: Some(pb::StatusResponse {
            header: Some(header),
            leader: 1,
            db_size: 900,
            ..Default::default()
        }),
        members: cluster("null,null,null").members,
        read: Some(Read::Served),
        ..Probe::default()
    }
}

#[test]
fn probes_are_combined_by_member_id() {
    fn hide_third(probes: &mut [Probe]) {
        probes[2] = Probe {
            advertiser: Some(Id(3)),
            ..answered(1, 1)
        };
    }
    fn metrics(lines: &str) -> Metrics {
        Metrics(format!("etcd_server_id{{server_id=\"1\"}} 1\n{lines}"))
    }
    fn failed(failure: Failure) -> Probe {
        Probe {
            endpoint: "elsewhere".into(),
            failure,
            ..Probe::default()
        }
    }
    const QUOTA: &str = "etcd_server_quota_backend_bytes 1e+03";
    type Change = fn(&mut Vec<Probe>);
    let table: [(&str, Change); _] = [
        ("Healthy 1", |_| {}),
        ("Healthy 1 Unreachable", |probes| {
            probes.insert(0, failed(Failure::Timeout))
        }),
        ("Degraded 1 DifferentClusters", |probes| {
            probes.push(answered(2, 1))
        }),
        ("Degraded 0 AddressTaken", |probes| {
            probes[2] = answered(2, 3)
        }),
        // Only the lineage IDs differ.
        ("Unavailable 0 RivalCluster", |probes| {
            for (probe, id) in probes.iter_mut().zip([5, 5, 6]) {
                let lineage = Lineage {
                    id,
                    event: Event::Founding,
                    start_revision: 1,
                    ..Lineage::default()
                };
                probe.overview = Some(Overview {
                    lineage: Some(lineage.encode()),
                    ..Overview::default()
                });
            }
        }),
        // A member that was restored alone serves only metrics, with its former ID.
        ("Unavailable 0 NewerCluster", |probes| {
            let restored = Neighbor {
                relation: Relation::Newer,
                listed: Some(Id(3)),
                ..Neighbor::default()
            };
            probes[0].overview = Some(Overview {
                neighbors: vec![restored],
                ..cluster("{},{},null")
            });
            let lines = "etcd_server_id{server_id=\"3\"} 1\netcd_server_has_leader 0";
            probes[2] = Probe {
                advertiser: Some(Id(3)),
                metrics: Metrics(lines.to_owned()),
                ..Probe::default()
            };
        }),
        // An emptied founder has the same IDs.
        ("Unavailable 0 RivalCluster", |probes| {
            probes[2].members.drain(..2);
            probes[2].status.as_mut().unwrap().leader = 3;
        }),
        ("Degraded 0 MemberUnreachable", |probes| hide_third(probes)),
        ("Healthy 1 ClientUrlUnreachable", |probes| {
            hide_third(probes);
            probes[0].overview = Some(cluster("{},{},{}"));
        }),
        ("Degraded 0 ClientUrlUnreachable", |probes| {
            hide_third(probes);
            probes[0].metrics = metrics(r#"etcd_network_active_peers{Local="1",Remote="3"} 1"#);
        }),
        ("Degraded 0 MemberIsolated", |probes| {
            probes.swap(0, 2);
            probes[0].members.pop();
            probes[0].status.as_mut().unwrap().leader = 0;
        }),
        ("Degraded 1 QuotaNearlyFull", |probes| {
            probes[0].metrics = metrics(QUOTA)
        }),
        ("Healthy 1", |probes| probes[1].metrics = metrics(QUOTA)),
        ("Degraded 0 Quarantined", |probes| {
            probes[0].status.as_mut().unwrap().errors = vec!["memberID:3 alarm:CORRUPT ".into()];
            probes[2].status.as_mut().unwrap().errors = vec!["memberID:3 alarm:CORRUPT ".into()];
            probes[2].read = Some(Read::OutOfService);
        }),
        ("Degraded 0 DiskStalled", |probes| {
            probes[2].read = Some(Read::OutOfService)
        }),
        ("Unknown - MembersUnknown", |probes| {
            probes.truncate(1);
            probes[0].members.clear();
        }),
        ("Unknown - AccessDenied", |probes| {
            *probes = vec![failed(Failure::Denied("no".into()))]
        }),
        ("Unknown - LoginUnavailable", |probes| {
            *probes = vec![failed(Failure::LoginTimeout)]
        }),
        ("Unavailable - NoLeader", |probes| {
            *probes = vec![failed(Failure::LoginTimeout)];
            probes[0].metrics = metrics("etcd_server_has_leader 0");
        }),
    ];
    for (expected, change) in table {
        let mut probes = vec![answered(1, 1), answered(1, 2), answered(1, 3)];
        change(&mut probes);
        assert_eq!(summary(&diagnose(&probes, NOW).state), expected);
    }
}

#[test]
fn the_witness_counts_toward_the_quorum_and_the_tolerance() {
    #[rustfmt::skip]
    let table = [
        ("{READY},{READY}", "Healthy 1"),
        (r#"{READY},{READY},{"isLearner":true}"#, "Healthy 1 Learner"),
        ("{ALONE},null", "Degraded 0 OnlyOneCopy MemberUnreachable"),
        ("{ALONE}", "Degraded 0 OnlyOneCopy"),
        (r#"{ALONE},{<out-of-sync>,"leader":"0"}"#, "Degraded 0 OnlyOneCopy MemberIsolated"),
        (r#"{ALONE},{READY,"isDiskFull":true}"#, "Degraded 0 OnlyOneCopy DiskFull"),
        (r#"{ALONE,"isDiskFull":true},{READY}"#, "Unavailable 0 DiskFull OnlyOneCopy"),
        ("{READY},{<unreachable>}", "Degraded 0 WitnessUnreachable"),
        ("{<missing>},{<corrupt>}", "Degraded 0 WitnessMissing WitnessCorrupt"),
        ("{READY},{<cold-start>}", "Degraded 0 WitnessNotReady"),
        ("{READY},{<from-a-later-release>}", "Degraded 0 WitnessNotReady"),
        (r#"{"applied":9001},{<retired>}"#, "Healthy 0 EvenVoters"),
        ("null,{READY}", "Unavailable - NoLeader MemberUnreachable"),
        ("null,{<out-of-sync>}", "Unavailable - NoQuorum WitnessOutOfSync MemberUnreachable"),
    ];
    for (members, expected) in table {
        let json = members
            .replace("READY", r#""witness":{"isReady":true}"#)
            .replace("ALONE", r#""witness":{"isAlone":true}"#)
            .replace('<', r#""witness":{"problem":""#)
            .replace('>', r#""}"#);
        assert_eq!(summary(&assess(cluster(&json), NOW)), expected, "{members}");
    }
}

#[test]
fn a_recovery_starts_from_a_learner_only_if_it_has_newer_data() {
    for (applied, source) in [(9000, "m2"), (9001, "m3")] {
        let members = format!(r#"null,{{"leader":"0"}},{{"isLearner":true,"applied":{applied}}}"#);
        let findings = assess(cluster(&members), NOW).assessment.findings;
        assert_eq!(findings[0].remedy, Remedy::Recover);
        assert_eq!(findings[0].values[3], source);
    }
}

#[test]
fn a_retired_witness_under_a_leader_warns_of_a_replaced_cluster() {
    let members = r#"{"witness":{"problem":"retired"}},{"witness":{"problem":"retired"}}"#;
    let findings = assess(cluster(members), NOW).assessment.findings;
    assert_eq!(findings[0].remedy, Remedy::CheckForRecovery);
}

#[test]
fn a_witness_is_suggested_only_to_two_quorate_members() {
    for (second, expected) in [("Quorate", true), ("etcd 3.6.0", false)] {
        let members = format!(r#"{{"program":"Quorate 1"}},{{"program":"{second}"}}"#);
        let findings = assess(cluster(&members), NOW).assessment.findings;
        assert_eq!(findings[0].remedy, Remedy::AddMember);
        let suggests = |finding: &Finding| finding.advice.contains("witness add");
        assert_eq!(findings.iter().any(suggests), expected);
    }
}

#[test]
fn a_slow_login_beside_a_leader_suggests_no_recovery() {
    let probe = Probe {
        failure: Failure::LoginTimeout,
        metrics: Metrics("etcd_server_has_leader 1".to_owned()),
        ..Probe::default()
    };
    assert_eq!(
        json!(diagnose(&[probe], NOW))["findings"][0]["remedy"],
        "check-load"
    );
}

#[test]
fn metrics_alone_explain_every_witness_problem() {
    let reasons = "unreachable missing corrupt foreign retired record-rolled-back \
        disk-rolled-back out-of-sync cold-start";
    for reason in reasons.split(' ') {
        let probe = Probe {
            failure: Failure::LoginTimeout,
            metrics: Metrics(format!(
                "etcd_server_id{{server_id=\"1\"}} 1\netcd_server_has_leader 0\n\
                 quorate_memory_limit_bytes 1\nquorate_witness_enabled 1\n\
                 quorate_witness_problem{{reason=\"inactive\"}} 0\n\
                 quorate_witness_problem{{reason=\"{reason}\"}} 1"
            )),
            ..Probe::default()
        };
        let report = json!(diagnose(&[probe], NOW));
        assert_eq!(report["health"], "unavailable");
        assert_eq!(report["findings"][0]["kind"], format!("witness-{reason}"));
    }
}

#[test]
fn a_neighbor_is_reported_once_and_a_drill_leaves_its_source_healthy() {
    for (relation, listed, expected) in [
        ("newer", None, "Healthy 1 NewerCluster"),
        ("newer", Some("3"), "Unavailable 0 NewerCluster"),
        ("older", None, "Unavailable 1 OlderCluster"),
        ("rival", None, "Unavailable 1 RivalCluster"),
        ("untrusted", None, "Unavailable 1 UntrustedCluster"),
        ("untrusted", Some("3"), "Degraded 0 UntrustedMember"),
        ("distrusting", Some("3"), "Unavailable 0 CaRetired"),
        ("duplicate", None, "Degraded 1 DuplicateMember"),
        ("unrelated", None, "Healthy 1"),
        ("unrelated", Some("3"), "Degraded 0 AddressTaken"),
    ] {
        let member = json!({ "neighbors": [{ "url": "u", "cluster": "9", "relation": relation, "listed": listed }] });
        let third = listed.map_or("{}", |_| "null");
        assert_eq!(
            summary(&assess(cluster(&format!("{member},{member},{third}")), NOW)),
            expected
        );
    }
}

#[test]
fn a_conflict_has_both_revisions_and_both_choices_and_no_other_commands() {
    let members = r#"{"neighbors":[{"url":"u","cluster":"9","relation":"newer","listed":"3","revision":"4","endpoints":["e"]}]},null,null"#;
    let state = assess(cluster(members), NOW);
    assert_eq!(
        summary(&state),
        "Unavailable - NewerCluster NoQuorum MemberUnreachable"
    );

    let (conflict, others) = state.assessment.findings.split_first().unwrap();
    let rejoin = "quorate rejoin --set-aside --discard-writes";
    assert!(
        conflict
            .message
            .ends_with("revision 4, and this cluster at 7.")
    );
    assert_eq!(conflict.commands[1], rejoin);
    assert_eq!(
        conflict.alternative.as_ref().unwrap().commands[1],
        format!("{rejoin} --endpoints=e")
    );
    assert!(others.iter().all(|finding| finding.commands.is_empty()));
}

#[test]
fn the_remedy_fits_the_installation_and_the_cause() {
    use Remedy::*;
    let (lost, quarantined) = (r#""report":null"#, r#""isQuarantined":true"#);
    #[rustfmt::skip]
    let table = [
        ("service", lost, RestartOrReplace, "systemctl restart etcd"),
        ("directory", lost, RestartOrReplace, "quorate join --dir <its directory>"),
        ("auto", lost, RestartOrEmpty, "systemctl restart etcd"),
        ("from-a-later-release", lost, RestartOrRejoin, "systemctl restart etcd"),
        ("service", quarantined, Rejoin, "quorate join --set-aside"),
        ("directory", quarantined, Rejoin, "kill 7 && flock '/a b' true; quorate join --dir '/a b' --set-aside"),
        ("stateful-set", quarantined, Rejoin, "kubectl --namespace n exec m3 -- quorate rejoin --set-aside"),
        ("service", r#""error":"certificate has expired or is not yet valid","report":null"#, CheckClock, ""),
        ("static", r#""backups":{"error":"no","obstacle":"foreign"}"#, SeparateRepository, ""),
    ];
    for (setup, third, remedy, commands) in table {
        let own =
            format!(r#""installation":{{"setup":"{setup}","dir":"/a b","pid":7,"namespace":"n"}}"#);
        let findings = assess(cluster(&format!("{{{own}}},{{}},{{{own},{third}}}")), NOW)
            .assessment
            .findings;
        assert_eq!(
            (findings[0].remedy, &*findings[0].commands.join("; ")),
            (remedy, commands)
        );
    }
}

#[test]
fn a_member_outside_the_unit_gets_no_systemctl_command() {
    let own = r#""installation":{"lacksUnit":true}"#;
    let members = format!(r#"{{{own}}},{{}},{{}},null,{{{own},"isQuarantined":true}}"#);
    let findings = assess(cluster(&members), NOW).assessment.findings;
    let commands: Vec<_> = findings.iter().flat_map(|found| &found.commands).collect();
    assert!(
        matches!(commands[..], [only] if only.starts_with("quorate rejoin")),
        "{commands:?}"
    );
}

#[test]
fn a_retired_witness_rules_out_a_second_recovery() {
    let members = r#"null,{"leader":"0","witness":{"problem":"retired"}}"#;
    let findings = assess(cluster(members), NOW).assessment.findings;
    assert_eq!(findings[0].remedy, Remedy::ResolveConflictFirst);
}

#[test]
fn all_findings_name_the_same_member_for_a_recovery() {
    let members = r#"null,{"leader":"0","witness":{"problem":"out-of-sync"}},{"isLearner":true,"applied":9001}"#;
    let findings = assess(cluster(members), NOW).assessment.findings;
    assert!(
        findings[0].advice.contains("host of m3") && findings[1].advice.contains("on m3"),
        "{findings:?}"
    );
}

#[test]
fn a_removal_must_leave_a_quorum_that_can_acknowledge() {
    let state = assess(cluster(r#"{},{},{"isDiskFull":true}"#), NOW);
    assert_eq!(json!(state)["failuresToleratedWithout"], json!({ "3": 0 }));
}

#[test]
fn equal_ids_mean_separate_clusters_only_in_different_processes() {
    let sole = |name: &str, metrics: &str| {
        let mut probe = answered(1, 1);
        probe.members.truncate(1);
        probe.members[0].name = name.to_owned();
        probe.metrics = Metrics(metrics.to_owned());
        probe
    };
    let started =
        |at| format!("etcd_server_id{{server_id=\"1\"}} 1\nprocess_start_time_seconds {at}");
    for (second, expected) in [
        (sole("a", &started(5)), "Healthy 0"),
        // A proxy.
        (sole("a", "process_start_time_seconds 9"), "Healthy 0"),
        (sole("a", &started(9)), "Unavailable 0 RivalCluster"),
        (sole("b", &started(5)), "Unavailable 0 RivalCluster"),
    ] {
        let probes = [sole("a", &started(5)), second];
        assert_eq!(summary(&diagnose(&probes, NOW).state), expected);
    }
}

#[test]
fn a_connection_error_suggests_no_recovery() {
    let untrusted = "x509: certificate signed by unknown authority";
    let unknown_ca = Some(crate::ConnectionError::UnknownCa);
    for (failure, hint) in [
        (Failure::Timeout, "firewall"),
        (Failure::Other("connection refused".into()), "is running"),
        (Failure::Other(untrusted.into()), "--cacert"),
        (Failure::Connection(unknown_ca, "any".into()), "--cacert"),
        (Failure::Connection(None, untrusted.into()), "is running"),
    ] {
        let probe = Probe {
            failure,
            ..Probe::default()
        };
        let advice = &diagnose(&[probe], NOW).state.assessment.findings[0].advice;
        assert!(
            advice.contains(hint) && !advice.contains("recover"),
            "{advice}"
        );
    }
    let relayed = assess(
        cluster(&format!(r#"{{}},{{}},{{"error":"{untrusted}"}}"#)),
        NOW,
    );
    assert_eq!(relayed.assessment.findings[0].remedy, Remedy::TrustCa);
}

#[test]
fn an_open_port_and_disabled_compaction_are_advice() {
    for (is_open, retention, expected) in [
        (true, "1h0m0s", "Healthy 0 AuthenticationDisabled"),
        (false, "0", "Healthy 0 CompactionDisabled"),
    ] {
        let settings = json!({ "ETCD_AUTO_COMPACTION_RETENTION": retention });
        let member = json!({ "isOpen": is_open, "settings": settings }).to_string();
        assert_eq!(summary(&assess(cluster(&member), NOW)), expected);
    }
}

#[test]
fn every_reason_of_a_stopped_or_waiting_member_is_reported() {
    for reason in Reason::ALL
        .into_iter()
        .filter(|it| *it != Reason::Requested)
    {
        let stopped = Probe {
            local: Some(Local {
                cause: Some(reason.into()),
                ..Local::default()
            }),
            ..Probe::default()
        };
        let waiting = Probe {
            waiting: Some(Waiting {
                state: Some(MemberState::Waiting(reason)),
                ..Waiting::default()
            }),
            ..Probe::default()
        };
        let expected = remedy(&reason.into(), &Installation::default());

        for probe in [stopped, waiting] {
            // Alone, it cannot know that a quorum is missing, so the remedy stays.
            for probes in [
                vec![probe.clone()],
                vec![
                    Probe {
                        advertiser: Some(Id(3)),
                        ..probe
                    },
                    answered(1, 1),
                    answered(1, 2),
                ],
            ] {
                let result = diagnose(&probes, NOW).state.assessment;
                assert_ne!(result.health, Health::Healthy);
                assert_eq!(result.findings[0].reason, Some(reason));
                assert_eq!(result.findings[0].commands, expected.commands);
            }
        }
    }
}

#[test]
fn the_log_and_not_the_applied_index_shows_the_latest_data() {
    let members = r#"null,null,null,{"lastEntry":[2,9005]},{"lastEntry":[2,9001],"applied":9001}"#;
    let findings = assess(cluster(members), NOW).assessment.findings;
    assert_eq!(findings[0].values[3], "m4");
}

#[test]
fn an_empty_directory_is_a_loss_only_if_the_member_has_started() {
    let empty = Probe {
        advertiser: Some(Id(3)),
        local: Some(Local {
            lacks_data: true,
            peer_urls: vec!["m3".into()],
            ..Local::default()
        }),
        ..Probe::default()
    };
    let mut probes = [answered(1, 1), answered(1, 2), empty];
    let first_remedy = |probes: &[Probe]| diagnose(probes, NOW).state.assessment.findings[0].remedy;
    assert_eq!(first_remedy(&probes), Remedy::RestartOrRejoin);

    probes[0].members[2].peer_urls = vec!["m3".into()];
    assert_eq!(first_remedy(&probes), Remedy::Rejoin);

    probes[0].members[2].client_urls.clear();
    assert_eq!(first_remedy(&probes), Remedy::StartOrRemove);
}

#[test]
fn a_follower_without_a_quorum_reports_no_failing_backups() {
    let members = r#"null,null,{"leader":"0","backups":{"error":"no upload of the leader"}}"#;
    assert_eq!(
        summary(&assess(cluster(members), NOW)),
        "Unavailable - NoQuorum MemberUnreachable MemberUnreachable"
    );
}
