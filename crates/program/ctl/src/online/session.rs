//! What all commands of the v3 API share: flags, and calls with a time limit.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches};
use cli::command_line::CommandLine;
use cli::flags::{self, Given as _, Kind};
use cli::{CommandError, EXIT_BAD_CONNECTION, terminal};
use client::http1::Http;
use client::{Channel, Credentials, Endpoint, Error, Options, TlsOptions, endpoints_file};
use tokio::time::Instant;

use super::variables;
use crate::defaults::Defaults;
use crate::print::{Format, Printer};

/// Flags of every command. Source: upstream `etcdctl/ctlv3/ctl.go`.
pub fn flags() -> Vec<Arg> {
    use flags::{duration, list, number, switch, text};
    let flags = vec![
        text(
            "auth-jwt-token",
            "JWT token used for authentication (if this option is used, --user and --password should not be set)",
        ),
        text(
            "cacert",
            "verify certificates of TLS-enabled secure servers using this CA bundle",
        ),
        text(
            "cert",
            "identify secure client using this TLS certificate file",
        ),
        duration(
            "command-timeout",
            "timeout for short running command (excluding dial timeout)",
        )
        .default_value("5s"),
        switch("debug", "print the settings on standard error"),
        duration("dial-timeout", "time limit for logging in").default_value("2s"),
        text(
            "discovery-srv",
            "domain name to query for SRV records describing cluster endpoints",
        )
        .short('d'),
        text(
            "discovery-srv-name",
            "service name to query when using DNS discovery",
        ),
        list("endpoints", "gRPC endpoints").default_value("127.0.0.1:2379"),
        switch("hex", "print byte strings as hex encoded strings"),
        switch(
            "insecure-discovery",
            "accept insecure SRV records describing cluster endpoints",
        )
        .default_value("true"),
        switch(
            "insecure-skip-tls-verify",
            "skip server certificate verification (CAUTION: this option should be enabled only for testing purposes)",
        ),
        switch(
            "insecure-transport",
            "disable transport security for client connections",
        )
        .default_value("true"),
        duration("keepalive-time", "keepalive time for client connections").default_value("2s"),
        duration(
            "keepalive-timeout",
            "keepalive timeout for client connections",
        )
        .default_value("6s"),
        text("key", "identify secure client using this TLS key file"),
        number(
            "max-recv-bytes",
            "client-side response receive limit in bytes (0: 2 GiB)",
        ),
        number(
            "max-request-bytes",
            "client-side request send limit in bytes (0: 2 MiB)",
        ),
        text(
            "password",
            "password for authentication (if this option is used, --user option shouldn't include password)",
        ),
        text(
            "user",
            "username[:password] for authentication (prompt if password is not supplied)",
        ),
        text(
            "write-out",
            "set the output format (fields, json, protobuf, simple, table)",
        )
        .short('w')
        .default_value("simple"),
    ];
    flags.into_iter().map(|flag| flag.global(true)).collect()
}

