//! Advice for an operator whose registrations or renewals fail.

use client::Error;
use proto::error;

use crate::follow::is_refusal;

pub(super) const UNREACHABLE: &str = "check the network, and run `quorate status` on a member";

pub(super) fn remedy(why: &Error) -> &'static str {
    if why.is(&error::PERMISSION_DENIED) {
        "grant this host's user readwrite permission on the service's prefix, for a group with \
         `quorate token create --agent GROUP --service NAME`"
    } else if is_refusal(why) {
        "check this host's user, and its password or certificate"
    } else if why.is(&error::NO_SPACE) {
        "free space in the cluster or raise its quota, then run `etcdctl alarm disarm`"
    } else if why.is_too_large() {
        "shorten the tags and metadata, or raise the cluster's limits for requests"
    } else {
        UNREACHABLE
    }
}
