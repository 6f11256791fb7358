//! The routes of the peer port, and who may use each. `certificates::enrollment` serves the
//! only route that needs no managed certificate.
//!
//! The `peer_access` suite includes this file to try every route, so it must import nothing.

pub(super) const CONFIRM: &str = "/members/proof/";
pub(super) const JOIN: &str = "/members/join";
pub(super) const PROMOTE_SELF: &str = "/members/self/promote";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    Members,
    Version,
    Raft,
    Downgrade,
    HashKv,
    LeaseRenew,
    LeaseTimeToLive,
    Promote,
    Proof,
    Join,
    PromoteSelf,
    Witness,
    Report,
    Traffic,
    Candidacy,
    Reach,
    Authority,
    Digest,
    History,
    Repair,
    Unknown,
}

/// Every level first requires whatever the port's TLS settings do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    /// Also tools, and members of other clusters.
    Any,
    /// As in etcd. A managed certificate must be of this cluster, and not of a removed member.
    Cluster,
    /// In addition, the sender confirms the request at its listed address.
    Member,
}

/// A path that ends with a slash is a prefix.
pub(super) const ROUTES: &[(&str, Route, Access)] = &[
    ("/raft", Route::Raft, Access::Cluster),
    ("/raft/", Route::Raft, Access::Cluster),
    ("/members", Route::Members, Access::Any),
    ("/version", Route::Version, Access::Any),
    ("/downgrade/enabled", Route::Downgrade, Access::Cluster),
    ("/members/hashkv", Route::HashKv, Access::Cluster),
    ("/leases", Route::LeaseRenew, Access::Cluster),
    ("/leases/internal", Route::LeaseTimeToLive, Access::Cluster),
    (CONFIRM, Route::Proof, Access::Cluster),
    // These two handlers also check the caller's credential.
    ("/members/promote/", Route::Promote, Access::Cluster),
    (JOIN, Route::Join, Access::Cluster),
    (PROMOTE_SELF, Route::PromoteSelf, Access::Member),
    ("/members/witness/", Route::Witness, Access::Member),
    ("/members/report/", Route::Report, Access::Member),
    ("/members/traffic/", Route::Traffic, Access::Member),
    ("/members/candidacy/", Route::Candidacy, Access::Member),
    ("/members/reach/", Route::Reach, Access::Member),
    ("/members/authority/", Route::Authority, Access::Member),
    ("/members/digest/", Route::Digest, Access::Member),
    ("/members/history/", Route::History, Access::Member),
    ("/members/records/", Route::Repair, Access::Member),
    ("/members/copy/", Route::Repair, Access::Member),
];

/// Returns the route of a path, and the rest of the path after a prefix. An unknown path that has the
/// form of ours needs a member too.
pub(super) fn find(path: &str) -> Option<(Route, Access, &str)> {
    let known = ROUTES.iter().find_map(|&(pattern, route, access)| {
        let rest = path.strip_prefix(pattern)?;
        (rest.is_empty() || pattern.ends_with('/')).then_some((route, access, rest))
    });
    let is_ours = path
        .strip_prefix("/members/")
        .is_some_and(|rest| rest.contains('/'));
    known.or(is_ours.then_some((Route::Unknown, Access::Member, "")))
}
