//! Whatever a member has accepted, it can apply, read and restart with.
//!
//! The tests are derived from the tables of methods and routes ([`proto::growth`]). For each kind of
//! data, all rows that declare it are repeated side by side, each until it is refused. Then every read is
//! called, the member restarts, and the data is freed. A row that declares data for which `loads` or
//! `reads` has no request fails.
//!
//! | variable | default | |
//! |---|---|---|
//! | `QUORATE_MEMORY_MIB` | 128 | the member's limit |
//! | `QUORATE_ITEM_BYTES` | 30,000 | size of keys and names; small ones take long to fill the memory |
//! | `QUORATE_ALONE` | 0 | with 1, each row gets a member of its own |

mod client;
mod loads;
mod reads;
mod regressions;

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use conformance::cluster::admin;
use conformance::programs::Program;
use conformance::{grpc, need, programs, suite, wait};
use proto::growth::{Data, Growth};
use proto::methods::{self, Method};
use proto::routes::{self, Route};
use rustix::process::Signal;
use tokio::task::{JoinSet, LocalSet};

use crate::overload::capped::Capped;
use client::Client;

const SUITE: &str = "accounting";
const TIMEOUT: Duration = Duration::from_secs(120);
const FLAGS: [&str; 3] = ["--enable-v2", "--bcrypt-cost=4", "--max-learners=8"];

#[derive(Clone, Copy, Debug)]
enum Row {
    Method(Method),
    Route(Route),
}

fn rows() -> impl Iterator<Item = (Row, Growth)> {
    let methods = methods::ALL
        .iter()
        .map(|method| (Row::Method(*method), method.info().growth));
    methods.chain(
        routes::ALL
            .iter()
            .map(|route| (Row::Route(*route), route.growth())),
    )
}

/// Whether each row gets a member of its own.
fn is_alone() -> bool {
    suite::number("QUORATE_ALONE", 0) > 0
}

fn start(program: &Program) -> Capped {
    let limit = suite::number("QUORATE_MEMORY_MIB", 128) << 20;
    Capped::within(program, limit, |launch| launch.flags(FLAGS))
}

/// Does not wait for `/health`, which an alarm keeps from passing.
fn restart(capped: &mut Capped, signal: Signal) {
    capped.check();
    let server = &mut capped.server;
    server.stop(signal).expect("it stops");
    server.start_without_waiting().expect("it starts");
    wait::until(TIMEOUT, "the start", || {
        assert!(server.is_running(), "the start has failed");
        admin::revision(server.socket()).is_ok()
    });
    capped.check();
}

fn run<T>(work: impl Future<Output = T>) -> T {
    grpc::block_on(async { LocalSet::new().run_until(work).await })
}

/// Runs `count` copies of `work` side by side.
async fn together<F: Future<Output = ()> + 'static>(count: usize, work: impl Fn(usize) -> F) {
    let mut tasks = JoinSet::new();
    for number in 0..count {
        tasks.spawn_local(work(number));
    }
    tasks.join_all().await;
}

/// Repeats each row until it is refused. Returns the number of accepted steps of each row.
async fn fill(client: &Rc<Client>, rows: &[Row], data: Data) -> Vec<u64> {
    loads::prepare(client, data).await;

    let accepted: Vec<Rc<Cell<u64>>> = rows.iter().map(|_| Rc::default()).collect();
    together(rows.len(), |at| {
        let client = client.clone();
        let accepted = accepted[at].clone();
        let row = rows[at];
        together(loads::callers(row, data), move |_| {
            let client = client.clone();
            let accepted = accepted.clone();
            async move {
                let refusal = loop {
                    match loads::add(&client, row, data).await {
                        Ok(()) => accepted.set(accepted.get() + 1),
                        Err(why) => break why,
                    }
                };
                assert!(loads::is_refusal(&refusal), "{row:?}: {refusal:.300}");
            }
        })
    })
    .await;

    loads::finish(client, data).await;
    accepted.iter().map(|count| count.get()).collect()
}

fn check_rows(program: &Program, rows: &[Row], data: Data) {
    let mut capped = start(program);
    let (member, began) = (capped.server.socket(), Instant::now());
    let (accepted, filled) = run(async {
        let client = Client::connect(member).await;
        let accepted = fill(&client, rows, data).await;
        let filled = began.elapsed();
        capped.check();
        reads::call_all(&*Client::connect(member).await).await;
        (accepted, filled)
    });
    assert!(
        accepted.iter().sum::<u64>() > 4,
        "{rows:?} accepted only {accepted:?} steps"
    );
    let (read, peak) = (began.elapsed(), capped.peak());
    let revision = admin::revision(member).expect("a revision");
    let hash = admin::hash_kv(member, revision).expect("a hash");
    restart(&mut capped, Signal::KILL);
    assert_eq!(admin::hash_kv(member, revision), Ok(hash));
    let start_peak = capped.peak();

    run(async { loads::remove_all(&Client::connect(member).await).await });
    // The deletions are history now, and take memory of their own.
    restart(&mut capped, Signal::TERM);
    run(async { loads::compact_until_there_is_room(&*Client::connect(member).await).await });
    capped.check();
    suite::note(&format!(
        "{SUITE}: {data:?} of {rows:?}: {accepted:?} steps; full after {filled:.1?}, read after {read:.1?}, freed after {:.1?}; peak {} MiB, at the start {} MiB",
        began.elapsed(),
        peak >> 20,
        start_peak >> 20,
    ));
}

fn check(data: Data) {
    let program = need!(SUITE, programs::quorate());
    let growing = rows().filter(|(_, growth)| growth.resident.contains(&data));
    let growing: Vec<Row> = growing.map(|(row, _)| row).collect();
    assert!(!growing.is_empty(), "no row declares {data:?}");
    for rows in growing.chunks(if is_alone() { 1 } else { growing.len() }) {
        check_rows(&program, rows, data);
    }
}

/// A test for each kind of data. The match makes a new kind without one fail to compile.
macro_rules! kinds {
    ($($(#[$attribute:meta])? $test:ident: $data:ident,)*) => {
        $(#[test]
        $(#[$attribute])?
        fn $test() {
            check(Data::$data);
        })*

        const _: fn(Data) = |data| match data {
            $(Data::$data)|* => {}
        };
    };
}

kinds! {
    keys_are_accounted_for: Keys,
    #[ignore = "takes half a minute"]
    history_is_accounted_for: History,
    #[ignore = "takes a minute"]
    leases_are_accounted_for: Leases,
    leased_keys_are_accounted_for: LeasedKeys,
    users_and_roles_are_accounted_for: Users,
    tokens_are_accounted_for: Tokens,
    members_are_accounted_for: Members,
    alarms_are_accounted_for: Alarms,
    watchers_are_accounted_for: Watchers,
    streams_are_accounted_for: Streams,
    #[ignore = "takes 15 seconds"]
    v2_data_is_accounted_for: V2,
    #[ignore = "takes 15 seconds"]
    calls_through_gateways_are_accounted_for: OfMethod,
}
