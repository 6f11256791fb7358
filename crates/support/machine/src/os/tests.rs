//! Runs the portable functions beside those of the platform.

use std::io::ErrorKind;
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::time::{Duration, Instant};

use super::portable;
use crate::user::User;

#[test]
fn random_bytes_fill_the_whole_buffer() {
    for fill in [super::fill_random, portable::fill_random] {
        let mut bytes = [0; 256];
        fill(&mut bytes).expect("random bytes");
        let blocks: std::collections::BTreeSet<_> = bytes.chunks(8).collect();
        assert_eq!(blocks.len(), 32);
    }
}

#[test]
fn portable_cpu_time_agrees_with_the_platform() {
    let cpu = || super::usage().expect("counters").cpu;
    let start = Instant::now();
    while cpu() < Duration::from_millis(100) {
        assert!(start.elapsed().as_secs() < 60, "CPU time does not advance");
    }
    let (before, usage, after) = (cpu(), portable::usage().expect("counters"), cpu());
    let rounding = Duration::from_millis(30);
    assert!((before - rounding..after + rounding).contains(&usage.cpu));
}

#[test]
fn an_open_file_is_listed_among_the_descriptors() {
    let file = std::fs::File::open("/dev/null").expect("/dev/null");
    for dir in [super::DESCRIPTOR_DIR, portable::DESCRIPTOR_DIR] {
        assert!(Path::new(dir).join(file.as_raw_fd().to_string()).exists());
    }
}

#[test]
fn the_portable_user_switch_fails_unless_it_changes_nothing() {
    let own = rustix::process::geteuid().as_raw();
    let switch = |uid| portable::set_thread_user(&User::with_ids(uid, uid, Vec::new()));
    switch(own).expect("the same user");
    let error = switch(own + 1).expect_err("another user");
    assert_eq!(error.kind(), ErrorKind::Unsupported);
    assert!(error.to_string().contains("sudo -u"), "{error}");
}

#[test]
#[cfg(not(feature = "portable"))]
fn the_platform_reports_memory_start_time_and_boot() {
    let block = std::hint::black_box(vec![1_u8; 32 << 20]);
    let plausible = block.len() as u64..1 << 30;
    assert!(plausible.contains(&super::private_bytes().expect("private memory")));
    assert!(plausible.contains(&super::usage().expect("counters").resident_bytes));
    let now = std::time::UNIX_EPOCH.elapsed().expect("after 1970");
    let age = now.abs_diff(super::start_time().expect("a start time"));
    assert!(age.as_secs() < 600, "{age:?}");
    assert_eq!(super::boot_id().expect("a UUID").len(), 36);
}
