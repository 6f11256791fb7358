//! The limit is the one that the kernel enforces, and a member gets what others leave of it.

use std::process::Stdio;

use conformance::server::metric;
use conformance::{need, programs, wait};

use super::capped::Capped;
use super::loads::{fill_with_long_keys, put};
use super::{SUITE, TIMEOUT, status};

#[test]
#[ignore = "needs cgroup v1"]
fn the_limit_of_a_parent_cgroup_counts_in_a_container() {
    let program = need!(SUITE, programs::quorate());
    let mut capped = Capped::below_hidden_parent(&program, 128 << 20).expect("cgroup v1");
    let member = capped.server.socket();
    assert_eq!(metric(member, "quorate_memory_limit_bytes"), 128 << 20);
    assert!(fill_with_long_keys(member) > 100);
    capped.check();
}

#[test]
#[ignore = "fills the memory, which is slow"]
fn a_member_beside_a_large_tmpfs_accepts_the_writes_that_fit() {
    let program = need!(SUITE, programs::quorate());
    let mut capped = Capped::within(&program, 1 << 30, |launch| launch);
    let member = capped.server.socket();
    let folder = tempfile::tempdir_in("/dev/shm").expect("a directory");
    let mut neighbor = capped.neighbor("fallocate --length 900M file");
    assert!(
        neighbor
            .current_dir(&folder)
            .status()
            .expect("a shell")
            .success()
    );

    let accepted = fill_with_long_keys(member);
    assert!(accepted > 100, "{accepted} keys");
    capped.check();
    let report = super::reports::report(&program, member);
    assert!(report.contains("files on tmpfs use 90"), "{report}");
    assert!(capped.server.log().contains("\"used-by-others-mib\":90"));
}

#[test]
#[ignore = "fills the memory, which is slow"]
fn the_heap_of_a_neighbor_counts_but_not_its_page_cache() {
    let mut capped = Capped::start(&need!(SUITE, programs::quorate()));
    let member = capped.server.socket();
    let file = capped.server.data_dir().with_extension("cached");
    let script = format!("dd if=/dev/zero of={file:?} bs=1M count=250 status=none");
    assert!(
        capped
            .neighbor(&script)
            .status()
            .expect("a shell")
            .success()
    );
    let key = |number| format!("{number}{}", ".".repeat(50_000));
    for number in 0..400 {
        put(member, &key(number), 0).expect("page cache leaves room");
    }
    std::fs::remove_file(file).expect("removed");

    // It fills its buffer, and then waits for a reader. It ends when the pipe is dropped.
    let mut neighbor =
        capped.neighbor("exec dd if=/dev/zero bs=140M count=1 iflag=fullblock status=none");
    let mut neighbor = neighbor.stdout(Stdio::piped()).spawn().expect("a shell");
    let pipe = neighbor.stdout.as_mut().expect("a pipe");
    std::io::Read::read_exact(pipe, &mut [0]).expect("its buffer is full");

    wait::until(TIMEOUT, "the status names the neighbor", || {
        fill_with_long_keys(member);
        status(member)
            .errors
            .concat()
            .contains("others in its cgroup use 1")
    });
    capped.check();
    assert!(neighbor.try_wait().expect("its state").is_none());

    drop(neighbor.stdout.take());
    neighbor.wait().expect("it ends");
    wait::until(TIMEOUT, "room for puts", || put(member, "key", 10).is_ok());
}
