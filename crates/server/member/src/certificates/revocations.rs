//! Puts revocations into effect. It is apart from the service, because the cluster's duties check
//! their callers against it, and the service uses those duties.

use super::managed::Managed;
use crate::Member;

/// Enforces the revocations that this member has applied.
pub(crate) fn learn(member: &Member, managed: &Managed) {
    if managed.learn(&member.view.load()) {
        member.tls.clients.review();
    }
}
