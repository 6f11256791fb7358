//! Lists that have the address of an unrelated cluster, or of a member that has left.

use super::*;

#[test]
fn clusters_with_different_tokens_neither_merge_nor_block_each_other() {
    let mut hosts = Hosts::new(need!(SUITE, programs::quorate()), 2..3);
    hosts.flags = vec!["--initial-cluster-token=production".into()];
    hosts.start(2..3);
    hosts.cluster.put(2, "production");
    hosts.flags = vec!["--initial-cluster-token=staging".into()];
    hosts.listed = 0..3;
    hosts.start(0..2);
    hosts.verify(2);
    hosts.kill(0..2);
    hosts.start(0..2);
    hosts.verify(2);

    // A single newcomer with the wrong token is more likely a mistake.
    hosts.listed = 2..4;
    hosts.start(3..4);
    hosts.await_reason(3, "another --initial-cluster-token");
    assert_eq!(
        admin::member_list(hosts.cluster.address(2)).unwrap().len(),
        1
    );
}

#[test]
fn a_member_that_has_left_stays_out_and_its_address_can_be_reused() {
    let mut hosts = Hosts::new(need!(SUITE, programs::quorate()), 0..4);
    hosts
        .environment
        .push(("QUORATE_TEST_WAIT_PERCENT", "10".into()));
    hosts.start(0..4);
    hosts.verify(4);
    let left = hosts.cluster.run_with_options(3, "leave", &[]);
    assert_eq!(left.code, 0, "{left:?}");
    hosts.kill(3..4);
    hosts.start(3..4);
    hosts.await_log(3, "has left its cluster");

    hosts.wipe(3..4);
    hosts.listed = 3..4;
    hosts.start(3..4);
    hosts.cluster.put(3, "unrelated");
    hosts.listed = 0..4;
    hosts.kill(0..2);
    hosts.wipe(2..3);
    hosts.start(0..1);
    hosts.await_log(0, "serving peer traffic");
    hosts.start(1..3);
    hosts.verify(3);
    assert_eq!(
        admin::member_list(hosts.cluster.address(3)).unwrap().len(),
        1
    );
}
