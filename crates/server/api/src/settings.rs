//! The options that only the client API reads. Those that it shares with the member's threads or
//! the peer port are in [`member::Settings`].

use std::time::Duration;

use config::{Config, Console};
use transport::tls::Anonymous;

/// The settings of an [`Api`](crate::Api).
#[derive(Clone, Debug)]
pub struct Settings {
    /// Shortest TTL in seconds. Shorter ones are raised to this when this member grants a lease.
    pub(crate) lease_ttl_min_s: i64,
    /// Whether the v3 API is served as JSON.
    pub(crate) grpc_gateway: bool,
    /// Whether profiles are served, and the level of the log may be changed.
    pub(crate) pprof: bool,
    pub(crate) console: Console,
    /// The prefix of the keys of services, for the console.
    pub(crate) services_prefix: String,
    /// Whether the duration of calls is recorded for each method.
    pub(crate) extensive: bool,
    /// Unary calls that take longer than this are logged.
    pub(crate) warning_unary_request: Duration,
    /// Whether a password may stand in for a client certificate.
    pub(crate) client_cert_optional: bool,
    /// The program's name and arguments, for `/debug/vars`.
    pub(crate) command_line: Vec<String>,
    /// The startup enables authentication before it admits clients.
    pub(crate) has_root_password: bool,
}

impl Settings {
    /// The configuration does not determine `has_root_password`, because a member with managed
    /// certificates generates a password.
    pub fn new(config: &Config, has_root_password: bool) -> Settings {
        Settings {
            lease_ttl_min_s: lease_ttl_min_s(config),
            grpc_gateway: config.grpc_gateway,
            pprof: config.monitoring.pprof,
            console: config.console,
            services_prefix: config.services.prefix.clone(),
            extensive: config.monitoring.extensive,
            warning_unary_request: config.monitoring.warning_unary_request,
            client_cert_optional: config.client_tls.anonymous == Anonymous::Anybody,
            command_line: config.command_line.clone(),
            has_root_password,
        }
    }
}

#[cfg(test)]
impl Default for Settings {
    fn default() -> Settings {
        Settings::new(&Config::default(), false)
    }
}

/// One and a half election timeouts, in whole seconds, rounded up. Source: upstream `minTTL`.
fn lease_ttl_min_s(config: &Config) -> i64 {
    let ms = 3 * config.raft.election_ticks() as u64 * config.raft.heartbeat_ms / 2;
    i64::try_from(ms.div_ceil(1_000)).unwrap_or(i64::MAX)
}