/// Adds the [`flags()`] that the defaults files of `etcdctl` and `variables` set to a command line.
pub fn apply_environment(
    line: &mut CommandLine,
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> Result<(), CommandError> {
    Defaults::read()?.apply(line);
    for warning in variables::apply(line, variables)? {
        eprintln!("warning: {warning}");
    }
    Ok(())
}

/// The settings of one run.
#[derive(Clone, Debug)]
pub struct Session {
    pub(super) printer: Printer,
    pub options: Options,
    command_timeout: Duration,
    /// Whether the user asked for a time limit.
    is_limited: bool,
    /// Whether the user set `--max-request-bytes`.
    has_send_limit: bool,
    /// Gets the reason why a channel cannot connect.
    pub(super) on_unreachable: fn(&str),
}

impl Session {
    /// Checks the flags of every command.
    pub fn new(given: &ArgMatches) -> Result<Self, CommandError> {
        let printer = Printer::new(given.text("write-out"), given.is_on("hex"))?;
        let (domain, name) = (
            given.text("discovery-srv"),
            given.text("discovery-srv-name"),
        );
        let mut endpoints = discovered(domain, name, given.is_on("insecure-discovery"))?;
        let mut endpoints_file = None;
        if endpoints.is_empty() {
            let listed = given.list("endpoints");
            if let [only] = listed[..] {
                endpoints_file = only.strip_prefix(endpoints_file::SCHEME).map(PathBuf::from);
            }
            endpoints = match &endpoints_file {
                Some(path) => endpoints_in(path)?,
                None => listed.into_iter().map(Endpoint::in_list).collect(),
            };
        }
        if given.is_on("debug") {
            print_settings(given);
        }
        let no_client = |why: String| CommandError::from(why).with_code(EXIT_BAD_CONNECTION);
        if endpoints.is_empty() {
            return Err(no_client("etcdclient: no available endpoints".to_owned()));
        }
        let (send, receive) = (
            given.number("max-request-bytes"),
            given.number("max-recv-bytes"),
        );
        if receive > 0 && send > receive {
            return Err(no_client(format!(
                "gRPC message recv limit ({receive} bytes) must be greater than send limit ({send} bytes)"
            )));
        }
        let bytes_max = |name, default| match given.number(name) {
            0 => default,
            bytes => usize::try_from(bytes).unwrap_or(default),
        };
        let defaults = Options::to(Vec::new());
        let options = Options {
            endpoints,
            endpoints_file,
            spreads: true,
            tls: tls(given, "")?,
            credentials: credentials(given, "")?,
            dial_timeout: given.duration("dial-timeout"),
            keepalive: (
                given.duration("keepalive-time"),
                given.duration("keepalive-timeout"),
            ),
            stream_window: defaults.stream_window,
            message_bytes_max: (
                bytes_max("max-request-bytes", defaults.message_bytes_max.0),
                bytes_max("max-recv-bytes", defaults.message_bytes_max.1),
            ),
        };
        Ok(Session {
            printer,
            options,
            command_timeout: given.duration("command-timeout"),
            on_unreachable: cli::warn_unreachable,
            has_send_limit: send > 0,
            is_limited: given.value_source("command-timeout") == Some(ValueSource::CommandLine),
        })
    }

    /// The value of `--write-out`.
    pub fn format(&self) -> Format {
        self.printer.format
    }

    /// Leaves the limit on the size of a request to the server, unless the user has set one.
    pub fn without_send_limit(mut self) -> Self {
        if !self.has_send_limit {
            self.options.message_bytes_max.0 = usize::MAX;
        }
        self
    }

    /// The endpoints of the cluster as given.
    pub fn endpoints(&self) -> &[Endpoint] {
        &self.options.endpoints
    }

    /// A channel to the cluster, for a user who has logged in.
    pub async fn channel(&self) -> Result<Channel, CommandError> {
        let mistakes = self.endpoints().iter().map(Endpoint::mistake);
        if let Some(mistakes) = mistakes.collect::<Option<Vec<_>>>() {
            // No waiting helps.
            return Err(mistakes.join("; ").into());
        }
        self.connect(self.options.clone()).await
    }

    /// The same, to some endpoints.
    pub async fn channel_to(&self, endpoints: Vec<Endpoint>) -> Result<Channel, CommandError> {
        self.connect(self.options.with_endpoints(endpoints)).await
    }

    async fn connect(&self, options: Options) -> Result<Channel, CommandError> {
        let channel = Channel::new(options).map_err(CommandError::bad_args)?;
        let channel = channel.on_unreachable(self.on_unreachable);
        let logged_in = channel.log_in().await;
        logged_in.map_err(|why| CommandError::from(why).with_code(EXIT_BAD_CONNECTION))?;
        Ok(channel)
    }

    /// A channel to one endpoint, for a user who has not logged in yet.
    pub fn channel_of(&self, endpoint: &Endpoint) -> Result<Channel, Error> {
        let channel = Channel::new(self.options.with_endpoints(vec![endpoint.clone()]));
        channel.map_err(Error::of_options)
    }

    /// A channel to one server of another cluster. The flags for its certificates and its user begin
    /// with `prefix`; the others are those of every command.
    pub(super) async fn channel_elsewhere(
        &self,
        given: &ArgMatches,
        prefix: &str,
        endpoint: Endpoint,
    ) -> Result<Channel, CommandError> {
        let there = Session {
            options: Options {
                tls: tls(given, prefix)?,
                credentials: credentials(given, prefix)?,
                ..self.options.clone()
            },
            ..*self
        };
        there.channel_to(vec![endpoint]).await
    }

    /// The metrics of the first endpoint.
    pub(super) async fn metrics(&self) -> Result<String, String> {
        let http = Http::new(self.options.tls.as_ref(), self.command_timeout)?;
        let request = http::Request::get("/metrics").body(bytes::Bytes::new());
        let request = request.map_err(|why| why.to_string())?;
        let answer = http.send(&self.options.endpoints[0], request);
        let answer = tokio::time::timeout(self.command_timeout, answer).await;
        let answer = answer.map_err(|_| "context deadline exceeded".to_owned())?;
        let answer = answer.map_err(|why| why.text)?;
        Ok(String::from_utf8_lossy(answer.body()).into_owned())
    }

    /// The end of a short call that begins now.
    pub fn deadline(&self) -> Option<Instant> {
        Some(Instant::now() + self.command_timeout)
    }

    /// The end of a long call: only if the user asked for one.
    pub(super) fn long_deadline(&self) -> Option<Instant> {
        self.deadline().filter(|_| self.is_limited)
    }

    /// One short call to the cluster.
    pub async fn call<Q: client::Request>(&self, request: &Q) -> Result<Q::Response, CommandError> {
        let channel = self.channel().await?;
        Ok(channel.call_until(request, self.deadline()).await?)
    }

    /// One call to the cluster that waits as long as it takes, unless the user asked for a limit.
    pub(super) async fn long_call<Q: client::Request>(
        &self,
        request: &Q,
    ) -> Result<Q::Response, CommandError> {
        let channel = self.channel().await?;
        Ok(channel.call_until(request, self.long_deadline()).await?)
    }
}

fn endpoints_in(path: &Path) -> Result<Vec<Endpoint>, String> {
    endpoints_file::read(path).map_err(|why| {
        let text = cli::path_error("open", path, &why);
        match why.kind() {
            std::io::ErrorKind::PermissionDenied => format!(
                "{text}. The agent's connection is only for root; use sudo, or pass --endpoints. \
                 The agent's --allow-users lets others list and register services"
            ),
            _ => text,
        }
    })
}

/// Prints the flags of every command as variables, without secrets.
fn print_settings(given: &ArgMatches) {
    for flag in flags() {
        let name = flag.get_id().as_str();
        let value = match name {
            "password" | "user" | "auth-jwt-token" => String::new(),
            _ if Kind::of(&flag) == Kind::List => format!("[{}]", given.list(name).join(",")),
            _ => {
                let value = given.get_raw(name).and_then(Iterator::last);
                value.unwrap_or_default().to_string_lossy().into_owned()
            }
        };
        eprintln!("{}={value}", variables::name_of(name));
    }
}

/// Endpoints by the SRV records of a domain, if one is given. Source: upstream
/// `etcdctl/ctlv3/command/global.go`, `endpointsFromFlagValue`.
pub(super) fn discovered(
    domain: &str,
    name: &str,
    is_insecure: bool,
) -> Result<Vec<Endpoint>, String> {
    if domain.is_empty() {
        return Ok(Vec::new());
    }
    let found = std::thread::scope(|scope| {
        // A thread of its own, because this one may run an event loop already. Nothing else is to
        // be done before the endpoints are known.
        let lookup = scope.spawn(|| {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .map_err(|why| why.to_string())?;
            runtime.block_on(discovery::srv::clients(domain, name))
        });
        lookup
            .join()
            .map_err(|_| "the lookup panicked".to_owned())?
    })?;
    let mut endpoints = Vec::new();
    for found in found {
        if !is_insecure && !found.url.is_tls() {
            let url = go::quote(found.url.to_string().as_bytes());
            eprintln!("ignoring discovered insecure endpoint {url}");
            continue;
        }
        endpoints.push(Endpoint::parse(&found.url.to_string())?);
    }
    Ok(endpoints)
}

/// Reads the flags whose names begin with `prefix`. Source: upstream `client/v3/config.go`,
/// `newTLSConfig`.
pub(super) fn tls(given: &ArgMatches, prefix: &str) -> Result<Option<TlsOptions>, CommandError> {
    let flag = |name: &str| format!("{prefix}{name}");
    let text = |name: &str| (given.text(name), given.value_source(name));
    let file = |name: &str| match text(&flag(name)) {
        ("", Some(ValueSource::CommandLine)) => {
            let why = format!("empty string is passed to --{name} option");
            Err(CommandError::bad_args(why))
        }
        ("", _) => Ok(None),
        (path, _) => Ok(Some(PathBuf::from(path))),
    };
    let (certificate, key, authorities) = (file("cert")?, file("key")?, file("cacert")?);
    // The flag exists for the cluster of every command alone.
    let skips_verification = prefix.is_empty() && given.is_on("insecure-skip-tls-verify");
    let is_plain = certificate.is_none() && key.is_none() && authorities.is_none();
    if is_plain && !skips_verification && given.is_on(&flag("insecure-transport")) {
        return Ok(None);
    }
    let certificate = match (certificate, key) {
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (None, None) => None,
        (certificate, key) => {
            let show = |path: Option<PathBuf>| path.unwrap_or_default().display().to_string();
            let (key, certificate) = (show(key), show(certificate));
            return Err(CommandError::bad_args(format!(
                "KeyFile and CertFile must both be present[key: {key}, cert: {certificate}]"
            )));
        }
    };
    Ok(Some(TlsOptions {
        certificate,
        authorities,
        skips_verification,
        ..TlsOptions::default()
    }))
}

/// Reads the flags whose names begin with `prefix`.
fn credentials(given: &ArgMatches, prefix: &str) -> Result<Credentials, CommandError> {
    let flag = |name: &str| format!("{prefix}{name}");
    let (user, password) = (given.text(&flag("user")), given.text(&flag("password")));
    let token = given.text("auth-jwt-token");
    if prefix.is_empty() && !token.is_empty() {
        return Ok(Credentials::Token(token.to_owned()));
    }
    let (name, password) = match (user, password) {
        ("", _) => return Ok(Credentials::None),
        (user, "") => match user.split_once(':') {
            Some((name, password)) => (name, password.to_owned()),
            None if prefix.is_empty() => (user, terminal::ask_password("Password: ")?),
            None => (user, terminal::ask_password("Destination Password: ")?),
        },
        (user, password) => (user, password.to_owned()),
    };
    Ok(Credentials::User {
        name: name.to_owned(),
        password,
    })
}
