//! Runs all threads of a member on a disk in memory, with concurrent callers.

use std::collections::BTreeSet;
use std::sync::mpsc;

use prost::Message as _;
use proto::etcdserverpb as pb;
use proto::raftpb::{ConfChange, ConfChangeType};
use replica::{Reply, Request, Ticket};
use state::{Applied, Response};

use super::*;
use crate::testing::{Parts, parts};

/// Far longer than stopping takes.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A running member, with one mailbox per caller. Also keeps the data directory locked.
struct Running {
    threads: Threads,
    member: Arc<Member>,
    mailboxes: Vec<Arc<Mailbox>>,
    _data_dir: storage::datadir::DataDir,
}

fn start(callers: usize) -> Running {
    let Parts {
        booted,
        inboxes,
        member,
    } = parts();
    let mailboxes: Vec<Arc<Mailbox>> = (0..callers).map(|_| Arc::default()).collect();
    let core = Workers {
        replica: booted.replica,
        log: booted.log,
        apply: booted.apply,
        store: booted.store,
    };
    let around = ThreadContext {
        member: member.clone(),
        mailboxes: mailboxes.clone(),
        watch_sink: Arc::new(|_| {}),
        watch_limits: watch::Limits::default(),
        tick: Duration::from_millis(5),
        scrub: None,
        disk: MeteredDisk::new(
            Arc::new(storage::disk::MemDisk::new()),
            &Layout::new("/", None),
        ),
        probes_disks: false,
    };
    let threads = Threads::start(core, inboxes, around).expect("threads");
    Running {
        threads,
        member,
        mailboxes,
        _data_dir: booted.data_dir,
    }
}

/// Proposes a request and waits until it was applied.
fn call(
    running: &Running,
    caller: usize,
    number: u64,
    request: pb::InternalRaftRequest,
) -> Applied {
    let id = running.member.ids.next();
    let header = Some(pb::RequestHeader {
        id,
        ..Default::default()
    });
    let data = pb::InternalRaftRequest { header, ..request }.encode_to_vec();
    ask(running, caller, number, Request::Propose { id, data })
}

fn ask(running: &Running, caller: usize, number: u64, request: Request) -> Applied {
    let ticket = Ticket((caller as u64) << 56 | number);
    running
        .member
        .send(Input::Client(ticket, request))
        .expect("there is room");
    let answers = tokio::runtime::Builder::new_current_thread()
        .build()
        .expect("an event loop")
        .block_on(running.mailboxes[caller].take());
    match <[_; 1]>::try_from(answers) {
        Ok([(to, Ok(Reply::Applied(applied)))]) if to == ticket => *applied,
        other => panic!("caller {caller} got {other:?}"),
    }
}

fn put(key: &str) -> pb::InternalRaftRequest {
    pb::InternalRaftRequest {
        put: Some(pb::PutRequest {
            key: key.to_owned().into(),
            value: "v".into(),
            ..Default::default()
        }),
        ..Default::default()
    }
}

fn revision(applied: &Applied) -> i64 {
    match &applied.outcome {
        Ok(Response::Put(put)) => put.header.as_ref().expect("a header").revision,
        other => panic!("not the answer to a put: {other:?}"),
    }
}

#[test]
fn callers_from_many_threads_get_one_answer_each_and_their_own_order() {
    const CALLERS: usize = 4;
    const PUTS: u64 = 300;
    let running = start(CALLERS);
    let (report, reported) = mpsc::channel();
    std::thread::scope(|scope| {
        for caller in 0..CALLERS {
            let (running, report) = (&running, report.clone());
            scope.spawn(move || {
                let mut last = 0;
                for number in 0..PUTS {
                    // Now and then nothing waits, and the step runs on this thread.
                    let seen = revision(&call(running, caller, number, put(&format!("k{caller}"))));
                    assert!(seen > last, "revision {seen} after {last}");
                    assert!(
                        running.member.view.load().revision() >= seen,
                        "answered before it could be read"
                    );
                    last = seen;
                    report.send(seen).expect("the test listens");
                }
            });
        }
    });
    drop(report);
    let seen: BTreeSet<i64> = reported.iter().collect();
    let all = CALLERS as i64 * PUTS as i64;
    assert_eq!(seen.len() as i64, all, "no revision was given twice");
    assert_eq!((seen.first(), seen.last()), (Some(&2), Some(&(all + 1))));
    assert_eq!(*running.threads.alarm.fault.borrow(), None);
    running.threads.stop(TIMEOUT);
}

