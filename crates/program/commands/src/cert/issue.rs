//! `quorate cert issue` and `renew`. The private key is created here, and never sent.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use ca::protocol::{CERTIFICATE_DAYS_MAX, Command, Signed, check_name, check_ttl};
use ca::registry::{CertRow, CertState, ROLE};
use ca::{ClientFiles, Issued, Key};
use clap::{Arg, ArgMatches};
use cli::flags::{self, Given as _};
use cli::{CommandError, say};
use client::concurrency::end_of_prefix;
use ctl::session::Session;
use health::shell_quote;
use proto::authpb::permission::Type;
use proto::{authpb, error, etcdserverpb as pb};

use super::BASE;
use crate::admin::{self, send, show_time};
use crate::local::connection::{self, dir_flag};
use crate::runtime::block_on;
use crate::table::{Action, Invocation, Row};

pub(super) const ISSUE: Row = Row {
    name: "issue",
    summary: "Create a user, its role and its certificate",
    usage: "NAME [flags]",
    description: "\
Creates the user NAME and a role of the same name, and writes `ca.crt`, `client.crt` and
`client.key` for a v3 client. An existing user keeps its permissions and gains the given ones.
An existing certificate is never overwritten.",
    flags: || {
        let own = vec![
            flags::repeated("read", "allow reading the keys with this prefix").value_name("PREFIX"),
            flags::repeated(
                "readwrite",
                "allow reading and writing the keys with this prefix",
            )
            .value_name("PREFIX"),
            flags::repeated("role", "grant an existing role; root allows everything"),
            flags::switch(
                "proxy",
                "create no user, and a certificate that names none, for the gRPC proxy",
            ),
        ];
        [shared_flags(), own].concat()
    },
    examples: &[
        (
            "Give an application its own prefix",
            "quorate cert issue shop --readwrite /shop/ --out shop/",
        ),
        (
            "Give kube-apiserver full access",
            "quorate cert issue kube-apiserver --role root",
        ),
    ],
    action: Action::Run(|call| block_on(issue(call))),
    ..BASE
};

pub(super) const RENEW: Row = Row {
    name: "renew",
    summary: "Renew a client certificate",
    usage: "NAME [flags]",
    description: "\
Replaces `client.crt` and `ca.crt` atomically, and keeps the key, so a running client can reload
them. In an empty directory it creates a new key. The old certificate stays valid until it expires,
and `quorate status` reports it until its clients have connected with the new one.",
    flags: shared_flags,
    examples: &[(
        "Renew a certificate in place",
        "quorate cert renew shop --out shop/",
    )],
    action: Action::Run(|call| block_on(renew(call))),
    ..BASE
};

fn shared_flags() -> Vec<Arg> {
    vec![
        flags::rest(),
        dir_flag(),
        flags::text("out", "directory of the three files (default: NAME)").value_name("DIR"),
        flags::switch(
            "rsa",
            "create an RSA key instead of an ECDSA key, as curl on CentOS 7 needs",
        ),
        flags::text("ttl", "validity, at most 3650d").default_value("365d"),
    ]
}

struct Order {
    session: Session,
    name: String,
    ttl: u64,
    files: ClientFiles,
    wants_rsa: bool,
    /// The certificates of this user.
    known: Vec<CertRow>,
}

impl Order {
    /// Fails before any change if the cluster has no CA, or if the caller is not root.
    async fn new(call: &Invocation<'_>) -> Result<Order, CommandError> {
        let (session, name) = (connection::session(call)?, admin::argument(call, "name")?);
        check_name(&name).map_err(CommandError::bad_args)?;
        let out = Some(call.given.text("out")).filter(|out| !out.is_empty());
        let files = ClientFiles::at(out.unwrap_or(&name).as_ref());
        let ttl = admin::seconds(call.given, "ttl")?;
        check_ttl(ttl, CERTIFICATE_DAYS_MAX)?;
        let mut known: Vec<CertRow> = send(&session, &Command::CertList).await?;
        known.retain(|row| row.name == name);
        Ok(Order {
            session,
            name,
            ttl,
            files,
            known,
            wants_rsa: call.given.is_on("rsa"),
        })
    }

    /// A certificate names only its user, so creating that user again would give it access again.
    fn check_name_is_unused(&self) -> Result<(), String> {
        let Some(row) = self
            .known
            .iter()
            .find(|row| !row.is_proxy && !row.state.has_ended())
        else {
            return Ok(());
        };
        Err(format!(
            "the user {name} no longer exists, but its certificate {serial} is not revoked, and could \
             gain the new user's access. Run `quorate cert revoke {name}` first, or choose another name",
            name = self.name,
            serial = row.serial,
        ))
    }

