//! Tests of alarms: the requests that they block, and a member that is out of service.

use crate::common::{Member, alarm, assert_refused, conf_change, delete, put, range, refused, txn};
use proto::error;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::raftpb::ConfChangeType;
use state::{Fact, Params, Response};

#[test]
fn without_space_only_what_adds_data_is_refused() {
    let mut member = Member::new();
    member.grant(5, 60);
    member.put("a", "1");
    let applied = member.request(&alarm(1, 3, pb::AlarmType::Nospace));
    assert_eq!(applied.facts, [Fact::AlarmRaised { member: 3, kind: 1 }]);
    assert!(
        member
            .request(&alarm(1, 3, pb::AlarmType::Nospace))
            .facts
            .is_empty(),
        "it was on already"
    );
    let adding = [
        put("b", "1", 0),
        txn(
            vec![],
            vec![],
            vec![txn(vec![], vec![put("b", "1", 0)], vec![])],
        ),
    ];
    for request in adding {
        assert_refused(&mut member, request, &error::NO_SPACE);
    }
    assert_eq!(refused(&member.grant(6, 60)), error::NO_SPACE.text);
    assert_eq!(
        refused(&member.op(txn(vec![], vec![delete("a", "")], vec![]))),
        "not refused"
    );
    assert_eq!(refused(&member.compact(2)), "not refused");
    assert_eq!(refused(&member.revoke(5)), "not refused");
    member.checkpoint();
    member.restart();
    assert_eq!(
        refused(&member.put("b", "1")),
        error::NO_SPACE.text,
        "an alarm survives a restart"
    );
    assert_eq!(
        member.request(&alarm(2, 3, pb::AlarmType::Nospace)).facts,
        [Fact::AlarmCleared { member: 3, kind: 1 }]
    );
    assert_eq!(refused(&member.put("b", "1")), "not refused");
}

/// A member whose data differs from that of the others is marked. The mark changes no other entry,
/// because members of etcd don't have it.
#[test]
fn a_quarantined_member_stops_nobody_else() {
    let mut member = Member::new();
    let none = pb::AlarmType::None;
    let unknown = member.request(&alarm(1, 99, none));
    assert!(unknown.facts.is_empty(), "there is no such member");
    let id = 3;
    let context = r#"{"id":3,"peerURLs":["http://c:1"]}"#;
    let add = ConfChangeType::ConfChangeAddNode;
    conf_change(&mut member, add, id, context);
    let other = r#"{"id":4,"peerURLs":["http://d:1"]}"#;
    conf_change(&mut member, add, 4, other);
    let applied = member.request(&alarm(1, id, none));
    let mark = |is_on| Fact::Quarantine { member: id, is_on };
    assert_eq!(applied.facts, [mark(true)]);
    assert_eq!(refused(&member.put("a", "1")), "not refused");
    member.checkpoint();
    member.restart();
    let view = member.state.view();
    assert!(view.alarms().is_quarantined(id), "it survives a restart");
    let rows = |is_for_etcd: bool| {
        let mut count = 0;
        let visit = |bucket: &'static str, _: &[u8], _: &[u8]| {
            count += usize::from(bucket == "alarm");
            std::ops::ControlFlow::Continue(())
        };
        if is_for_etcd {
            view.rows(visit).expect("sound data");
        } else {
            view.all_rows(visit).expect("sound data");
        }
        count
    };
    assert_eq!((rows(true), rows(false)), (0, 1));
    assert!(member.request(&alarm(2, id, none)).facts.is_empty());
    let released = member.request(&alarm(2, id, pb::AlarmType::Corrupt));
    assert_eq!(released.facts, [mark(false)]);
    assert!(member.state.view().alarms().get(0).is_empty());
    member.request(&alarm(1, id, none));
    let remove = ConfChangeType::ConfChangeRemoveNode;
    let removed = conf_change(&mut member, remove, id, "");
    assert!(removed.facts.contains(&mark(false)), "the id never returns");
}

#[test]
fn with_corrupt_data_nearly_everything_is_refused() {
    let mut member = Member::new();
    member.grant(5, 60);
    member.request(&alarm(1, 0, pb::AlarmType::Corrupt));
    for request in [
        put("a", "1", 0),
        delete("a", ""),
        txn(vec![], vec![], vec![]),
        Request::RequestRange(range("a", "")),
    ] {
        assert_refused(&mut member, request, &error::CORRUPT);
    }
    for applied in [member.compact(1), member.grant(6, 60), member.revoke(5)] {
        assert_eq!(refused(&applied), error::CORRUPT.text);
    }
}

#[test]
fn alarms_take_strange_requests_calmly() {
    let mut member = Member::new();
    assert_eq!(
        refused(&member.request(&alarm(34, 0, pb::AlarmType::Nospace))),
        error::UNKNOWN_METHOD.text
    );
    let Ok(Response::Alarm(response)) = member.request(&alarm(1, 1, pb::AlarmType::None)).outcome
    else {
        panic!("refused")
    };
    assert!(response.alarms.is_empty());
    member.request(&alarm(1, 1, pb::AlarmType::Nospace));
    let Ok(Response::Alarm(response)) = member.request(&alarm(0, 0, pb::AlarmType::None)).outcome
    else {
        panic!("refused")
    };
    assert_eq!(
        response.alarms,
        [pb::AlarmMember {
            member_id: 1,
            alarm: 1
        }]
    );
}

#[test]
fn a_write_over_the_quota_is_done_and_answered_no_space() {
    let mut member = Member::with(Params {
        quota_bytes: Some(1000),
        ..Params::default()
    });
    member.put("a", "1");
    let applied = member.put("b", &"v".repeat(2000));
    assert_eq!(
        (refused(&applied), applied.facts),
        (error::NO_SPACE.text, vec![Fact::QuotaExceeded])
    );
    assert_eq!(applied.events.len(), 1);
    assert_eq!(member.state.view().revision(), 3);
    assert_eq!(
        member.grant(9, 60).facts,
        [Fact::LeaseGranted { id: 9, ttl_s: 60 }, Fact::QuotaExceeded]
    );
    assert_eq!(refused(&member.delete("b", "")), "not refused");
    member.request(&alarm(1, 3, pb::AlarmType::Nospace));
    assert!(
        member.put("c", "1").facts.is_empty(),
        "the alarm is on already"
    );
}
