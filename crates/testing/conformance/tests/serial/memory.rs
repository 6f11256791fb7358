//! A member near the limit of its memory rejects requests that need more, and serves all others.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use conformance::cluster::admin;
use conformance::grpc::{self, Failure, Grpc};
use conformance::need;
use conformance::programs;
use conformance::server::Launch;
use prost::Message as _;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;

const SUITE: &str = "memory";
/// The smallest limit.
const LIMIT: &str = "--memory-limit=33554432";
const TOO_MANY: &str = "etcdserver: too many requests";
const TIMEOUT: Duration = Duration::from_secs(30);

/// Puts a hundred keys of 1 KB. The index holds all keys, and they have no common beginning.
fn put_long_keys(member: SocketAddr, turn: usize) -> Result<pb::TxnResponse, Failure> {
    let put = |number: usize| pb::RequestOp {
        request: Some(Request::RequestPut(pb::PutRequest {
            key: format!("{:06}{}", turn * 100 + number, "k".repeat(1_000)).into(),
            ..Default::default()
        })),
    };
    let txn = pb::TxnRequest {
        success: (0..100).map(put).collect(),
        ..Default::default()
    };
    admin::call(member, grpc::TXN, &txn)
}

#[test]
fn near_its_limit_a_member_rejects_new_keys_until_others_are_deleted() {
    let program = need!(SUITE, programs::quorate());
    let mut server = Launch::new(&program).flags([LIMIT]).start();
    let member = server.socket();
    let refused = (0..1_000).find_map(|turn| put_long_keys(member, turn).err());
    assert_eq!(refused.expect("100 MB do not fit").message(), TOO_MANY);
    assert!(server.log().contains("memory is short"));

    // A compaction keeps the deletions at its own revision, with their keys. So the last key is
    // deleted by itself.
    for (key, range_end) in [("000001", "\0"), ("\0", "\0")] {
        let request = pb::DeleteRangeRequest {
            key: key.into(),
            range_end: range_end.into(),
            ..Default::default()
        };
        let deleted: pb::DeleteRangeResponse =
            admin::call(member, grpc::DELETE_RANGE, &request).expect("it needs no room");
        assert!(deleted.deleted > 0, "{deleted:?}");
    }
    let compaction = pb::CompactionRequest {
        revision: admin::revision(member).expect("a revision"),
        physical: true,
    };
    admin::call::<_, pb::CompactionResponse>(member, grpc::COMPACT, &compaction)
        .expect("a compaction needs no room");
    let until = Instant::now() + TIMEOUT;
    while let Err(why) = put_long_keys(member, 0) {
        assert_eq!(why.message(), TOO_MANY);
        assert!(Instant::now() < until, "its memory stays short");
        std::thread::sleep(Duration::from_millis(100));
    }
    assert!(server.is_running());
}

/// Such an answer was built whole, so a request of 1 KB could make the kernel kill the member.
#[test]
fn a_transaction_may_read_more_than_fits_into_memory() {
    let server = Launch::new(&need!(SUITE, programs::quorate())).start();
    for key in 1..=10 {
        let put = pb::PutRequest {
            key: vec![key].into(),
            value: vec![key; 100_000].into(),
            ..Default::default()
        };
        let _: pb::PutResponse = admin::call(server.socket(), grpc::PUT, &put).expect("a put");
    }
    let everything = pb::RequestOp {
        request: Some(Request::RequestRange(pb::RangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            ..Default::default()
        })),
    };
    let txn = pb::TxnRequest {
        success: vec![everything; 100],
        ..Default::default()
    };
    let before = server.peak_kib();
    let answer: pb::TxnResponse = grpc::block_on(async {
        let connection = Grpc::connect(server.socket()).await.expect("a connection");
        connection.call(grpc::TXN, &txn).await.expect("an answer")
    });
    assert!(answer.encoded_len() > 100_000_000);
    assert!(
        answer
            .responses
            .iter()
            .all(|one| *one == answer.responses[0])
    );
    let grown = server.peak_kib().saturating_sub(before);
    assert!(grown < 32 << 10, "{grown} KiB more");
}
