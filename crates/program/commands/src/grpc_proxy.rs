//! `quorate grpc-proxy`: the flags of the gRPC proxy, with etcd's names, defaults and error texts.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Arg, ArgMatches};
use cli::CommandError;
use cli::flags::Kind::{self, Bool, Duration as Time, Int, List, Text, Uint, Uint32};
use cli::flags::{self, Given as _};
use go::quote;
use proxy::grpc::Options;
use transport::tls::{self, CIPHER_SUITES, Generated, Setup, TlsVersion, ToolOptions};
use transport::url::Url;

use crate::table::{Action, Invocation, Row, Syntax};

pub(crate) const ROW: Row = Row {
    name: "grpc-proxy",
    summary: "Cache reads and share watches among many clients",
    usage: "start [flags]",
    description: "\
Reduces the load on a cluster by coalescing watches and lease renewals and by caching
serializable reads.",
    syntax: Syntax::EtcdProxy,
    exit_statuses: START.exit_statuses,
    action: Action::Subcommands(&[START]),
    ..Row::DEFAULT
};

const START: Row = Row {
    name: "start",
    summary: "Start the gRPC proxy",
    description: "\
Serves the v3 API and forwards requests to the endpoints. It runs until it is interrupted.",
    flags,
    examples: &[
        (
            "Proxy a cluster at 127.0.0.1:23790",
            "quorate grpc-proxy start --endpoints 10.0.0.1:2379,10.0.0.2:2379",
        ),
        (
            "Add a prefix to all keys of clients",
            "quorate grpc-proxy start --endpoints 10.0.0.1:2379 --namespace team-a/",
        ),
    ],
    exit_statuses: &[
        (0, "Only the help was printed"),
        (1, "Cannot start, or a flag is invalid"),
    ],
    action: Action::Run(run),
    ..Row::DEFAULT
};

/// Name, type, default and help of each flag.
#[rustfmt::skip]
const FLAGS: &[(&str, Kind, &str, &str)] = &[
    ("advertise-client-url", Text, "127.0.0.1:23790", "address of this proxy in the member list; empty: list the cluster's members"),
    ("auto-tls", Bool, "false", "serve TLS with a generated certificate"),
    ("cacert", Text, "", "CA bundle for verifying members"),
    ("cert", Text, "", "client certificate for members; must have no common name"),
    ("cert-file", Text, "", "server certificate for clients"),
    ("client-crl-file", Text, "", "revocation list for client certificates"),
    ("data-dir", Text, "default.proxy", "directory for the certificate of --auto-tls"),
    ("debug", Bool, "false", "enable debug logging"),
    ("dial-keepalive-time", Time, "0s", "ping interval for idle members; at least 10s"),
    ("dial-keepalive-timeout", Time, "20s", "ping timeout for members"),
    ("discovery-srv", Text, "", "domain whose SRV records name the members"),
    ("discovery-srv-name", Text, "", "suffix of the SRV service name"),
    ("enable-pprof", Bool, "false", "has no effect"),
    ("endpoints", List, "127.0.0.1:2379", "comma-separated client URLs of members"),
    ("endpoints-auto-sync-interval", Time, "0s", "endpoint refresh interval; 0 disables it"),
    ("experimental-enable-grpc-logging", Bool, "false", "log each call"),
    ("experimental-leasing-prefix", Text, "", "not supported"),
    ("experimental-serializable-ordering", Bool, "false", "keep serializable reads monotonic"),
    ("grpc-keepalive-interval", Time, "2h0m0s", "ping interval for idle clients; 0 disables it"),
    ("grpc-keepalive-min-time", Time, "5s", "minimum interval between a client's pings"),
    ("grpc-keepalive-timeout", Time, "20s", "ping timeout for clients"),
    ("insecure-discovery", Bool, "false", "accept SRV records of members without TLS"),
    ("insecure-skip-tls-verify", Bool, "false", "do not verify members; for testing only"),
    ("key", Text, "", "private key for --cert"),
    ("key-file", Text, "", "private key for --cert-file"),
    ("listen-addr", Text, "127.0.0.1:23790", "address for clients"),
    ("listen-cipher-suites", List, "", "comma-separated TLS 1.2 cipher suites for clients"),
    ("max-concurrent-streams", Uint32, "4294967295", "maximum number of streams per connection"),
    ("max-recv-bytes", Int, "2147483647", "maximum size of a response from a member"),
    ("max-send-bytes", Int, "1572864", "maximum size of a request to a member"),
    ("metrics-addr", Text, "", "URL of another listener for metrics and health"),
    ("namespace", Text, "", "prefix for all keys of clients"),
    ("permit-without-stream", Bool, "false", "ping members even while no call is open"),
    ("resolver-prefix", Text, "", "prefix of the keys under which proxies register"),
    ("resolver-ttl", Int, "0", "time to live of the registration, in seconds"),
    ("self-signed-cert-validity", Uint, "1", "years until the --auto-tls certificate expires"),
    ("tls-max-version", Text, "", "highest TLS version for clients: TLS1.2 or TLS1.3"),
    ("tls-min-version", Text, "TLS1.2", "lowest TLS version for clients"),
    ("trusted-ca-file", Text, "", "CA bundle for clients; requires client certificates"),
];

