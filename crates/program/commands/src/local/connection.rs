//! Connects to a cluster as the flags say, or with the certificates of this machine's member.

use std::path::Path;

use clap::Arg;
use cli::CommandError;
use cli::command_line::{CommandLine, Syntax};
use cli::flags;
use client::{Credentials, Endpoint, TlsOptions};
use config::{Config, Env};
use ctl::session::Session;

use super::address::local_url;
use super::installation::read_config;
use crate::admin::NOT_MANAGED;
use crate::table::Invocation;

pub(crate) fn dir_flag() -> Arg {
    flags::text(
        "dir",
        "connect as root to the member that runs from this directory",
    )
}

/// A connection flag on the command line that [`dir_flag`] overrides. Variables do not count.
pub(crate) fn flag_overridden_by_dir(call: &Invocation<'_>) -> Option<&'static str> {
    let is_typed = |flag: &str| !call.line.typed_values(flag).is_empty();
    ["endpoints", "discovery-srv", "user", "cert"]
        .into_iter()
        .find(|flag| is_typed("dir") && is_typed(flag))
}

/// The session of the connection flags, or of [`dir_flag`].
pub(crate) fn session(call: &Invocation<'_>) -> Result<Session, CommandError> {
    let session = Session::new(call.given)?;
    let Some(dir) = call.given.get_one::<String>("dir") else {
        return Ok(session);
    };
    if let Some(flag) = flag_overridden_by_dir(call) {
        eprintln!(
            "warning: --{flag} is ignored, because --dir connects as root to its own member."
        );
    }

    let conf = Path::new(dir).join("etcd.conf");
    as_root(session, &read_config(&conf, &Env::without_variables())?)
}

/// Root's session with a managed member of this machine, whatever the environment says.
pub(crate) fn local_session(config: &Config) -> Result<Session, CommandError> {
    let mut line = CommandLine::read(ctl::etcdctl::table(), Syntax::Cobra, &["version".into()]);
    as_root(Session::new(&line.matches()?)?, config)
}

fn as_root(mut session: Session, config: &Config) -> Result<Session, CommandError> {
    let local = Endpoint::in_list(&local_url(config));
    session.options = session.options.with_endpoints(vec![local]);
    session.options.tls = Some(root_tls(config).ok_or(NOT_MANAGED.to_owned())?);
    session.options.credentials = Credentials::None;
    Ok(session)
}

/// Root's files, if the member is managed.
fn root_tls(config: &Config) -> Option<TlsOptions> {
    let files = ca::Dir(config.managed_dir.clone()?).admin();
    Some(TlsOptions {
        certificate: Some((files.certificate, files.key)),
        authorities: Some(files.ca),
        ..TlsOptions::default()
    })
}

/// The TLS files with which this member acts as a client. The other members usually trust the same
/// CA.
pub(crate) fn own_tls(config: &Config) -> TlsOptions {
    if let Some(root) = root_tls(config) {
        return root;
    }
    let own = config.client_tls.clone();
    let is_asked = own.client_cert_auth || own.trusted_ca_file.is_some();
    let pair = own.client_cert_file.zip(own.client_key_file);
    let pair = pair.or(own.cert_file.zip(own.key_file));
    TlsOptions {
        certificate: pair.filter(|_| is_asked),
        authorities: own.trusted_ca_file,
        ..TlsOptions::default()
    }
}
