//! `quorate status` names the memory problems that a member cannot solve itself.

use std::net::SocketAddr;
use std::process::Command;

use conformance::cluster::{Cluster, admin};
use conformance::programs::Program;
use conformance::{grpc, need, programs, wait};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use rustix::process::Signal;

use super::capped::Capped;
use super::{SUITE, TIMEOUT, TOO_MANY};

/// The output of `quorate status`, without its line breaks.
pub fn report(program: &Program, member: SocketAddr) -> String {
    let mut command = Command::new(&program.path);
    let output = command
        .args(["status", "--endpoints", &member.to_string()])
        .output();
    let text = String::from_utf8(output.expect("it runs").stdout).expect("text");
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn status_names_a_member_with_a_lower_limit() {
    let program = need!(SUITE, programs::quorate());
    let mut cluster = Cluster::unstarted(&program, 3);
    cluster.bootstrap(&["--memory-limit=1GiB"]);
    let finding = "has a memory limit of 256 MiB, and another member has 1024 MiB";
    assert!(!report(&program, cluster.address(0)).contains("has a memory limit of"));

    cluster.stop(2).expect("it stops");
    cluster.start_with(2, &["--memory-limit=256MiB"]);
    wait::until(TIMEOUT, "the finding", || {
        report(&program, cluster.address(0)).contains(finding)
    });
}

/// Puts keys of 1 kB under alternating prefixes, until `count` or a rejection. Returns their number.
fn put_keys(member: SocketAddr, prefixes: [&str; 2], count: usize) -> usize {
    let put = |number: usize| {
        let key = format!("{}/{number:07}{}", prefixes[number % 2], ".".repeat(1_000));
        pb::RequestOp {
            request: Some(Request::RequestPut(grpc::put_request(key, ""))),
        }
    };
    let refused = (0..count).step_by(50).find(|first| {
        let request = pb::TxnRequest {
            success: (*first..first + 50).map(put).collect(),
            ..Default::default()
        };
        let outcome = admin::call::<_, ()>(member, grpc::TXN, &request);
        outcome
            .inspect_err(|why| assert_eq!(why.message(), TOO_MANY))
            .is_err()
    });
    refused.unwrap_or(count)
}

#[test]
#[ignore = "fills the memory, which is slow"]
fn the_room_of_deleted_keys_is_reused_or_status_advises_a_restart() {
    let program = need!(SUITE, programs::quorate());
    let mut capped = Capped::start(&program);
    let member = capped.server.socket();
    let keys = put_keys(member, ["a", "b"], 1_000_000);
    let request = pb::DeleteRangeRequest {
        key: "a/".into(),
        range_end: "a0".into(),
        ..Default::default()
    };
    admin::call::<_, ()>(member, grpc::DELETE_RANGE, &request).expect("a deletion");
    admin::compact_all(member).expect("a compaction");
    wait::until(TIMEOUT, "a new revision", || {
        put_keys(member, ["c", "c"], 50) > 0
    });
    admin::compact_all(member).expect("a compaction");

    let wanted = keys / 3;
    let fits = || put_keys(member, ["c", "c"], wanted) == wanted;
    let mut is_advised = false;
    wait::until(TIMEOUT, "room or advice", || {
        fits() || {
            is_advised = report(&program, member).contains("restart it to return their memory");
            is_advised
        }
    });
    conformance::suite::note(&format!(
        "{SUITE}: {keys} keys; restart advised: {is_advised}"
    ));
    if is_advised {
        capped.restart(Signal::TERM);
        wait::until(TIMEOUT, "room after the restart", fits);
    }
    capped.check();
}
