//! Decides who belongs to a cluster. Every function is pure, so the server, the commands and the
//! simulator share them.
//!
//! A [`Survey`] says what runs at each peer URL, [`identity::relate`] how that relates to this member,
//! and [`Voters`] whether it amounts to a quorum. The other modules choose the next step from these.

#![forbid(unsafe_code)]

pub mod admission;
pub mod conflict;
pub mod formation;
pub mod identity;
pub mod loss;
pub mod recover;
pub mod release;
mod report;
pub mod restore;
pub mod scale_down;
pub mod startup;
pub mod state;
mod survey;
mod voters;

pub use report::{LogReport, Position};
pub use survey::{Applicant, PeerStatus, RemoteCluster, Survey, WaitingMember};
pub use voters::{Voters, is_sole_voter};
