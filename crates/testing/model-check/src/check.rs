//! Model-checks the real witness protocol inside an abstract Raft (decision 0023).
//!
//! `cargo test -p model-check --features stateright -- --nocapture`
//!
//! The protocol is included as source, because a dependency on `replica` would build the whole
//! core again with other features. This file provides the two items that it imports.

extern crate self as state;
extern crate self as storage;

mod faults;
mod model;
mod node;
mod raft;
mod scenarios;
mod store;
#[allow(
    dead_code,
    unused_imports,
    reason = "the model uses no timers and no `Call`"
)]
#[allow(unreachable_pub, reason = "`replica` exports this module")]
#[path = "../../../core/replica/src/witness/mod.rs"]
mod witness;

mod membership {
    pub(crate) type Witness = ();
}

thread_local! {
    /// The name of the active planted defect.
    static DEFECT: std::cell::Cell<&'static str> = const { std::cell::Cell::new("") };
}

macro_rules! planted {
    ($defect:ident => $($mistake:tt)+) => {
        if $crate::DEFECT.get() == stringify!($defect) {
            $($mistake)+;
        }
    };
    ($defect:ident: $name:ident = $value:expr) => {
        let $name = if $crate::DEFECT.get() == stringify!($defect) { $value } else { $name };
    };
}
use planted;
