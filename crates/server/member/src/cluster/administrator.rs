//! The caller of an administrative command, whose access may end while the command runs.

use proto::error::{self, RpcError};
use replica::Request;
use state::auth::{Caller, ROOT};

use crate::Member;
use crate::certificates::revocations;

/// The caller of a command. Log entries carry `user`, so every member checks it when it applies
/// them.
#[derive(Clone, Debug)]
pub struct Administrator {
    /// Empty while authentication is disabled.
    pub user: String,
    /// Serial number of the caller's certificate.
    pub serial: Option<String>,
}

impl Administrator {
    /// The identity under which the member makes changes of its own.
    pub(crate) fn member() -> Administrator {
        Administrator {
            user: ROOT.to_owned(),
            serial: None,
        }
    }

    pub(crate) fn caller(&self, member: &Member) -> Caller<'_> {
        Caller {
            user: &self.user,
            revision: member.view.load().auth().revision(),
        }
    }

    /// Checks the user and the certificate against all that this member has applied.
    pub fn check(&self, member: &Member) -> Result<(), &'static RpcError> {
        let permitted = member
            .view
            .load()
            .auth()
            .may_administer(self.caller(member));
        permitted.map_err(|rejected| rejected.0)?;

        if let (Some(certificates), Some(serial)) = (&member.settings().managed, &self.serial) {
            revocations::learn(member, certificates);
            if certificates.is_revoked(serial) {
                return Err(&error::PERMISSION_DENIED);
            }
        }
        Ok(())
    }

    /// Checks against all that the cluster has committed. Call it before an effect that carries no
    /// user, such as a membership change.
    pub(crate) async fn confirm(&self, member: &Member) -> Result<(), &'static RpcError> {
        let barrier = || contain::core_async(member.ask(Request::ReadBarrier));
        match barrier().await {
            Err(why) if *why == error::LEADER_CHANGED => barrier().await?,
            outcome => outcome?,
        };
        self.check(member)
    }
}
