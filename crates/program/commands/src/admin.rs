//! The administrative requests of commands such as `quorate token`, and their arguments and output.

use std::time::Duration;

use ca::protocol::{ADMIN_PATH, Command};
use clap::ArgMatches;
use cli::flags::Given as _;
use cli::{CommandError, harmless, say};
use client::Credentials;
use client::http1::Http;
use ctl::Format;
use ctl::session::Session;
use http::{Request, StatusCode, header};
use proto::etcdserverpb as pb;
use serde::de::DeserializeOwned;

use crate::table::Invocation;

/// A route that serves commands.
pub(crate) struct Target {
    pub(crate) path: &'static str,
    pub(crate) timeout: Duration,
    /// The error if the server lacks the route.
    pub(crate) not_found: &'static str,
}

const PKI: Target = Target {
    path: ADMIN_PATH,
    // A rotation waits for all members twice.
    timeout: Duration::from_secs(30),
    not_found: NOT_MANAGED,
};
pub(crate) const NOT_MANAGED: &str =
    "this cluster does not manage its certificates; only a cluster created by `quorate init` does";

pub(crate) const EXIT_STATUSES: &[(u8, &str)] = &[
    (0, "Success"),
    (1, "The command failed, or a flag is invalid"),
    (2, "No endpoints"),
    (128, "Invalid or conflicting arguments"),
];

/// Sends a command about tokens or certificates.
pub(crate) async fn send<T: DeserializeOwned>(
    session: &Session,
    command: &Command,
) -> Result<T, CommandError> {
    post(session, &PKI, command).await
}

/// Sends a command to the first endpoint that can serve it.
pub(crate) async fn post<T: DeserializeOwned>(
    session: &Session,
    target: &Target,
    command: &impl serde::Serialize,
) -> Result<T, CommandError> {
    let http = Http::new(session.options.tls.as_ref(), session.options.dial_timeout)?;
    let mut request = Request::post(target.path);
    if let Some(token) = auth_token(session).await? {
        request = request.header(header::AUTHORIZATION, token);
    }
    let request = request.body(
        serde_json::to_vec(command)
            .expect("texts and numbers")
            .into(),
    );
    let request: Request<bytes::Bytes> = request.map_err(|why| why.to_string())?;
    let mut last = String::new();
    for endpoint in session.endpoints() {
        let response =
            tokio::time::timeout(target.timeout, http.send(endpoint, request.clone())).await;
        let response = response.map_or(Err("timeout".to_owned()), |sent| {
            sent.map_err(|why| why.text)
        });
        last = match response.map(|response| (response.status(), response.into_body())) {
            Ok((StatusCode::OK, body)) => {
                return Ok(serde_json::from_slice(&body)
                    .map_err(|why| format!("invalid response: {why}"))?);
            }
            Ok((StatusCode::NOT_FOUND, _)) => target.not_found.to_owned(),
            Ok((status, body)) => {
                let text = harmless(String::from_utf8_lossy(&body).trim_end());
                if status != StatusCode::SERVICE_UNAVAILABLE {
                    return Err(text.into());
                }
                text
            }
            Err(why) => format!(
                "no response from {endpoint}: {why}. Check that the member is running and has a quorum. Run \
                 this as root on a member, pass its --dir, or pass --endpoints, --cacert, --cert and --key",
            ),
        };
    }
    Err(last.into())
}

pub(crate) async fn auth_token(session: &Session) -> Result<Option<String>, CommandError> {
    Ok(match session.options.credentials.clone() {
        Credentials::None => None,
        Credentials::Token(token) => Some(token),
        Credentials::User { name, password } => {
            let request = pb::AuthenticateRequest { name, password };
            match session
                .channel()
                .await?
                .call_until(&request, session.deadline())
                .await
            {
                Err(why) if why.is(&proto::error::AUTH_NOT_ENABLED) => None,
                response => Some(response?.token),
            }
        }
    })
}

/// The only argument.
pub(crate) fn argument(call: &Invocation<'_>, what: &str) -> Result<String, CommandError> {
    let [argument] = call
        .args()
        .try_into()
        .map_err(|_| CommandError::bad_args(format!("expected exactly one {what}")))?;
    Ok(argument)
}

/// Reads a flag such as `90d` or `1h30m`.
pub(crate) fn seconds(given: &ArgMatches, flag: &str) -> Result<u64, String> {
    let text = given.text(flag).trim();
    let nanos = go::read_duration_with_days(text).ok();
    let seconds = nanos.and_then(|nanos| u64::try_from(nanos / 1_000_000_000).ok());
    seconds.filter(|seconds| *seconds > 0).ok_or(format!(
        "invalid --{flag} {text:?}: expected a duration such as 30m, 12h or 90d"
    ))
}

pub(crate) fn show_time(seconds: u64) -> String {
    go::rfc3339::seconds(Duration::from_secs(seconds)).to_string()
}

/// Prints `rows` as JSON or as a table, as `--write-out` says.
pub(crate) fn print<T: serde::Serialize, const N: usize>(
    session: &Session,
    rows: &[T],
    head: [&str; N],
    cells: impl Fn(&T) -> [String; N],
) {
    if matches!(session.format(), Format::Json) {
        return say!("{}", serde_json::json!(rows));
    }
    let mut table = vec![head.map(str::to_owned)];
    table.extend(
        rows.iter()
            .map(|row| cells(row).map(|cell| harmless(&cell))),
    );
    say!("{}", cli::output::columns(&table).join("\n"));
}

pub(crate) fn warn_about_wildcards(flag: &str, prefix: &str) {
    if prefix.contains(['*', '?', ',', '"', '\'']) || prefix.contains(char::is_whitespace) {
        eprintln!(
            "warning: --{flag} allows only the keys that begin with exactly {prefix:?}. A prefix has \
             no wildcards; for several prefixes, repeat the flag"
        );
    }
}