    /// Loads or creates the key. The certificate is written last, so an interrupted run can be repeated.
    fn key(&self) -> Result<Key, String> {
        let ClientFiles { key: path, ca, .. } = &self.files;
        if let (_, Some(key)) = self.files.read() {
            if self.wants_rsa && !key.is_rsa() {
                return Err(format!(
                    "{} is not an RSA key; choose an empty --out",
                    path.display()
                ));
            }
            return Ok(key);
        }
        if let Some(taken) = [path, ca].into_iter().find(|path| path.exists()) {
            return Err(format!(
                "{} exists without a usable key; choose an empty --out",
                taken.display()
            ));
        }
        let key = if self.wants_rsa {
            Key::generate_rsa()?
        } else {
            Key::generate()?
        };
        ca::write_file(path, key.pem(), 0o600)?;
        Ok(key)
    }

    async fn sign(
        &self,
        key: &Key,
        replaces: Option<String>,
        proxy: bool,
    ) -> Result<(), CommandError> {
        let (name, public_key, ttl) = (self.name.clone(), key.public(), self.ttl);
        let signed: Signed = send(
            &self.session,
            &Command::CertIssue {
                name,
                public_key,
                ttl,
                replaces,
                proxy,
            },
        )
        .await?;
        let issued =
            Issued::read(&signed.chain).ok_or("the response has no certificate".to_owned())?;
        let ClientFiles {
            ca,
            certificate,
            key,
        } = &self.files;
        replace(ca, &signed.trusted)?;
        replace(certificate, &signed.chain)?;
        let [ca, certificate, key] =
            [ca, certificate, key].map(|path: &PathBuf| shell_quote(&path.to_string_lossy()));
        say!(
            "Issued certificate {} to {}, valid until {}.",
            issued.serial,
            self.name,
            show_time(issued.not_after)
        );
        say!("Use it with: --cacert {ca} --cert {certificate} --key {key}");
        Ok(())
    }
}

/// Keeps the mode, so that a renewal under a strict umask leaves the file readable.
fn replace(path: &Path, text: &str) -> Result<(), String> {
    let old = path.metadata();
    ca::write_file(path, text, 0o644)?;
    let Ok(old) = old else { return Ok(()) };
    let flags = rustix::fs::OFlags::NOFOLLOW | rustix::fs::OFlags::NONBLOCK;
    if let Ok(file) = rustix::fs::open(path, flags, rustix::fs::Mode::empty()) {
        // A certificate is public, and its owner may have changed.
        let mode = std::fs::Permissions::from_mode(old.mode() & 0o666 | 0o444);
        let _ = std::fs::File::from(file).set_permissions(mode);
    }
    Ok(())
}

async fn issue(call: &Invocation<'_>) -> Result<(), CommandError> {
    let order = Order::new(call).await?;
    if order.files.certificate.exists() {
        let path = order.files.certificate.display();
        return Err(format!(
            "{path} already exists; run `quorate cert renew`, or choose another --out"
        )
        .into());
    }
    let permissions = permissions(call.given)?;
    let mut roles = call.given.repeated("role");
    if call.given.is_on("proxy") {
        if !(permissions.is_empty() && roles.is_empty()) {
            return Err(CommandError::bad_args(
                "--proxy takes no permissions: each client of the proxy logs in with a password",
            ));
        }
        return order.sign(&order.key()?, None, true).await;
    }
    if !permissions.is_empty() && [ROLE, "root"].contains(&&*order.name) {
        return Err(CommandError::bad_args(
            "this name is reserved, and cannot be limited to a prefix",
        ));
    }
    let session = &order.session;
    let users: pb::AuthUserListResponse = session.call(&pb::AuthUserListRequest {}).await?;
    let known: pb::AuthRoleListResponse = session.call(&pb::AuthRoleListRequest {}).await?;
    let exists =
        |role: &str| role == "root" || role != ROLE && known.roles.iter().any(|name| name == role);
    if let Some(role) = roles.iter().find(|role| !exists(role)) {
        return Err(format!("the role {role:?} does not exist; see `etcdctl role list`").into());
    }
    let is_user = users.users.contains(&order.name);
    if !is_user {
        order.check_name_is_unused()?;
    }
    match (is_user, permissions.is_empty()) {
        (true, _) => eprintln!("The user {} exists, and keeps its permissions.", order.name),
        (false, true) if roles.is_empty() => {
            eprintln!(
                "The user {} may read no keys, which suffices for monitoring. For more, pass --read, \
                 --readwrite or --role.",
                order.name
            );
        }
        (false, false) if exists(&order.name) => {
            return Err(format!(
                "the role {0} exists, and other users may have it. Pass only --role {0}, or choose another name",
                order.name
            )
            .into());
        }
        (false, _) => {}
    }
    if !permissions.is_empty() && exists(&order.name) {
        check_unshared(session, &order.name, users.users).await?;
    }
    let key = order.key()?;
    roles.extend((!permissions.is_empty()).then_some(&*order.name));
    add_user(session, &order.name, permissions, &roles).await?;
    order.sign(&key, None, false).await
}

