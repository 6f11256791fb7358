//! The cases that need no running cluster. The simulator has the others.

use super::*;
use crate::startup::Waits;
use crate::{Applicant, LogReport, PeerStatus, RemoteCluster};

const LATE: Duration = Duration::from_secs(60);

fn url(id: u64) -> String {
    format!("http://m{id}:2380")
}

fn members() -> Vec<Member> {
    let member = |id| Member {
        id,
        peer_urls: Some(vec![url(id)]),
        ..Member::default()
    };
    (1..=5).map(member).collect()
}

fn machine(forces: bool) -> Startup {
    Startup::new(Options {
        data_dir: String::new(),
        own_urls: vec![url(1)],
        configured_urls: Vec::new(),
        joins: false,
        is_automatic: false,
        forces,
        is_first_start: true,
        expects_peers: true,
        token_hash: None,
        repository: None,
        waits: Waits {
            election: LATE,
            new_force: LATE,
            leftover_force: LATE,
            silence: LATE,
            election_timeout: LATE,
        },
        endpoints: |_| Vec::new(),
    })
}

/// The decision of the empty founder 1 of five. Each letter is a peer: empty, new, replaying,
/// listing the founder as started, doing so with other IDs, or down.
fn founder(peers: &str, is_fenced: bool, now: Duration) -> Request {
    let status = |letter: char| {
        let mut found = RemoteCluster {
            id: 7,
            members: members(),
            ..RemoteCluster::default()
        };
        match letter {
            'e' => return PeerStatus::Applicant(Applicant::default()),
            'n' => return PeerStatus::Member(found),
            'r' => {
                found.log = Some(LogReport {
                    is_replaying: true,
                    ..LogReport::default()
                });
                return PeerStatus::Member(found);
            }
            's' => {}
            'o' => {
                found.id = 8;
                found.members[0].id = 9;
            }
            _ => return PeerStatus::Stopped(String::new()),
        }
        found.members[0].client_urls = vec![String::new()];
        PeerStatus::Member(found)
    };
    let survey = Survey((2..).map(url).zip(peers.chars().map(status)).collect());

    let mut markers = Markers::default();
    markers.fence = is_fenced.then(|| Fence::new(1, Reason::DataLost.into()));
    let beginning = Beginning {
        identity: Identity {
            cluster_id: 7,
            member_id: 1,
        },
        members: members(),
        is_vetted: false,
    };
    let mut machine = machine(false);
    let _ = machine.step(
        Duration::ZERO,
        markers.clone(),
        Input::Identified(beginning),
    );
    machine.step(now, markers, Input::Surveyed(survey)).request
}

#[test]
fn an_empty_member_is_refused_by_a_response_and_released_by_responses() {
    for (peers, is_fenced, opens) in [
        ("----", false, true),
        ("nnns", false, false),
        ("eeeo", false, false),
        ("----", true, false),
        ("eee-", true, false),
        ("eeer", true, false),
        ("rrrr", true, false),
        ("eeee", true, true),
        ("eeen", true, true),
        ("nnn-", true, true),
    ] {
        match founder(peers, is_fenced, LATE) {
            Request::Open(_) if opens => {}
            Request::Stop(cause) if !opens => assert_eq!(cause.reason, Reason::DataLost),
            other => panic!("{peers}, fenced: {is_fenced}: {other:?}"),
        }
    }
    assert!(matches!(
        founder("----", true, Duration::ZERO),
        Request::Pause(_)
    ));
}

#[test]
fn a_repair_and_a_forced_start_are_each_tried_once() {
    let step =
        |machine: &mut Startup, input: Input| machine.step(LATE, Markers::default(), input).request;
    let corrupt = || Input::Opened(Err(OpenFailure::Repairable(Reason::Corrupt.into())));
    let backup = || Input::Opened(Err(OpenFailure::Backup(Reason::OnlyBackup.into())));
    assert!(matches!(
        step(&mut machine(true), Input::Start),
        Request::Stop(_)
    ));
    assert!(matches!(
        step(&mut machine(false), backup()),
        Request::Stop(_)
    ));

    let mut forced = machine(true);
    assert!(matches!(step(&mut forced, corrupt()), Request::Repair));
    assert!(matches!(step(&mut forced, corrupt()), Request::Stop(_)));
    assert!(matches!(step(&mut forced, backup()), Request::Force { .. }));
    assert!(matches!(step(&mut forced, backup()), Request::Stop(_)));
}