fn flags() -> Vec<Arg> {
    let flags = FLAGS.iter().map(|&(name, kind, default, help)| {
        let flag = match kind {
            Bool => flags::switch(name, help),
            Int => flags::number(name, help),
            List => flags::list(name, help),
            Text => flags::text(name, help),
            Time => flags::duration(name, help),
            Uint => flags::unsigned(name, help),
            Uint32 => flags::unsigned(name, help).value_name("uint32"),
        };
        flag.default_value(default)
    });
    flags.chain([flags::rest()]).collect()
}

fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    (call.allocator.use_small_pages)();
    let Err(why) = Values(call.given).options().and_then(proxy::grpc::run);
    Err(CommandError::bare(why, 1))
}

/// The values of [`FLAGS`]. An empty text or a zero means that a flag is unset.
struct Values<'a>(&'a ArgMatches);

impl Values<'_> {
    fn text(&self, name: &str) -> String {
        self.0.text(name).to_owned()
    }

    fn list(&self, name: &str) -> Vec<String> {
        let items = self
            .0
            .list(name)
            .into_iter()
            .filter(|item| !item.is_empty());
        items.map(str::to_owned).collect()
    }

    fn positive(&self, name: &str) -> Option<u64> {
        Some(self.0.unsigned(name).min(i64::MAX as u64)).filter(|number| *number > 0)
    }

    fn time(&self, name: &str) -> Option<Duration> {
        Some(self.0.duration(name)).filter(|time| !time.is_zero())
    }

    fn path(&self, name: &str) -> Option<PathBuf> {
        Some(self.text(name))
            .filter(|path| !path.is_empty())
            .map(PathBuf::from)
    }

    fn options(&self) -> Result<Options, String> {
        let (resolver_prefix, resolver_ttl) =
            (self.text("resolver-prefix"), self.0.number("resolver-ttl"));
        let advertised = self.text("advertise-client-url");
        match (resolver_prefix.is_empty(), resolver_ttl > 0) {
            (false, false) => return Err(format!("invalid resolver-ttl {resolver_ttl}")),
            (true, true) => return Err("invalid resolver-prefix \"\"".to_owned()),
            (false, true) if advertised.is_empty() => {
                return Err("invalid advertise-client-url \"\"".to_owned());
            }
            _ => {}
        }
        // Other proxies with this flag serve their caches until a writer notifies them.
        if !self.text("experimental-leasing-prefix").is_empty() {
            return Err("--experimental-leasing-prefix is not supported: remove it from all proxies of the cluster".to_owned());
        }
        let (listen, listen_tls) = self.listener()?;
        let metrics = Some(self.text("metrics-addr")).filter(|url| !url.is_empty());
        let metrics = metrics.map(|url| {
            Url::parse(&url).map_err(|why| format!("cannot parse {}: {why}", quote(&url)))
        });
        let bytes = |name, default| match self.0.number(name) {
            ..=0 => default,
            bytes => bytes.min(i32::MAX.into()) as usize,
        };
        let time = |name, seconds| self.time(name).unwrap_or(Duration::from_secs(seconds));
        Ok(Options {
            listen,
            listen_tls,
            metrics: metrics.transpose()?,
            streams_max: self
                .positive("max-concurrent-streams")
                .map_or(u32::MAX, |count| count as u32),
            ping_interval: self.time("grpc-keepalive-interval"),
            // For 0 grpc-go has these.
            ping_timeout: time("grpc-keepalive-timeout", 20),
            ping_gap_min: time("grpc-keepalive-min-time", 300),
            endpoints: self.list("endpoints"),
            sync_interval: self.time("endpoints-auto-sync-interval"),
            discovery_srv: self.text("discovery-srv"),
            discovery_srv_name: self.text("discovery-srv-name"),
            insecure_discovery: self.0.is_on("insecure-discovery"),
            member_tls: self.member_tls()?,
            // Without pings, the watches at a member that has vanished would be silent.
            dial_keepalive: (
                time("dial-keepalive-time", 10),
                time("dial-keepalive-timeout", 20),
            ),
            pings_when_idle: self.0.is_on("permit-without-stream"),
            send_bytes_max: bytes("max-send-bytes", 2 << 20),
            receive_bytes_max: bytes("max-recv-bytes", i32::MAX as usize),
            advertised,
            resolver_prefix,
            resolver_ttl,
            namespace: self.text("namespace"),
            is_ordered: self.0.is_on("experimental-serializable-ordering"),
            logs_calls: self.0.is_on("experimental-enable-grpc-logging"),
            debug: self.0.is_on("debug"),
            pprof: self.0.is_on("enable-pprof"),
        })
    }

    fn listener(&self) -> Result<(Url, Setup), String> {
        let years = self.positive("self-signed-cert-validity");
        if self.0.is_on("auto-tls") && years.is_none() {
            return Err("selfSignedCertValidity is invalid,it should be greater than 0".to_owned());
        }
        let (min, max) = (
            self.version("tls-min-version")?,
            self.version("tls-max-version")?,
        );
        if max.is_some() && min > max {
            return Err("min version (TLS1.3) is greater than max version (TLS1.2)".to_owned());
        }
        let cipher_suites = self.list("listen-cipher-suites");
        if min == Some(TlsVersion::V13) && !cipher_suites.is_empty() {
            return Err(
                "cipher suites cannot be configured when only TLS1.3 is enabled".to_owned(),
            );
        }
        if let Some(unknown) = cipher_suites
            .iter()
            .find(|suite| !CIPHER_SUITES.contains(&suite.as_str()))
        {
            return Err(format!("unexpected TLS cipher suite {}", quote(unknown)));
        }
        let files = ["cert-file", "key-file", "trusted-ca-file"].map(|name| self.path(name));
        let has_files = files.iter().any(Option::is_some);
        let is_used = has_files || self.0.is_on("auto-tls");
        let (scheme, address) = (
            if is_used { "https" } else { "http" },
            self.text("listen-addr"),
        );
        if address.contains("://") {
            return Err(format!(
                "listen tcp {address}: give HOST:PORT, without a scheme"
            ));
        }
        let url = Url::parse(&format!("{scheme}://{address}"));
        let url = url.map_err(|why| format!("listen tcp {address}: {why}"))?;
        let [cert_file, key_file, trusted_ca_file] = files;
        let setup = Setup {
            options: tls::Options {
                cert_file,
                key_file,
                trusted_ca_file,
                crl_file: self.path("client-crl-file"),
                auto_tls: is_used && !has_files,
                ..tls::Options::default()
            },
            is_used,
            cipher_suites,
            versions: (min, max),
            generated: Generated {
                folder: PathBuf::from(self.text("data-dir")).join("fixtures/proxy"),
                urls: vec![url.clone()],
                years: years.unwrap_or(1),
            },
            is_http1_only: false,
        };
        Ok((url, setup))
    }

    fn version(&self, name: &str) -> Result<Option<TlsVersion>, String> {
        match &*self.text(name) {
            "" => Ok(None),
            "TLS1.2" => Ok(Some(TlsVersion::V12)),
            "TLS1.3" => Ok(Some(TlsVersion::V13)),
            other => Err(format!(
                "{name} is invalid: unexpected TLS version {} (must be one of: TLS1.2, TLS1.3)",
                quote(other)
            )),
        }
    }

    fn member_tls(&self) -> Result<Option<ToolOptions>, String> {
        let certificate = match (self.path("cert"), self.path("key")) {
            (Some(certificate), Some(key)) => Some((certificate, key)),
            (None, None) => None,
            _ => {
                let (key, certificate) = (self.text("key"), self.text("cert"));
                return Err(format!(
                    "KeyFile and CertFile must both be present[key: {key}, cert: {certificate}]"
                ));
            }
        };
        let tls = ToolOptions {
            certificate,
            authorities: self.path("cacert"),
            skips_verification: self.0.is_on("insecure-skip-tls-verify"),
            ..ToolOptions::default()
        };
        let is_used =
            tls.certificate.is_some() || tls.authorities.is_some() || tls.skips_verification;
        Ok(is_used.then_some(tls))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::Parsed;
    use crate::tests::parser;

    /// The message with which `grpc-proxy start` rejects these flags.
    fn rejection(flags: &str) -> String {
        match parser(&format!("quorate grpc-proxy start {flags}")).parse() {
            Ok(Parsed::Run(given)) => Values(&given).options().map(drop).expect_err(flags),
            Ok(Parsed::Help(_)) => panic!("{flags} prints the help"),
            Err(error) => format!("{}{}", error.prefix, error.text),
        }
    }

    /// The texts are those of etcd 3.7.1.
    #[test]
    fn invalid_flags_get_etcds_texts() {
        #[rustfmt::skip]
        let cases = [
            ("--resolver-prefix p", "invalid resolver-ttl 0"),
            ("--resolver-ttl 5", "invalid resolver-prefix \"\""),
            ("--resolver-prefix p --resolver-ttl 5 --advertise-client-url=", "invalid advertise-client-url \"\""),
            ("--resolver-ttl x", "Error: invalid argument \"x\" for \"--resolver-ttl\" flag: strconv.ParseInt: parsing \"x\": invalid syntax"),
            ("--max-concurrent-streams 4294967296", "Error: invalid argument \"4294967296\" for \"--max-concurrent-streams\" flag: strconv.ParseUint: parsing \"4294967296\": value out of range"),
            ("--nonsense", "Error: unknown flag: --nonsense"),
            ("--namespace", "Error: flag needs an argument: --namespace"),
            ("--auto-tls --self-signed-cert-validity 0", "selfSignedCertValidity is invalid,it should be greater than 0"),
            ("--tls-min-version TLS1.1", "tls-min-version is invalid: unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)"),
            ("--tls-min-version TLS1.3 --tls-max-version TLS1.2", "min version (TLS1.3) is greater than max version (TLS1.2)"),
            ("--tls-min-version TLS1.3 --listen-cipher-suites TLS_AES_128_GCM_SHA256", "cipher suites cannot be configured when only TLS1.3 is enabled"),
        ];
        for (flags, expected) in cases {
            assert_eq!(rejection(flags).lines().next(), Some(expected));
        }
    }

    #[test]
    fn leasing_is_rejected() {
        let message = rejection("--experimental-leasing-prefix p");
        assert!(message.contains("not supported"), "{message}");
    }
}
