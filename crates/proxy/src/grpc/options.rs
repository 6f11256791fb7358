//! The command line of the gRPC proxy, with etcd's names, defaults and error texts.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Command};
use go::{NumberError, parse_bool, parse_int, parse_uint, quote, read_csv, read_duration};
use transport::tls::{self, CIPHER_SUITES, Generated, Setup, TlsVersion, ToolOptions};
use transport::url::Url;

use crate::flags::text_of;
use Kind::{Bool, Int, List, Text, Time, Uint, Uint32};

const HELP: &str = "\
grpc-proxy related command

Usage:
  etcd grpc-proxy [command]

Available Commands:
  start       start the grpc proxy

Flags:
  -h, --help   help for grpc-proxy

Use \"etcd grpc-proxy [command] --help\" for more information about a command.
";

/// Name, type, default and help of each flag.
#[rustfmt::skip]
const FLAGS: &[(&str, Kind, &str, &str)] = &[
    ("advertise-client-url", Text, "127.0.0.1:23790", "address of this proxy in the member list; empty: list the cluster's members"),
    ("auto-tls", Bool, "false", "serve TLS with a generated certificate"),
    ("cacert", Text, "", "authorities for the certificates of members"),
    ("cert", Text, "", "certificate to show to members; it must have no common name"),
    ("cert-file", Text, "", "certificate to show to clients"),
    ("client-crl-file", Text, "", "revoked certificates of clients"),
    ("data-dir", Text, "default.proxy", "directory for the certificate of --auto-tls"),
    ("debug", Bool, "false", "log at the level debug"),
    ("dial-keepalive-time", Time, "0s", "time between pings to a silent member; at least 10s"),
    ("dial-keepalive-timeout", Time, "20s", "time for a member to answer a ping"),
    ("discovery-srv", Text, "", "domain whose SRV records name the members"),
    ("discovery-srv-name", Text, "", "suffix of the service's name in these records"),
    ("enable-pprof", Bool, "false", "has no effect"),
    ("endpoints", List, "127.0.0.1:2379", "client URLs of members, separated by commas"),
    ("endpoints-auto-sync-interval", Time, "0s", "time between updates of the endpoints from the member list; 0: none"),
    ("experimental-enable-grpc-logging", Bool, "false", "log each call"),
    ("experimental-leasing-prefix", Text, "", "not supported"),
    ("experimental-serializable-ordering", Bool, "false", "never answer a serializable read at a lower revision than an earlier read"),
    ("grpc-keepalive-interval", Time, "2h0m0s", "time between pings to a silent client; 0: none"),
    ("grpc-keepalive-min-time", Time, "5s", "shortest time between the pings of a client"),
    ("grpc-keepalive-timeout", Time, "20s", "time for a client to answer a ping"),
    ("help", Bool, "false", "help for start"),
    ("insecure-discovery", Bool, "false", "accept SRV records of members without TLS"),
    ("insecure-skip-tls-verify", Bool, "false", "accept any certificate of a member; only for tests"),
    ("key", Text, "", "key of --cert"),
    ("key-file", Text, "", "key of --cert-file"),
    ("listen-addr", Text, "127.0.0.1:23790", "address for clients"),
    ("listen-cipher-suites", List, "", "cipher suites of TLS 1.2 for clients, separated by commas"),
    ("max-concurrent-streams", Uint32, "4294967295", "most calls at once on a client's connection"),
    ("max-recv-bytes", Int, "2147483647", "largest answer of a member"),
    ("max-send-bytes", Int, "1572864", "largest request to a member"),
    ("metrics-addr", Text, "", "URL of another listener for metrics and health"),
    ("namespace", Text, "", "prefix for all keys of clients"),
    ("permit-without-stream", Bool, "false", "ping members even while no call is open"),
    ("resolver-prefix", Text, "", "prefix of the keys under which proxies register"),
    ("resolver-ttl", Int, "0", "time to live of the registration, in seconds"),
    ("self-signed-cert-validity", Uint, "1", "years that the certificate of --auto-tls is valid"),
    ("tls-max-version", Text, "", "highest TLS version for clients: TLS1.2 or TLS1.3"),
    ("tls-min-version", Text, "TLS1.2", "lowest TLS version for clients"),
    ("trusted-ca-file", Text, "", "authorities for the certificates of clients, who then need one"),
];

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Text,
    List,
    Bool,
    Int,
    Uint,
    Uint32,
    Time,
}

