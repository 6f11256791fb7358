//! Everything on disk: the only crate that names a file or knows a file format.
//!
//! It holds the raft log, the layout of a data directory, and the formats of all files of a member.
//! All of them are written through one small trait, [`disk::Disk`].
//!
//! It never opens a socket, starts a thread, reads a clock or uses randomness. Only `disk/os.rs`
//! uses `std::fs`. A failed sync is never retried: it returns a [`fault::Fault`] and the member
//! stops.
//!
//! Start with [`disk`], which lists the assumptions about a disk. Then read [`wal::Wal::open`] and
//! [`wal::Wal::append`], which keep the one durable promise of a member; [`checkpoint`], where a
//! restart begins; and [`datadir`], where the files lie.
#![forbid(unsafe_code)]

pub mod bolt;
pub mod catalog;
pub mod checkpoint;
pub mod datadir;
pub mod disk;
pub mod etcd;
pub mod fault;
pub mod human;
pub mod incoming_file;
pub mod outdated;
mod paced;
#[cfg(any(test, planted))]
pub mod planted;
mod readable;
pub mod segments;
pub mod wal;

/// A mistake made on purpose, while `planted::Defect::$defect` is active. It always has a line of
/// its own, which is empty without `--cfg planted`.
///
/// `planted!(Defect => statement)` runs the statement. `planted!(Defect: name = value)` gives a
/// variable another value.
#[cfg(any(test, planted))]
#[macro_export]
macro_rules! planted {
    ($defect:ident => $($mistake:tt)+) => {
        if $crate::planted::is_chosen($crate::planted::Defect::$defect) {
            $($mistake)+;
        }
    };
    ($defect:ident: $name:ident = $value:expr) => {
        let $name = if $crate::planted::is_chosen($crate::planted::Defect::$defect) {
            $value
        } else {
            $name
        };
    };
}
/// A mistake made on purpose. Empty without `--cfg planted`.
#[cfg(not(any(test, planted)))]
#[macro_export]
macro_rules! planted {
    ($($mistake:tt)+) => {};
}
