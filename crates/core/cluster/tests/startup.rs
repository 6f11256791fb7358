//! The start of an old member beside a copy of its cluster. It may run only if another voter shows
//! that its own cluster is working.

use std::time::Duration;

use cluster::identity::{Event, Lineage, Process};
use cluster::startup::{
    Circumstances, Effect, Input, Markers, Options, Output, Request, Startup, Stored, Waits,
};
use cluster::state::Reason;
use cluster::{LogReport, PeerStatus, RemoteCluster, Survey};
use state::lineage::Parent;
use state::membership::Member;

const CLUSTER_ID: u64 = 7;
const OLD_LINEAGE_ID: u64 = 10;

/// A member that is joining the restored cluster has the same cluster ID, and no lineage yet.
#[test]
fn a_member_that_is_still_joining_does_not_end_the_wait_beside_a_restore() {
    let joining = RemoteCluster {
        members: Vec::new(),
        lineage: None,
        ..old_voter(false)
    };
    let output = start_beside(joining, copy(Event::Restore));
    assert!(matches!(output.request, Request::Pause(_)), "{output:?}");
    assert_eq!(reason(&output), Some(Reason::BesideRestore));

    let output = start_beside(old_voter(false), copy(Event::Restore));
    assert!(matches!(output.request, Request::Run { .. }), "{output:?}");
    assert_eq!(reason(&output), None);
}

/// Each member that a forced start has removed runs for a moment before it exits. Two of them must
/// not resume the old lineage.
#[test]
fn after_a_forced_start_only_a_voter_with_a_leader_shows_that_the_old_cluster_works() {
    for (has_leader, expected) in [(false, Some(Reason::Removed)), (true, None)] {
        let forced = RemoteCluster {
            has_removed: true,
            ..copy(Event::Force)
        };
        let output = start_beside(old_voter(has_leader), forced);
        assert!(matches!(output.request, Request::Run { .. }), "{output:?}");
        assert_eq!(reason(&output), expected);
    }
}

/// Starts member 1 of the old lineage. The arguments respond at the addresses of members 2 and 3.
fn start_beside(second: RemoteCluster, third: RemoteCluster) -> Output<Request> {
    let stored = Stored {
        process: Process {
            member_id: 1,
            ..old_voter(false).process()
        },
        members: members(),
        committed: (20, 2),
        ..Stored::default()
    };
    let responses = [(url(2), second), (url(3), third)];
    let survey = responses.map(|(url, found)| (url, PeerStatus::Member(found)));

    let mut startup = Startup::new(options());
    let mut step = |input| startup.step(Duration::ZERO, Markers::default(), input);
    let opened = Input::Opened(Ok((Box::new(stored), Circumstances::default())));
    assert!(matches!(step(opened).request, Request::Survey(_)));
    let surveyed = Input::Surveyed(Survey(survey.into()));
    assert!(matches!(step(surveyed).request, Request::Locate(_)));
    step(Input::Located(true))
}

/// The reason why the member does not serve.
fn reason(output: &Output<Request>) -> Option<Reason> {
    output.effects.iter().find_map(|effect| match effect {
        Effect::Wait(Some(cause)) => Some(cause.reason),
        _ => None,
    })
}

/// Member 2 of the old lineage.
fn old_voter(has_leader: bool) -> RemoteCluster {
    let lineage = Lineage {
        id: OLD_LINEAGE_ID,
        ..Lineage::default()
    };
    response(2, has_leader, lineage)
}

/// Member 3, in a lineage that `event` has made from the old one.
fn copy(event: Event) -> RemoteCluster {
    let lineage = Lineage {
        id: OLD_LINEAGE_ID + 1,
        event,
        parents: vec![Parent {
            id: OLD_LINEAGE_ID,
            revision: 5,
        }],
        ..Lineage::default()
    };
    response(3, true, lineage)
}

fn response(member_id: u64, has_leader: bool, lineage: Lineage) -> RemoteCluster {
    RemoteCluster {
        id: CLUSTER_ID,
        members: members(),
        log: Some(LogReport {
            member_id,
            has_leader,
            ..LogReport::default()
        }),
        lineage: Some(lineage),
        ..RemoteCluster::default()
    }
}

fn members() -> Vec<Member> {
    let member = |id| Member {
        id,
        peer_urls: Some(vec![url(id)]),
        ..Member::default()
    };
    (1..=3).map(member).collect()
}

fn url(id: u64) -> String {
    format!("http://m{id}:2380")
}

fn options() -> Options {
    let wait = Duration::from_secs(60);
    Options {
        data_dir: String::new(),
        own_urls: vec![url(1)],
        configured_urls: Vec::new(),
        joins: false,
        is_automatic: false,
        forces: false,
        is_first_start: true,
        expects_peers: true,
        token_hash: None,
        repository: None,
        waits: Waits {
            election: wait,
            new_force: wait,
            leftover_force: wait,
            silence: wait,
            election_timeout: wait,
        },
        endpoints: |_| Vec::new(),
    }
}