impl Kind {
    /// Checks a value, and returns it if it is a number. True is 1, and a time has nanoseconds.
    fn read(self, text: &str) -> Result<i64, String> {
        match self {
            Text => Ok(0),
            List => read_csv(text).map(|_| 0),
            Bool => parse_bool(text).map(i64::from),
            Int => parse_int(text, 0),
            Time => read_duration(text),
            Uint | Uint32 => match parse_uint(text, 0)? {
                number if self == Uint32 && number > u32::MAX.into() => {
                    Err(NumberError::Range.strconv_text("ParseUint", text))
                }
                number => Ok(number.try_into().unwrap_or(i64::MAX)),
            },
        }
    }
}

/// What the arguments ask for.
pub enum Parsed {
    Start(Box<Options>),
    Help(String),
    Wrong(String),
}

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

/// Reads the arguments after the word `grpc-proxy`. Flags may stand on either side of `start`.
pub fn parse(args: &[String]) -> Parsed {
    let is_start = |given: &ArgMatches| {
        given
            .get_one::<String>("words")
            .is_some_and(|word| word == "start")
    };
    let given = match command().try_get_matches_from(args) {
        Ok(given) if is_start(&given) => Given(given),
        Err(why) if args.iter().any(|arg| arg == "start") => {
            return Parsed::Wrong(format!("Error: {}\n{}", text_of(&why), usage()));
        }
        _ => return Parsed::Help(HELP.to_owned()),
    };
    if given.is_on("help") {
        return Parsed::Help(format!("start the grpc proxy\n\n{}", usage()));
    }
    given
        .options()
        .map_or_else(Parsed::Wrong, |options| Parsed::Start(Box::new(options)))
}

fn command() -> Command {
    let flags = FLAGS.iter().map(|&(name, kind, default, _)| {
        let check = move |text: &str| kind.read(text).map(|_| text.to_owned());
        let flag = Arg::new(name)
            .long(name)
            .short((name == "help").then_some('h'));
        let flag = flag
            .default_value(default)
            .value_parser(check)
            .action(ArgAction::Append);
        match kind {
            Bool => flag
                .num_args(0..=1)
                .require_equals(true)
                .default_missing_value("true"),
            _ => flag.allow_hyphen_values(true),
        }
    });
    let command = Command::new("grpc-proxy")
        .no_binary_name(true)
        .disable_help_flag(true);
    command
        .arg(Arg::new("words").action(ArgAction::Append))
        .args(flags)
}

fn usage() -> String {
    let mut text = "Usage:\n  etcd grpc-proxy start [flags]\n\nFlags:\n".to_owned();
    for &(name, kind, default, help) in FLAGS {
        let (kind, default) = match kind {
            Text => ("string", quote(default)),
            List => ("strings", format!("[{default}]")),
            Bool => ("", default.to_owned()),
            Int => ("int", default.to_owned()),
            Uint => ("uint", default.to_owned()),
            Uint32 => ("uint32", default.to_owned()),
            Time => ("duration", default.to_owned()),
        };
        let short = if name == "help" { "-h," } else { "" };
        let _ = write!(text, "  {short:3} --{:39} {help}", format!("{name} {kind}"));
        if !matches!(&*default, "\"\"" | "[]" | "false" | "0" | "0s") {
            let _ = write!(text, " (default {default})");
        }
        text.push('\n');
    }
    text
}

/// Values that [`Kind::read`] has accepted.
struct Given(ArgMatches);

