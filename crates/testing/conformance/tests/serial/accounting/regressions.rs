//! Single loads that have killed a member, or kept it from starting.

use std::rc::Rc;

use conformance::cluster::admin;
use conformance::server::metric;
use conformance::{need, programs, values};
use proto::etcdserverpb as pb;
use proto::methods::Method;
use rustix::process::Signal;

use super::client::Client;
use super::{SUITE, loads, restart, run, start, together};
use crate::overload::capped::Capped;

/// Puts keys in transactions until there are `count`, or they are refused. `key` makes one of a number.
fn put_many(capped: &Capped, count: u64, key: fn(u64) -> String) {
    run(async {
        let client = Client::connect(capped.server.socket()).await;
        together(8, |_| {
            let client = Rc::clone(&client);
            async move {
                while let first = (client.next() - 1) * 128
                    && first < count
                {
                    let puts = (first..first + 128).map(|number| loads::put(key(number), 0));
                    if let Err(why) = client.call(Method::Txn, loads::txn(puts)).await {
                        return assert!(loads::is_refusal(&why), "{why}");
                    }
                }
            }
        })
        .await;
    });
}

#[test]
fn a_start_with_a_long_history_needs_no_more_memory_than_the_member_had() {
    let mut capped = start(&need!(SUITE, programs::quorate()));
    put_many(&capped, 1_000_000, |number| format!("hot/{}", number % 128));
    let running = capped.peak();
    capped.server.stop_with_checkpoint();
    capped.server.start_again().expect("it starts again");
    let starting = capped.peak();
    assert!(
        starting <= running,
        "{} MiB after {} MiB",
        starting >> 20,
        running >> 20
    );
}

/// The index stores a common prefix once, but the check at a start has counted it for each key.
#[test]
fn a_member_starts_with_keys_that_share_a_long_prefix() {
    let mut capped = start(&need!(SUITE, programs::quorate()));
    put_many(&capped, 150_000, |number| {
        format!("{}{number:08}", "/prefix".repeat(140))
    });
    let keys = |capped: &Capped| metric(capped.server.socket(), "etcd_debugging_mvcc_keys_total");
    let accepted = keys(&capped);
    assert!(accepted > 50_000, "{accepted} keys");
    restart(&mut capped, Signal::TERM);
    assert_eq!(keys(&capped), accepted);
}

#[test]
fn users_share_the_permissions_of_a_large_role() {
    let mut capped = start(&need!(SUITE, programs::quorate()));
    let member = capped.server.socket();
    run(async {
        let client = Client::connect(member).await;
        loads::add_role(&client, loads::SHARED)
            .await
            .expect("a role");
        together(1_000, |number| {
            let (client, key) = (
                client.clone(),
                format!("/teams/{number:04}/{}", "k".repeat(30)),
            );
            async move { loads::permit(&client, key).await.expect("a permission") }
        })
        .await;
        together(1_000, |number| {
            let (client, name) = (client.clone(), format!("user{number}"));
            async move {
                loads::add_user(&client, &name, "").await.expect("a user");
                loads::grant_role(&client, &name, loads::SHARED)
                    .await
                    .expect("a grant");
            }
        })
        .await;
    });
    restart(&mut capped, Signal::KILL);
    let users: pb::AuthUserListResponse =
        admin::call(member, Method::UserList.info().path, &()).expect("the users");
    assert_eq!(users.users.len(), 1_000);
}

fn tmpfs_dir() -> tempfile::TempDir {
    let mounts = std::fs::read_to_string("/proc/mounts").expect("procfs");
    assert!(
        mounts.contains(" /dev/shm tmpfs "),
        "/dev/shm is not a tmpfs"
    );
    tempfile::tempdir_in("/dev/shm").expect("a directory")
}

#[test]
fn data_on_tmpfs_counts_against_the_limit_of_the_cgroup() {
    let program = need!(SUITE, programs::quorate());
    let folder = tmpfs_dir();
    let data = folder.path().join("data");
    let mut capped = Capped::within(&program, 128 << 20, |launch| launch.data_dir(&data));
    assert!(capped.has_cgroup(), "this user cannot create a cgroup");
    let member = capped.server.socket();
    let put = |number| admin::put(member, &format!("{number}"), values::noise(number, 200_000));
    let refused = (0..1_000).find_map(|number| Some((number, put(number).err()?)));
    let (accepted, why) = refused.expect("200 MB do not fit");
    assert!(
        loads::is_refusal(why.message()) && accepted > 100,
        "after {accepted} values: {why}"
    );
    assert!(capped.server.log().contains("memory is short"));
    restart(&mut capped, Signal::KILL);
    let all = pb::DeleteRangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        prev_kv: true,
    };
    // The response has over 80 MB. An emulated guest needs longer than `admin::call` waits.
    let deleted: pb::DeleteRangeResponse = run(async {
        let client = Client::connect(member).await;
        client.ask(Method::DeleteRange, all).await
    })
    .expect("a deletion");
    assert_eq!(deleted.prev_kvs.len() as u64, accepted);
    admin::compact_all(member).expect("a compaction");
    for number in 0..accepted / 2 {
        admin::persist(super::TIMEOUT, || put(number)).expect("the files are freed");
    }
    capped.check();
}

#[test]
fn backups_on_tmpfs_fail_before_they_exhaust_the_cgroup() {
    let program = need!(SUITE, programs::quorate());
    let folder = tmpfs_dir();
    let url = format!("--backup-url=file://{}", folder.path().display());
    let flags = [url.as_str(), "--backup-interval=2s"];
    let mut capped = Capped::within(&program, 128 << 20, |launch| launch.flags(flags));
    assert!(capped.has_cgroup(), "this user cannot create a cgroup");
    let member = capped.server.socket();
    for number in 0..600 {
        let put = || admin::put(member, &format!("{number}"), values::noise(number, 200_000));
        admin::persist(conformance::cluster::TIMEOUT, put).expect("a put");
    }
    conformance::wait::until(conformance::cluster::TIMEOUT, "a warning", || {
        capped.server.log().contains("move the backups to a disk")
    });
    restart(&mut capped, Signal::KILL);
}
