//! Transactions that stand deeper within each other than `prost` decodes.

use crate::common::{Member, put, txn};

/// A member that took the entry for a v2 request skipped it, and differed from members of etcd.
#[test]
fn the_deepest_transaction_of_etcd_is_applied() {
    let mut request = put("innermost", "1", 0);
    // etcd accepts 128 operations, and each transaction within another one is an operation.
    for _ in 0..127 {
        request = txn(Vec::new(), vec![request], Vec::new());
    }
    let applied = Member::new().op(request);
    assert!(applied.outcome.is_ok(), "{:?}", applied.outcome);
    assert_eq!(applied.events.len(), 1);
}
