//! `/v2/stats`: what monitoring agents read of a member.
//!
//! Source: upstream 3.4 `etcdserver/api/v2stats/`.

use std::time::{Duration, SystemTime};

use http::{Method, Response, StatusCode};
use member::Member;
use member::peer::metrics::Appends;
use state::membership::id_to_hex;
use state::v2;
use transport::grpc::body::Body;

use super::context::RequestContext;
use super::responses;
use crate::http::wrong_method;

/// Time over which rates are measured. The client waits for it.
const SAMPLE: Duration = Duration::from_millis(200);

/// Answers a path below `/v2/stats`. `None`: there is no such path.
pub(crate) async fn answer(context: &RequestContext<'_>) -> Option<Response<Body>> {
    let kind = context.path.strip_prefix(b"/v2/stats/")?;
    if !matches!(kind, b"self" | b"leader" | b"store") {
        return None;
    }
    if context.method != Method::GET {
        return Some(wrong_method("GET"));
    }
    let member = context.member();
    Some(match kind {
        b"self" => responses::json(own(member).await),
        b"store" => responses::json(store(member)),
        _ if member.raft.get().is_leader => responses::json(followers(member)),
        _ => responses::message(StatusCode::FORBIDDEN, "not current leader"),
    })
}

fn store(member: &Member) -> Vec<u8> {
    let view = member.view.load();
    let mut counters = *view.v2().counters();
    let metrics = member.metrics.calls().v2;
    counters.gets.succeeded += metrics.reads_succeeded();
    counters.gets.failed += metrics.reads_failed();
    let mut body = Vec::new();
    v2::write_counters(&mut body, &counters, member.v2_watchers().count());
    body
}

async fn own(member: &Member) -> Vec<u8> {
    let before = appends(member);
    let rates = if before == Default::default() {
        Default::default()
    } else {
        tokio::time::sleep(SAMPLE).await;
        rates(before, appends(member))
    };

    let now = SystemTime::now();
    let view = member.view.load();
    let name = view.members().members.get(&member.member_id);
    let raft = member.raft.get();
    let (leader, since) = member.raft.leader_since();
    let since = since.unwrap_or(member.started);
    let led = now.duration_since(since).unwrap_or_default();

    let mut body = b"{\"name\":".to_vec();
    v2::write_string(&mut body, name.map_or("", |member| &member.name).as_bytes());
    let state = match (raft.is_leader, raft.is_candidate) {
        (true, _) => "StateLeader",
        (_, true) => "StateCandidate",
        _ => "StateFollower",
    };
    let id = id_to_hex(member.member_id);
    body.extend(format!(",\"id\":\"{id}\",\"state\":\"{state}\",\"startTime\":\"").into_bytes());
    v2::write_time(&mut body, unix_ns(member.started));

    let leader = if leader == 0 {
        String::new()
    } else {
        id_to_hex(leader)
    };
    let info = format!(
        "\",\"leaderInfo\":{{\"leader\":\"{leader}\",\"uptime\":\"{}\",\"startTime\":\"",
        go::show_elapsed(led)
    );
    body.extend(info.into_bytes());
    v2::write_time(&mut body, unix_ns(since));
    body.extend(b"\"}");

    let now = appends(member);
    let kinds = [
        ("recv", now.received, rates.received),
        ("send", now.sent, rates.sent),
    ];
    for (kind, total, rate) in kinds {
        body.extend(format!(",\"{kind}AppendRequestCnt\":{}", total.count).into_bytes());
        for (name, rate) in [("PkgRate", rate.count), ("BandwidthRate", rate.bytes)] {
            if rate > 0 {
                body.extend(format!(",\"{kind}{name}\":{rate}").into_bytes());
            }
        }
    }
    body.push(b'}');
    body
}

/// Messages with entries in both directions.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Traffic {
    sent: Amount,
    received: Amount,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Amount {
    count: u64,
    bytes: u64,
}

fn appends(member: &Member) -> Traffic {
    let mut traffic = Traffic::default();
    let add = |amount: &mut Amount, appends: &Appends| {
        amount.count += appends.count.get();
        amount.bytes += appends.bytes.get();
    };
    for (_, _, metrics) in member.peer_traffic() {
        add(&mut traffic.sent, &metrics.appends_sent);
        add(&mut traffic.received, &metrics.appends_received);
    }
    traffic
}

/// Per second.
fn rates(before: Traffic, after: Traffic) -> Traffic {
    let per_second =
        |before: u64, after: u64| after.saturating_sub(before) * 1_000 / SAMPLE.as_millis() as u64;
    let rate = |before: Amount, after: Amount| Amount {
        count: per_second(before.count, after.count),
        bytes: per_second(before.bytes, after.bytes),
    };
    Traffic {
        sent: rate(before.sent, after.sent),
        received: rate(before.received, after.received),
    }
}

/// Latency and message counts of each other member, as measured by this leader.
fn followers(member: &Member) -> String {
    let each = member.peer_traffic().into_iter().map(|(id, _, metrics)| {
        let times = metrics.appends_sent.times();
        format!(
            "\"{}\":{{\"latency\":{{\"current\":{},\"average\":{},\"standardDeviation\":{},\
             \"minimum\":{},\"maximum\":{}}},\"counts\":{{\"fail\":{},\"success\":{}}}}}",
            id_to_hex(id),
            times.current_ms,
            times.average_ms(),
            times.deviation_ms(),
            times.minimum_ms,
            times.maximum_ms,
            metrics.sent_failures.get(),
            metrics.appends_sent.count.get(),
        )
    });
    let mut each: Vec<String> = each.collect();
    each.sort();
    let leader = id_to_hex(member.member_id);
    format!(
        "{{\"leader\":\"{leader}\",\"followers\":{{{}}}}}",
        each.join(",")
    )
}

fn unix_ns(time: SystemTime) -> i64 {
    let time = time
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    i64::try_from(time.as_nanos()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_shown_as_in_go() {
        for (ms, expected) in [
            (0, "0s"),
            (5, "5ms"),
            (12_500, "12.5s"),
            (60_000, "1m0s"),
            (3_600_001, "1h0m0.001s"),
        ] {
            assert_eq!(go::show_elapsed(Duration::from_millis(ms)), expected);
        }
    }

    #[test]
    fn rates_are_per_second() {
        let amount = |count, bytes| Amount { count, bytes };
        let traffic = |sent| Traffic {
            sent,
            received: amount(0, 0),
        };
        let rates = rates(traffic(amount(10, 100)), traffic(amount(12, 300)));
        assert_eq!(rates, traffic(amount(10, 1_000)));
    }
}
