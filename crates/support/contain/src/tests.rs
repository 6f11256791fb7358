//! These run without the hook, as an embedded member does. The suites `backups` and `services` test the program.

use std::task::{Context, Waker};

use super::*;

fn poll_once<T>(future: impl Future<Output = T>) -> Poll<T> {
    pin!(future).poll(&mut Context::from_waker(Waker::noop()))
}

#[test]
fn a_panic_becomes_an_error_and_is_counted() {
    let boundary = Boundary::new("test");
    assert_eq!(boundary.run(|| 7), Ok(7));
    assert_eq!(boundary.backoff(), Duration::ZERO);
    let panicked = boundary.run(|| panic!("number {}", boundary.panics()));
    assert_eq!(panicked.unwrap_err().message, "number 0");
    let polled = poll_once(boundary.run_async(async { panic!("later") }));
    assert!(matches!(polled, Poll::Ready(Err(why)) if why.message == "later"));
    assert_eq!(boundary.panics(), 2);
    assert!(SCOPE.get() == Scope::None);
}

#[test]
fn no_boundary_catches_a_panic_of_the_core() {
    let boundary = Boundary::new("test");
    let nested = || boundary.run(|| boundary.run(|| core(|| panic!("core"))));
    assert!(catch_unwind(AssertUnwindSafe(nested)).is_err());
    let polled = || poll_once(boundary.run_async(core_async(async { panic!("core") })));
    assert!(catch_unwind(AssertUnwindSafe(polled)).is_err());
    assert_eq!(boundary.panics(), 0);
    // The core may call back into a feature.
    assert!(core(|| boundary.run(|| panic!("feature"))).is_err());
}

#[test]
fn the_backoff_doubles_up_to_its_limit() {
    let boundary = Boundary::new("test");
    for half_seconds in [1, 2, 4, 8, 16, 32, 64, 120, 120] {
        assert!(boundary.count());
        let mut backoff = boundary.lock();
        let (since, length, _) = backoff.as_mut().unwrap();
        let full = Duration::from_millis(500) * half_seconds;
        assert!((full * 4 / 5..=full).contains(length), "{length:?}");
        *since -= *length;
    }
}
