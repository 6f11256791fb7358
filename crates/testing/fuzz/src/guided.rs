//! Runs a target under libFuzzer, inside of its test.

#![allow(unsafe_code)]

use std::cell::Cell;
use std::ffi::{CString, c_char, c_int};
use std::path::Path;

// It builds and links the library.
use libfuzzer_sys as _;

type Decode<'a> = &'a mut dyn FnMut(&[u8]);

unsafe extern "C" {
    fn LLVMFuzzerRunDriver(
        argc: *mut c_int,
        argv: *mut *const *const c_char,
        each: extern "C" fn(*const u8, usize) -> c_int,
    ) -> c_int;
}

thread_local! {
    /// Points to a [`Decode`] while libFuzzer runs, whose callback has no argument for it.
    static DECODE: Cell<*mut ()> = const { Cell::new(std::ptr::null_mut()) };
}

/// Fuzzes the target if `folder` has its name; libFuzzer then ends the process. New inputs go to
/// `folder/new`.
pub(crate) fn run(folder: &Path, name: &str, samples: &[&[u8]], mut decode: Decode<'_>) {
    if !folder.ends_with(name) {
        return;
    }
    let folders = ["new", "known"].map(|name| folder.join(name));
    for folder in &folders {
        std::fs::create_dir_all(folder).expect("a folder");
    }
    let corpus = crate::corpus(name);
    let known = corpus
        .iter()
        .map(Vec::as_slice)
        .chain(samples.iter().copied());
    for (number, input) in known.enumerate() {
        std::fs::write(folders[1].join(number.to_string()), input).expect("a file");
    }
    let flags = std::env::var("QUORATE_FUZZ_FLAGS").unwrap_or_default();
    let folders = folders.iter().map(|path| path.to_str().expect("UTF-8"));
    let words = [name]
        .into_iter()
        .chain(flags.split_whitespace())
        .chain(folders);
    let words: Vec<_> = words
        .map(|word| CString::new(word).expect("no NUL"))
        .collect();
    let pointers: Vec<_> = words.iter().map(|word| word.as_ptr()).collect();
    let (mut argc, mut argv) = (pointers.len() as c_int, pointers.as_ptr());
    DECODE.set((&raw mut decode).cast());
    // SAFETY: `argv` has `argc` C strings, which outlive the call.
    unsafe { LLVMFuzzerRunDriver(&raw mut argc, &raw mut argv, each) };
}

/// A panic can't leave this function. It aborts the process, which libFuzzer reports as a crash.
extern "C" fn each(data: *const u8, length: usize) -> c_int {
    // SAFETY: libFuzzer calls this on the thread of `run`, which does not use `decode` meanwhile.
    let decode = unsafe { &mut *DECODE.get().cast::<Decode<'_>>() };
    // SAFETY: it passes an allocation of `length` bytes, also if that is 0.
    decode(unsafe { std::slice::from_raw_parts(data, length) });
    0
}