/// New permissions of the role `name` must reach only the user of that name.
async fn check_unshared(
    session: &Session,
    name: &String,
    users: Vec<String>,
) -> Result<(), CommandError> {
    let channel = session.channel().await?;
    for other in users.into_iter().filter(|user| user != name) {
        let request = pb::AuthUserGetRequest { name: other };
        if channel
            .call_until(&request, session.deadline())
            .await?
            .roles
            .contains(name)
        {
            return Err(format!(
                "the user {:?} also has the role {name}, and would gain these permissions. Use \
                 --role, or choose another name",
                request.name
            )
            .into());
        }
    }
    Ok(())
}

fn permissions(given: &ArgMatches) -> Result<Vec<authpb::Permission>, CommandError> {
    let mut all = Vec::new();
    for (flag, kind) in [("read", Type::Read), ("readwrite", Type::Readwrite)] {
        for prefix in given.repeated(flag) {
            // An unset shell variable must not grant every key.
            if prefix.is_empty() {
                return Err(CommandError::bad_args(format!(
                    "--{flag} needs a prefix; --role root allows all keys"
                )));
            }
            admin::warn_about_wildcards(flag, prefix);
            all.push(authpb::Permission {
                perm_type: kind as i32,
                key: prefix.to_owned().into(),
                range_end: end_of_prefix(prefix.as_bytes()).into(),
            });
        }
    }
    Ok(all)
}

/// Each step may have been taken by an earlier run.
async fn add_user(
    session: &Session,
    user: &str,
    permissions: Vec<authpb::Permission>,
    roles: &[&str],
) -> Result<(), CommandError> {
    let (channel, name) = (session.channel().await?, || user.to_owned());
    let unless_done = |outcome: Result<(), client::Error>| match outcome {
        Err(why) if why.is(&error::USER_ALREADY_EXIST) || why.is(&error::ROLE_ALREADY_EXIST) => {
            Ok(())
        }
        outcome => outcome,
    };
    let options = Some(authpb::UserAddOptions { no_password: true });
    let request = pb::AuthUserAddRequest {
        name: name(),
        options,
        ..Default::default()
    };
    unless_done(
        channel
            .call_until(&request, session.deadline())
            .await
            .map(drop),
    )?;
    if !permissions.is_empty() {
        let request = pb::AuthRoleAddRequest { name: name() };
        unless_done(
            channel
                .call_until(&request, session.deadline())
                .await
                .map(drop),
        )?;
    }
    for perm in permissions.into_iter().map(Some) {
        let request = pb::AuthRoleGrantPermissionRequest { name: name(), perm };
        unless_done(
            channel
                .call_until(&request, session.deadline())
                .await
                .map(drop),
        )?;
    }
    for role in roles {
        let request = pb::AuthUserGrantRoleRequest {
            user: name(),
            role: (*role).to_owned(),
        };
        unless_done(
            channel
                .call_until(&request, session.deadline())
                .await
                .map(drop),
        )?;
    }
    Ok(())
}

async fn renew(call: &Invocation<'_>) -> Result<(), CommandError> {
    let order = Order::new(call).await?;
    let (name, present) = (&order.name, order.files.read().0);
    let mut candidates = order
        .known
        .iter()
        .filter(|row| row.state != CertState::Revoked);
    let old = match &present {
        Some(present) => candidates.find(|row| row.serial == present.serial),
        None => candidates.min_by_key(|row| {
            (
                row.state == CertState::Renewed || !row.successors.is_empty(),
                row.state == CertState::Valid,
                row.expires,
            )
        }),
    };
    let Some(old) = old else {
        let what = present.map_or("there is no".to_owned(), |_| {
            format!("{} is not a", order.files.certificate.display())
        });
        return Err(format!(
            "{what} renewable certificate of {name} in this cluster; see `quorate cert list`. For a \
             new one, run `quorate cert issue {name}` with an empty --out"
        )
        .into());
    };
    order
        .sign(&order.key()?, Some(old.serial.clone()), old.is_proxy)
        .await?;
    eprintln!(
        "Deploy these files, and restart or reload each client. The old certificate's connections \
         end at {}.",
        show_time(old.expires)
    );
    Ok(())
}
