//! Enables authentication at a start, as Bitnami's image does for `ETCD_ROOT_PASSWORD`.
//!
//! All members may do so at once: each step is either idempotent or rejected.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use config::{Config, Finding};
use member::Member;
use member::notices::Topic;
use proto::{error, etcdserverpb as pb};
use replica::{Reply, Request};
use transport::client_id::ClientId;
use transport::listen::Remote;

const ROOT: &str = "root";
/// bcrypt ignores further bytes.
const BYTES_MAX: usize = 72;
const PAUSE: Duration = Duration::from_millis(500);

/// The configured password, if there is one.
///
/// # Errors
/// The password is unusable. The error never contains it.
pub fn read(config: &Config) -> Result<Option<String>, String> {
    let refuse = |option, why: String| Err(config.explain(&Finding::new(option, why)));
    let (option, password) = match &config.auth.root_password_file {
        None => ("root-password", config.auth.root_password.clone()),
        Some(path) => {
            let (option, shown) = ("root-password-file", path.display());
            let text = match machine::text_file::read(path) {
                Ok(bytes) => machine::text_file::decode(&bytes),
                Err(why) => {
                    return refuse(
                        option,
                        format!("cannot read the root password from {shown}: {why}"),
                    );
                }
            };
            let text = text.trim_end_matches(['\r', '\n']);
            if text.is_empty() {
                return refuse(option, format!("{shown} has no root password: it is empty"));
            }
            (option, text.to_owned())
        }
    };

    if password.len() > BYTES_MAX {
        return refuse(
            option,
            format!("the root password has more than {BYTES_MAX} bytes"),
        );
    }
    Ok(Some(password).filter(|password| !password.is_empty()))
}

/// Returns once authentication is enabled. If it is already, root's password stays as it is.
pub(crate) async fn enable_authentication(member: &Member, password: &str) {
    if password.trim() != password || password.contains('\n') {
        tracing::warn!(
            "the configured root password begins or ends with white space, or has several lines; \
             all of that is part of the password"
        );
    }

    let is_enabled = || member.view.load().auth().is_enabled();
    while !is_enabled() {
        match try_to_enable(member, password).await {
            Ok(true) => tracing::info!("enabled authentication with the configured root password"),
            Err(why) if !is_enabled() => {
                member.notices().report(
                    Topic::ROOT_PASSWORD,
                    "cannot enable authentication yet; not serving clients",
                    &why,
                );
                tokio::time::sleep(PAUSE).await;
            }
            _ => {}
        }
    }
    member.notices().clear(Topic::ROOT_PASSWORD);
}

/// Returns false if another member was first.
async fn try_to_enable(member: &Member, password: &str) -> Result<bool, String> {
    member
        .ask(Request::ReadBarrier)
        .await
        .map_err(|why| why.text)?;
    let view = member.view.load_full();
    if view.auth().is_enabled() {
        return Ok(false);
    }

    let client = ClientId::claimed(&Remote::default(), ROOT);
    let hash = member
        .credentials
        .passwords
        .hash(client, password.to_owned());
    let hash = hash.await.map_err(|why| why.to_string())?;
    let hashed_password = STANDARD.encode(hash.ok_or("the password is too long")?);

    let name = || ROOT.to_owned();
    let none = pb::InternalRaftRequest::default;
    let root = view.auth().user(ROOT);
    // A user that was added with `--no-password` can't be given one.
    let delete_user =
        root.is_some_and(|root| root.has_no_password())
            .then(|| pb::InternalRaftRequest {
                auth_user_delete: Some(pb::AuthUserDeleteRequest { name: name() }),
                ..none()
            });
    let set_password = match root.filter(|_| delete_user.is_none()) {
        None => pb::InternalRaftRequest {
            auth_user_add: Some(pb::AuthUserAddRequest {
                name: name(),
                hashed_password,
                options: Some(Default::default()),
                ..Default::default()
            }),
            ..none()
        },
        Some(_) => pb::InternalRaftRequest {
            auth_user_change_password: Some(pb::AuthUserChangePasswordRequest {
                name: name(),
                hashed_password,
                ..Default::default()
            }),
            ..none()
        },
    };
    let add_role = pb::InternalRaftRequest {
        auth_role_add: Some(pb::AuthRoleAddRequest { name: name() }),
        ..none()
    };
    let grant_role = pb::InternalRaftRequest {
        auth_user_grant_role: Some(pb::AuthUserGrantRoleRequest {
            user: name(),
            role: name(),
        }),
        ..none()
    };
    let enable = pb::InternalRaftRequest {
        auth_enable: Some(pb::AuthEnableRequest {}),
        ..none()
    };

    for step in delete_user
        .into_iter()
        .chain([set_password, add_role, grant_role, enable])
    {
        if let Reply::Applied(applied) = member.propose(step).await.map_err(|why| why.text)?
            && let Err(rejected) = applied.outcome
            && ![error::USER_ALREADY_EXIST, error::ROLE_ALREADY_EXIST].contains(rejected.0)
        {
            return Err(rejected.0.text.to_owned());
        }
    }
    Ok(true)
}
