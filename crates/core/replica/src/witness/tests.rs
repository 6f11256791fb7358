//! Single decisions of the protocol and its timers. The model check and the simulator combine them.

use super::timers::Timers;
use super::*;

const WITNESS: u64 = 9;
const ALONE: Context = Context {
    role: Role::Leader,
    term: 3,
    is_term_durable: true,
    last: (42, 3),
    durable: (42, 3),
    committed: 42,
    partner: None,
    is_partner_late: true,
};

fn read(record: Record) -> Response {
    Response::Read(Stored {
        record,
        version: String::new(),
        modified: String::new(),
    })
}

/// Member 1 as the holder, and its record.
fn holder() -> (Protocol, Record) {
    let mut protocol = Protocol::new(1, WITNESS, Startup::default());
    protocol.begin();
    let Some(Request::Write { record, .. }) = protocol.handle(&ALONE, read(Record::new(WITNESS)))
    else {
        panic!("a leader without a partner claims the record");
    };
    protocol.handle(&ALONE, Response::Written);
    protocol.handle(&ALONE, read(record.clone()));
    (protocol, record)
}

#[test]
fn a_hold_ends_only_if_the_record_may_have_been_retired() {
    for (response, continues) in [
        (read(Record::new(WITNESS + 1)), false),
        (Response::MissingAfterSilence, false),
        (Response::Missing, true),
        (Response::Corrupt, true),
        (Response::Unavailable, true),
    ] {
        let (mut protocol, _) = holder();
        protocol.begin();
        protocol.handle(&ALONE, response.clone());
        assert_eq!(
            protocol.acknowledge(&ALONE).is_some(),
            continues,
            "{response:?}"
        );
    }
}

#[test]
fn a_possible_copy_of_the_holder_confirms_itself_only_in_a_cold_start() {
    for (may_be_copy, allows_cold_start, is_confirmed) in [
        (false, false, true),
        (true, false, false),
        (true, true, true),
    ] {
        let config = Config {
            may_be_copy,
            allows_cold_start,
            last_release: None,
        };
        let mut protocol = Protocol::new(
            1,
            WITNESS,
            Startup {
                term: 3,
                last_index: 42,
                config,
            },
        );
        protocol.begin();
        protocol.handle(
            &Context {
                role: Role::Follower,
                ..ALONE
            },
            read(holder().1),
        );
        assert_eq!(protocol.is_confirmed(), is_confirmed, "{config:?}");
    }
}

#[test]
fn a_failed_refresh_is_retried_at_the_next_tick() {
    let mut timers = Timers::new(10, 100_000);
    timers.enter(ALONE.term, ALONE.role, true);
    for (problem, expected) in [(None, 50), (None, 50), (Some(Problem::Unreachable), 1)] {
        let status = Status {
            is_alone: true,
            is_ready: false,
            problem,
        };
        timers.round_ended(status);
        let ticks = (1..100).find(|_| {
            timers.tick(&ALONE);
            timers.is_round_due(false, status)
        });
        assert_eq!(ticks, Some(expected));
    }
}

#[test]
fn a_leader_hands_over_once_for_a_record_that_it_cannot_release() {
    let mut timers = Timers::new(10, 100_000);
    let position = Some(holder().1.position());
    for (term, expected) in [(3, vec![50]), (5, vec![])] {
        timers.enter(term, Role::Leader, false);
        let ticks: Vec<_> = (1..200).filter(|_| timers.tick_release(position)).collect();
        assert_eq!(ticks, expected);
    }
}
