//! Applies changes of the cluster version, and downgrades.

use proto::error;
use proto::membershippb::DowngradeInfoSetRequest;
use storage::catalog::Table;
use storage::fault::{Fault, FaultKind};

use super::{ApplyResult, Outputs};
use crate::State;
use crate::membership::{downgrade_from_json, downgrade_to_json};
use crate::outcome::{Fact, Response, reject};
use crate::tables::{cluster, meta};
use crate::v2::Action;
use crate::version::Version;

/// Sets the cluster version. Rejects a text that is not a version; etcd panics at that.
///
/// Also sets the storage version at once. In etcd each member writes its own some seconds later.
/// The storage version is not part of any hash.
pub(super) fn set(state: &mut State, text: &str, outputs: &mut Outputs) -> ApplyResult {
    let Some(version) = Version::parse(text) else {
        return reject(&error::WRONG_DOWNGRADE_VERSION_FORMAT);
    };
    check_supported(state.params.version, version)?;
    state
        .v2
        .count_member_change(Action::Set, "/0/version".to_owned());
    let small = state.small_mut();
    small.version.version = Some(version);
    small.auth.version_changed(small.version.is_at_least(3, 7));
    state
        .tables
        .set(Table::Cluster, cluster::CLUSTER_VERSION, text);
    if version >= Version::new(3, 6, 0) {
        state.tables.set(
            Table::Meta,
            meta::STORAGE_VERSION,
            version.minor_only().to_string(),
        );
    } else {
        state.tables.remove(Table::Meta, meta::STORAGE_VERSION);
    }
    outputs.facts.push(Fact::ClusterVersionSet(version));
    Ok(Response::None)
}

pub(super) fn downgrade(
    state: &mut State,
    request: &DowngradeInfoSetRequest,
    outputs: &mut Outputs,
) -> ApplyResult {
    let target = request.enabled.then(|| request.ver.clone());
    let row = downgrade_to_json(target.as_deref());
    assert_eq!(
        downgrade_from_json(&row).as_ref(),
        Ok(&target),
        "a restart reads the row"
    );
    state.tables.set(Table::Cluster, cluster::DOWNGRADE, row);
    state
        .small_mut()
        .version
        .downgrade_target
        .clone_from(&target);
    outputs.facts.push(Fact::DowngradeSet(target));
    Ok(Response::None)
}

/// Returns a fault if this member is older than the cluster: it may not understand the entries that
/// others will write.
fn check_supported(own: Version, cluster: Version) -> Result<(), Fault> {
    if cluster.minor_only() <= own.minor_only() {
        return Ok(());
    }
    Err(Fault::new(
        FaultKind::Format,
        format!(
            "the cluster has agreed on version {cluster}, and this member implements {own}; it stops. \
             Upgrade this member, or remove it from the cluster."
        ),
    ))
}
