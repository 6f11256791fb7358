//! The settings of the gRPC proxy.

use std::time::Duration;

use transport::tls::{Setup, ToolOptions};
use transport::url::Url;

/// The checked flags of `grpc-proxy start`.
pub struct Options {
    pub listen: Url,
    pub listen_tls: Setup,
    pub metrics: Option<Url>,
    pub streams_max: u32,
    pub ping_interval: Option<Duration>,
    pub ping_timeout: Duration,
    pub ping_gap_min: Duration,
    pub endpoints: Vec<String>,
    pub sync_interval: Option<Duration>,
    pub discovery_srv: String,
    pub discovery_srv_name: String,
    pub insecure_discovery: bool,
    pub member_tls: Option<ToolOptions>,
    pub dial_keepalive: (Duration, Duration),
    pub pings_when_idle: bool,
    pub send_bytes_max: usize,
    pub receive_bytes_max: usize,
    pub advertised: String,
    pub resolver_prefix: String,
    pub resolver_ttl: i64,
    pub namespace: String,
    pub is_ordered: bool,
    pub logs_calls: bool,
    pub debug: bool,
    pub pprof: bool,
}

impl Options {
    /// Largest message of a client: grpc-go's default, or what may be passed on.
    pub fn request_bytes_max(&self) -> usize {
        self.send_bytes_max.max(4 << 20)
    }
}