impl Given {
    fn all(&self, name: &str) -> impl Iterator<Item = &String> {
        self.0.get_many(name).expect("each flag has a default")
    }

    fn text(&self, name: &str) -> String {
        self.all(name).last().cloned().unwrap_or_default()
    }

    fn list(&self, name: &str) -> Vec<String> {
        let items = self
            .all(name)
            .flat_map(|text| read_csv(text).unwrap_or_default());
        items.filter(|item| !item.is_empty()).collect()
    }

    fn number(&self, name: &str) -> i64 {
        let flag = FLAGS
            .iter()
            .find(|flag| flag.0 == name)
            .expect("a flag of the table");
        flag.1.read(&self.text(name)).expect("it was checked")
    }

    fn is_on(&self, name: &str) -> bool {
        self.number(name) == 1
    }

    fn positive(&self, name: &str) -> Option<u64> {
        u64::try_from(self.number(name))
            .ok()
            .filter(|number| *number > 0)
    }

    fn time(&self, name: &str) -> Option<Duration> {
        self.positive(name).map(Duration::from_nanos)
    }

    fn path(&self, name: &str) -> Option<PathBuf> {
        Some(self.text(name))
            .filter(|path| !path.is_empty())
            .map(PathBuf::from)
    }

    fn options(&self) -> Result<Options, String> {
        let (resolver_prefix, resolver_ttl) =
            (self.text("resolver-prefix"), self.number("resolver-ttl"));
        let advertised = self.text("advertise-client-url");
        match (resolver_prefix.is_empty(), resolver_ttl > 0) {
            (false, false) => return Err(format!("invalid resolver-ttl {resolver_ttl}")),
            (true, true) => return Err("invalid resolver-prefix \"\"".to_owned()),
            (false, true) if advertised.is_empty() => {
                return Err("invalid advertise-client-url \"\"".to_owned());
            }
            _ => {}
        }
        // Other proxies with this flag answer from their caches until a writer tells them.
        if !self.text("experimental-leasing-prefix").is_empty() {
            return Err("--experimental-leasing-prefix is not supported: remove it from all proxies of the cluster".to_owned());
        }
        let (listen, listen_tls) = self.listener()?;
        let metrics = Some(self.text("metrics-addr")).filter(|url| !url.is_empty());
        let metrics = metrics.map(|url| {
            Url::parse(&url).map_err(|why| format!("cannot parse {}: {why}", quote(&url)))
        });
        let bytes = |name, default| {
            self.positive(name)
                .map_or(default, |bytes| bytes.min(i32::MAX as u64) as usize)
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
            insecure_discovery: self.is_on("insecure-discovery"),
            member_tls: self.member_tls()?,
            // Without pings, the watches at a member that has vanished would be silent.
            dial_keepalive: (
                time("dial-keepalive-time", 10),
                time("dial-keepalive-timeout", 20),
            ),
            pings_when_idle: self.is_on("permit-without-stream"),
            send_bytes_max: bytes("max-send-bytes", 2 << 20),
            receive_bytes_max: bytes("max-recv-bytes", i32::MAX as usize),
            advertised,
            resolver_prefix,
            resolver_ttl,
            namespace: self.text("namespace"),
            is_ordered: self.is_on("experimental-serializable-ordering"),
            logs_calls: self.is_on("experimental-enable-grpc-logging"),
            debug: self.is_on("debug"),
            pprof: self.is_on("enable-pprof"),
        })
    }

    fn listener(&self) -> Result<(Url, Setup), String> {
        let years = self.positive("self-signed-cert-validity");
        if self.is_on("auto-tls") && years.is_none() {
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
        let is_used = has_files || self.is_on("auto-tls");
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
            skips_verification: self.is_on("insecure-skip-tls-verify"),
            protocols: Vec::new(),
        };
        let is_used =
            tls.certificate.is_some() || tls.authorities.is_some() || tls.skips_verification;
        Ok(is_used.then_some(tls))
    }
}
