//! Tests the built binary and the library. Because this test exists, cargo builds the binary before it
//! runs the tests of `conformance`.

#[path = "../examples/embedded.rs"]
mod example;
mod library;

use std::process::Command;

#[test]
fn the_example_runs() {
    example::main().expect("no error");
}

#[test]
fn it_says_which_etcd_it_implements() {
    let done = Command::new(env!("CARGO_BIN_EXE_quorate"))
        .arg("--version")
        .output()
        .expect("it starts");
    assert!(done.status.success(), "{done:?}");
    let text = String::from_utf8(done.stdout).expect("UTF-8");
    assert!(text.starts_with("etcd Version: 3."), "{text}");
}