#[test]
fn what_comes_after_the_end_is_told_that_the_member_has_stopped() {
    let running = start(1);
    call(&running, 0, 0, put("a"));
    let member = running.member.clone();
    let began = Instant::now();
    running.threads.stop(TIMEOUT);
    assert!(began.elapsed() < TIMEOUT, "a thread did not end by itself");
    let request = Request::LeaseRenew { id: 1 };
    let reported = member.send(Input::Client(Ticket(9), request));
    assert_eq!(reported, Err(&proto::error::STOPPED));
    assert!(
        member.defragment().blocking_recv().is_err(),
        "nobody is left to do it"
    );
}

#[tokio::test]
async fn a_panic_of_a_thread_is_a_fault_and_the_member_is_freed() {
    let mut running = start(1);
    running
        .threads
        .spawn("log", || panic!("on purpose"))
        .expect("a thread");
    let fault = running.threads.fault().await;
    assert_eq!(fault.message(), "member thread \"log\" panicked");
    drop(running.threads);
    assert_eq!(Arc::strong_count(&running.member), 1);
}

#[test]
fn a_physical_compaction_is_answered_even_if_it_has_nothing_to_take_away() {
    let running = start(1);
    let compact = |revision| pb::InternalRaftRequest {
        compaction: Some(pb::CompactionRequest {
            revision,
            physical: true,
        }),
        ..Default::default()
    };
    for (number, key) in ["a", "b", "a"].into_iter().enumerate() {
        call(&running, 0, number as u64, put(key));
    }
    // The first compaction removes nothing, the second one the first version of `a`.
    for (number, revision) in [(3, 2), (4, 4)] {
        let answered = call(&running, 0, number, compact(revision));
        assert!(answered.outcome.is_ok(), "{answered:?}");
    }
    running.threads.stop(TIMEOUT);
}

#[test]
fn defragmentation_gives_back_the_space_of_a_store_smaller_than_one_segment() {
    let running = start(1);
    for number in 0..200 {
        call(&running, 0, number, put("a"));
    }
    let compaction = pb::InternalRaftRequest {
        compaction: Some(pb::CompactionRequest {
            revision: 200,
            physical: true,
        }),
        ..Default::default()
    };
    call(&running, 0, 200, compaction);
    let before = running.member.view.load().file_bytes();
    running
        .member
        .defragment()
        .blocking_recv()
        .expect("the pass ends");
    let after = running.member.view.load().file_bytes();
    assert!(after * 10 < before, "{after} bytes of {before} are left");
    call(&running, 0, 201, put("b"));
    assert_eq!(running.member.view.load().revision(), 202);
    running.threads.stop(TIMEOUT);
}

#[test]
fn a_removed_member_is_no_peer_while_its_link_is_still_open() {
    let running = start(1);
    let change = |number, kind: ConfChangeType, context: &'static str| {
        let change = ConfChange {
            id: Some(running.member.ids.next()),
            r#type: Some(kind as i32),
            node_id: Some(7),
            context: Some(context.into()),
        };
        let applied = ask(
            &running,
            0,
            number,
            Request::ChangeMembers {
                change,
                checked_at: None,
            },
        );
        assert!(applied.outcome.is_ok(), "{applied:?}");
    };
    call(&running, 0, 0, put("first"));
    let learner = r#"{"id":7,"peerURLs":["http://127.0.0.1:1"],"isLearner":true}"#;
    change(1, ConfChangeType::ConfChangeAddLearnerNode, learner);
    running.member.links.open(7);
    running.member.links.open(8);
    assert_eq!(running.member.peers(), [7, 8]);
    call(&running, 0, 2, put("between"));
    change(3, ConfChangeType::ConfChangeRemoveNode, "");
    assert_eq!(running.member.peers(), [8]);
    running.threads.stop(TIMEOUT);
}
