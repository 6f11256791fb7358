//! Work that needs other members: admitting and removing members, forwarding to the leader,
//! agreeing on a version, comparing data.

pub mod addresses;
pub mod administrator;
pub(crate) mod admission;
pub mod auto;
pub mod changes;
pub mod comparison;
pub mod corruption;
pub mod forward;
mod lineage;
pub mod monitor;
mod old_peers;
pub mod placement;
pub mod quota;
pub mod survey;
pub mod witnessing;
