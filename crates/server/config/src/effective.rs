//! Holds the configuration of a member: typed, with defaults and derived values, and units in the
//! names.
//!
//! Start with [`Config`]. `Config::new` makes one from the given options, and refuses what
//! [`super::validate`] finds wrong.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use state::version::Version;
use transport::tls::Anonymous;
use transport::tls::{Options as Tls, TlsVersion};
use transport::url::Url;

use super::cluster;
use super::discovery::{Discovery, Proxy};
use super::finding::{Finding, Report};
use super::gates::FeatureGates;
use super::given::Given;
use super::table::{self, Status};
use super::validate;
use super::{Level, LogRecord};

/// Name of a member without `--name`.
pub(crate) const NAME_DEFAULT: &str = "default";
/// Quota in bytes if `--quota-backend-bytes` is 0.
pub const QUOTA_BYTES_DEFAULT: u64 = 2 << 30;
/// Quotas above this are accepted with a warning.
pub(crate) const QUOTA_BYTES_ADVISED: u64 = 8 << 30;
/// Limits above this are accepted with a warning at start.
const REQUEST_BYTES_ADVISED: u64 = 10 << 20;
const SNAPSHOT_COUNT_DEFAULT: u64 = 10_000;
const WATCH_PROGRESS_DEFAULT: Duration = Duration::from_secs(600);
const WATCH_PROGRESS_MIN: Duration = Duration::from_millis(100);
const PEER_TIMEOUT_MIN: Duration = Duration::from_secs(5);
const BCRYPT_COST_DEFAULT: u32 = 10;

/// The whole configuration of a member.
///
/// All values are valid, also in combination. [`Config::check_bootstrap`] checks what matters only
/// for a new data directory. The server calls it before it creates one.
#[derive(Clone, Debug)]
pub struct Config {
    /// Name of this member, for people.
    pub name: String,
    /// Directory of the member's data. Never empty.
    pub data_dir: PathBuf,
    /// Separate directory for the write-ahead log.
    pub wal_dir: Option<PathBuf>,
    /// Addresses to listen on, and those advertised to others.
    pub urls: Urls,
    /// Bootstrap of a new cluster.
    pub bootstrap: Bootstrap,
    /// The v2 proxy, which runs instead of a member.
    pub proxy: Proxy,
    /// Timing of raft, and the length of its log.
    pub raft: Raft,
    /// Limits for clients.
    pub limits: Limits,
    /// Limit for the size of the stored data. `None`: no limit.
    pub quota_bytes: Option<u64>,
    /// Memory that the program may use. `None`: as much as the system allows.
    pub memory_limit: Option<u64>,
    /// Decides how many threads serve client connections.
    pub client_threads: crate::ClientThreads,
    /// Whether the alarm NOSPACE ends by itself.
    pub nospace_heals: bool,
    /// To whom the console is served.
    pub console: Console,
    /// DNS and the catalog, as they were given. The start checks them.
    pub services: services::Given,
    pub backups: crate::Backups,
    pub witness: crate::Witness,
    /// Keepalive of client connections.
    pub keepalive: Keepalive,
    /// Options of listening sockets. `SO_REUSEADDR` is always set.
    pub socket: SocketOptions,
    /// Automatic compaction. `None`: none.
    pub auto_compaction: Option<AutoCompaction>,
    /// TLS for clients.
    pub client_tls: Tls,
    /// TLS between members.
    pub peer_tls: Tls,
    /// TLS 1.2 cipher suites by IANA name. Empty: the library's choice.
    pub cipher_suites: Vec<String>,
    /// Lowest and highest TLS version. `None`: the library's choice.
    pub tls_versions: (Option<TlsVersion>, Option<TlsVersion>),
    /// Validity of generated certificates in years.
    pub self_signed_years: u64,
    /// Has the cluster's CAs, if the member issues its own certificates.
    pub managed_dir: Option<PathBuf>,
    pub managed_cert_lifetime: Duration,
    pub managed_cert_hosts: Vec<String>,
    /// Origins of the web pages that are served. `*`: all.
    pub cors: Vec<String>,
    /// Host names accepted in plain HTTP requests. `*`: all. Empty: only browsers are checked.
    pub host_whitelist: Vec<String>,
    /// Auth tokens and password hashing.
    pub auth: Auth,
    /// Configuration of the log.
    pub log: logging::LogConfig,
    /// Destination of the audit log. `None`: none is written.
    pub audit_log: Option<logging::Output>,
    /// Thresholds and intervals of monitoring.
    pub monitoring: Monitoring,
    /// OpenTelemetry export.
    pub tracing: Tracing,
    /// Consistency checks between members.
    pub checks: Checks,
    /// Feature gates.
    pub feature_gates: FeatureGates,
    /// Whether the JSON gateway is enabled.
    pub grpc_gateway: bool,
    /// Whether the v2 API is enabled. `None`: the origin of the cluster decides.
    pub enable_v2: Option<bool>,
    /// Whether to acknowledge writes without waiting for the disk.
    pub unsafe_no_fsync: bool,
    /// Whether to start a cluster with only this member from its data.
    pub force_new_cluster: bool,
    /// Version advertised to peers. `None`: our own, or the cluster's if that is lower.
    pub version_for_peers: Option<Version>,
    /// The program's name and arguments. Empty for a member that another program embeds.
    pub command_line: Vec<String>,
    /// Whether the port 0 in URLs is replaced by the one that the system has chosen. etcd keeps it.
    pub names_bound_ports: bool,
    /// Present in a container that was set up for Bitnami's image.
    pub bitnami: Option<crate::Bitnami>,
    /// Present if a command has read the options from a static pod manifest.
    pub static_pod: Option<crate::StaticPod>,
    /// The waits that no option changes.
    pub waits: crate::Waits,
    pub(crate) given: Given,
}

/// Addresses to listen on and to advertise.
#[derive(Clone, Debug)]
pub struct Urls {
    /// Listen addresses for other members.
    pub listen_peer: Vec<Url>,
    /// Listen addresses for clients.
    pub listen_client: Vec<Url>,
    /// Listen addresses for HTTP clients, if they are separate.
    pub listen_client_http: Vec<Url>,
    /// Further listen addresses for metrics and health.
    pub listen_metrics: Vec<Url>,
    /// URLs advertised to other members.
    pub advertise_peer: Vec<Url>,
    /// URLs advertised to clients.
    pub advertise_client: Vec<Url>,
}

impl Urls {
    /// The hosts of all TCP URLs, which the server knows as its own.
    pub fn host_names(&self) -> Vec<String> {
        let listening = self.listening().into_iter().flat_map(|(_, urls)| urls);
        let urls = listening
            .chain(&self.advertise_peer)
            .chain(&self.advertise_client);
        let urls = urls.filter(|url| !url.is_socket());
        urls.map(|url| url.hostname().to_owned()).collect()
    }

    /// The options that name listeners, in the order in which a member binds them.
    pub fn listening(&self) -> [(&'static str, &[Url]); 4] {
        [
            ("listen-peer-urls", &self.listen_peer),
            ("listen-client-urls", &self.listen_client),
            ("listen-client-http-urls", &self.listen_client_http),
            ("listen-metrics-urls", &self.listen_metrics),
        ]
    }
}

/// Bootstrap of a new cluster. Ignored if there is data.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    /// Members with their peer URLs, by name.
    pub initial_cluster: BTreeMap<String, Vec<Url>>,
    /// Salt for the ids of the cluster and its members.
    pub token: String,
    /// Whether to join an existing cluster.
    pub existing: bool,
    /// A command runs this learner only until it has caught up, so it must not promote itself.
    pub is_temporary: bool,
    pub auto: crate::Auto,
    /// Where the members are listed, if not in `initial_cluster`.
    pub discovery: Option<Discovery>,
}

/// Timing of raft, and the length of its log.
#[derive(Clone, Debug)]
pub struct Raft {
    /// Interval of ticks and heartbeats in milliseconds.
    pub heartbeat_ms: u64,
    /// Election timeout in milliseconds.
    pub election_ms: u64,
    /// Whether the first election may start early.
    pub initial_election_tick_advance: bool,
    /// Whether a candidate first asks the others whether it could win.
    pub pre_vote: bool,
    /// Number of applied entries between checkpoints. Never 0.
    pub snapshot_count: u64,
    /// Number of entries kept before the last checkpoint, for slow followers.
    pub snapshot_catchup_entries: u64,
    /// Timeout for reading from a peer.
    pub read_timeout: Duration,
    /// Timeout for writing to a peer.
    pub write_timeout: Duration,
    /// Whether to refuse membership changes that would lose the quorum.
    pub strict_reconfig_check: bool,
    /// Largest number of learners.
    pub learners_max: i64,
    /// Preference for this member as the leader. Higher values win.
    pub leader_priority: i64,
    /// Whether this member stays a learner, and serves all requests.
    pub read_replica: bool,
    /// `None`: a failed disk never makes this member reject clients.
    pub disk_stall_timeout: Option<Duration>,
}

impl Raft {
    /// Number of ticks in an election timeout.
    pub fn election_ticks(&self) -> usize {
        // Validation ensures at least 5, and at most 50000 (50000 ms with ticks of 1 ms).
        usize::try_from(self.election_ms / self.heartbeat_ms).expect("at most 50000 ticks")
    }

    /// Time limit of a request: five seconds for queues and disks, and two elections. Source:
    /// upstream `server/config/config.go`, `ReqTimeout`.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_millis(5_000 + 2 * self.election_ms)
    }

    /// Time limit for connecting to a member. Source: upstream `server/config/config.go`,
    /// `peerDialTimeout`.
    pub fn peer_dial_timeout(&self) -> Duration {
        Duration::from_millis(1_000 + self.election_ms)
    }
}

/// Limits for clients.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Most operations in one branch of a transaction.
    pub txn_ops_max: usize,
    /// Largest request in bytes.
    pub request_bytes_max: usize,
    /// Most concurrent streams of a connection.
    pub concurrent_streams_max: u32,
}

/// Keepalive of client connections.
#[derive(Clone, Debug)]
pub struct Keepalive {
    /// Shortest allowed interval between the pings of a client. `None`: five minutes, as in
    /// grpc-go.
    pub client_gap_min: Option<Duration>,
    /// Idle time before we send a ping, and time to wait for its answer. `None`: no pings.
    pub ping: Option<(Duration, Duration)>,
}

/// Options of listening sockets.
#[derive(Clone, Copy, Debug)]
pub struct SocketOptions {
    /// `SO_REUSEPORT`.
    pub reuse_port: bool,
}

/// History that is compacted automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Revisions older than this.
    Periodic(Duration),
    /// All but this number of revisions. Checked every five minutes.
    Revision(i64),
}

/// Auth tokens and password hashing.
#[derive(Clone)]
pub struct Auth {
    /// `simple`, or `jwt,…` as given.
    pub token: String,
    /// Cost of bcrypt, from 4 to 31.
    pub bcrypt_cost: u32,
    /// Lifetime of a simple token in seconds.
    pub token_ttl_s: u64,
    /// Empty: none was given.
    pub root_password: String,
    pub root_password_file: Option<PathBuf>,
    /// The user of DNS and the catalog. It may have the password behind a colon.
    pub services_user: String,
    pub services_password: String,
    /// Whether they need no user.
    pub services_publish: bool,
}

impl std::fmt::Debug for Auth {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Auth")
            .field("token", &self.token)
            .field("bcrypt_cost", &self.bcrypt_cost)
            .field("token_ttl_s", &self.token_ttl_s)
            .finish_non_exhaustive()
    }
}

/// Thresholds and intervals of monitoring.
#[derive(Clone, Debug)]
pub struct Monitoring {
    /// Whether `/metrics` has histograms for each method.
    pub extensive: bool,
    /// Whether to serve profiles.
    pub pprof: bool,
    /// Batches that take longer to apply are logged.
    pub warning_apply: Duration,
    /// Unary requests that take longer are logged.
    pub warning_unary_request: Duration,
    /// Space is freed at the start if that gives back at least so many bytes. `None`: never.
    pub bootstrap_defrag: Option<u64>,
    /// Interval of progress notifications.
    pub watch_progress: Duration,
}

/// OpenTelemetry export.
#[derive(Clone, Debug)]
pub struct Tracing {
    /// Whether tracing is enabled.
    pub enabled: bool,
    /// Address of the collector.
    pub address: String,
    /// Service name.
    pub service_name: String,
    /// Instance id.
    pub instance_id: String,
    /// Sampled spans per million.
    pub sampling_per_million: i64,
}

/// Comparison of a starting member's data with that of the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitialCheck {
    /// None.
    Off,
    /// Before the member takes part. It does not start if another member has different data.
    Before,
    /// Once the member serves. It stops serving if a majority has different data.
    After,
}

/// Consistency checks between members.
#[derive(Clone, Debug)]
pub struct Checks {
    /// When to compare the data with other members at a start.
    pub initial_corrupt: InitialCheck,
    /// Interval of comparing the current data. `None`: never.
    pub corrupt: Option<Duration>,
    /// Whether to compare compaction hashes even if a member is etcd. Only on request: releases
    /// before 3.5.16 compute other hashes from the same data.
    pub compact_hash_with_etcd: bool,
    /// Interval of comparing compaction hashes. `None`: never.
    pub compact_hash: Option<Duration>,
    /// Time in which the member reads all its files once. `None`: never.
    pub scrub: Option<Duration>,
}

impl Default for Config {
    /// Configuration of a member without any option.
    fn default() -> Self {
        Config::new(Given::default(), &|| None, &mut Report::default())
            .expect("the defaults are a valid configuration")
    }
}

impl Config {
    /// Makes a configuration from the given options. Adds notes for the log to `report`, and all
    /// mistakes if there is no result.
    ///
    /// `default_host` returns this machine's address. It is called if a member listens on 0.0.0.0
    /// and advertises only the default.
    pub(crate) fn new(
        mut given: Given,
        default_host: &dyn Fn() -> Option<String>,
        report: &mut Report,
    ) -> Option<Config> {
        given.translate_old_names(&mut report.notes);
        let checked = validate::check(&given, report)?;
        let notes = &mut report.notes;
        let discovery = Discovery::new(&given);
        let token = discovery.as_ref().and_then(Discovery::token);
        let mut config = Config {
            name: given.text("name"),
            data_dir: given.text("data-dir").into(),
            wal_dir: path(&given, "wal-dir"),
            urls: urls(&given),
            bootstrap: Bootstrap {
                initial_cluster: checked.initial_cluster,
                token: token.map_or_else(|| given.text("initial-cluster-token"), str::to_owned),
                existing: given.text("initial-cluster-state") == "existing",
                is_temporary: false,
                auto: crate::Auto::new(&given),
                discovery,
            },
            proxy: Proxy::new(&given),
            raft: raft(&given, notes),
            limits: limits(&given, notes),
            quota_bytes: quota(&given, notes),
            memory_limit: Some(given.uint("memory-limit")).filter(|bytes| *bytes > 0),
            client_threads: crate::ClientThreads {
                option: Some(given.uint("client-threads") as usize).filter(|count| *count > 0),
                gomaxprocs: None,
            },
            console: match given.text("console") {
                choice if choice == "on" => Console::On,
                choice if choice == "off" => Console::Off,
                _ => Console::Auto,
            },
            services: services(&given),
            backups: crate::Backups::new(&given),
            witness: crate::Witness::new(&given),
            nospace_heals: given.text("nospace-alarm") == "auto",
            keepalive: keepalive(&given),
            socket: SocketOptions {
                reuse_port: given.flag("socket-reuse-port"),
            },
            auto_compaction: checked.auto_compaction,
            client_tls: client_tls(&given),
            peer_tls: peer_tls(&given),
            cipher_suites: given.list("cipher-suites"),
            tls_versions: checked.tls_versions,
            managed_dir: path(&given, "managed-dir"),
            managed_cert_lifetime: duration(&given, "managed-cert-lifetime"),
            managed_cert_hosts: given.list("managed-cert-hosts"),
            self_signed_years: given.uint("self-signed-cert-validity").max(1),
            cors: given.list("cors"),
            host_whitelist: given.list("host-whitelist"),
            auth: auth(&given, notes),
            log: checked.log,
            audit_log: path(&given, "audit-log")
                .map(|path| logging::Output::from_name(&path.to_string_lossy())),
            monitoring: monitoring(&given),
            tracing: tracing(&given),
            checks: Checks {
                initial_corrupt: match checked.feature_gates.given("InitialCorruptCheck") {
                    None => InitialCheck::After,
                    Some(true) => InitialCheck::Before,
                    Some(false) => InitialCheck::Off,
                },
                corrupt: positive(&given, "corrupt-check-time"),
                scrub: positive(&given, "scrub-interval"),
                compact_hash_with_etcd: checked.feature_gates.on("CompactHashCheck"),
                compact_hash: positive(&given, "compact-hash-check-time")
                    .filter(|_| checked.feature_gates.given("CompactHashCheck") != Some(false)),
            },
            feature_gates: checked.feature_gates,
            grpc_gateway: given.flag("enable-grpc-gateway"),
            enable_v2: given.is_given("enable-v2").then(|| given.flag("enable-v2")),
            unsafe_no_fsync: given.flag("unsafe-no-fsync"),
            force_new_cluster: given.flag("force-new-cluster"),
            version_for_peers: checked.version_for_peers,
            command_line: Vec::new(),
            names_bound_ports: false,
            bitnami: None,
            static_pod: None,
            waits: crate::Waits::default(),
            given,
        };
        config.derive(default_host, notes);
        config.note_ignored(notes);
        Some(config)
    }

    /// Warnings about given options that have no effect yet. The server logs them at start, so that
    /// no option is silently ignored.
    pub fn not_yet(&self) -> Vec<String> {
        let mut lines: Vec<_> = table::rows()
            .filter(|row| self.given.is_changed(row))
            .filter_map(|row| match row.status {
                Status::NotYet(why) => Some(format!("--{} has no effect: {why}", row.name)),
                _ => None,
            })
            .collect();
        lines.extend(self.feature_gates.without_effect());
        lines
    }

    /// The message of a finding, with the line of its option if a file has set it.
    pub fn explain(&self, finding: &Finding) -> String {
        self.given.explain(finding)
    }

    /// Reasons to refuse the bootstrap of a new cluster with this configuration. Call it only
    /// before creating a data directory: if there is data, etcd ignores these options.
    ///
    /// `resolve` returns the address for a `host:port`, to compare the advertised URLs with the
    /// initial cluster. Source: upstream `server/config/config.go`, `VerifyBootstrap`.
    pub fn check_bootstrap(&self, resolve: &dyn Fn(&str) -> Option<String>) -> Vec<String> {
        let found = cluster::bootstrap(self, resolve);
        found.iter().map(|finding| self.explain(finding)).collect()
    }

    /// Whether the given options identify the cluster. Otherwise the data of an existing member
    /// does.
    pub fn names_cluster(&self) -> bool {
        ["initial-cluster", "initial-cluster-token"]
            .into_iter()
            .filter_map(table::find)
            .any(|row| self.given.is_changed(row))
    }

    /// Whether the advertised peer URLs are the operator's choice, and not a default.
    pub fn names_peer_urls(&self) -> bool {
        let row = table::find("initial-advertise-peer-urls");
        row.is_some_and(|row| self.given.is_changed(row))
    }

    /// Whether the options come from `--config-file`.
    pub fn is_from_yaml(&self) -> bool {
        self.given.is_from_yaml
    }

    /// The flags and variables that have no effect beside `--config-file`.
    pub fn ignored_options(&self) -> &[String] {
        &self.given.ignored
    }

    /// The given options.
    pub(crate) fn given(&self) -> &Given {
        &self.given
    }

    /// Computes values that depend on several options. Source: upstream `server/embed/config.go`,
    /// `UpdateDefaultClusterFromName`, `server/etcdmain/etcd.go`, `startEtcdOrProxyV2`.
    fn derive(&mut self, default_host: &dyn Fn() -> Option<String>, notes: &mut Vec<LogRecord>) {
        let any = |listen: &[Url], advertise: &[Url], default: &str| {
            listen
                .first()
                .is_some_and(|url| url.hostname() == "0.0.0.0")
                && matches!(advertise, [one] if one.to_string() == default)
        };
        let peer = any(
            &self.urls.listen_peer,
            &self.urls.advertise_peer,
            "http://localhost:2380",
        );
        let client = any(
            &self.urls.listen_client,
            &self.urls.advertise_client,
            "http://localhost:2379",
        );
        if peer || client {
            match default_host() {
                Some(host) => {
                    let sides = [
                        (peer, &self.urls.listen_peer, &mut self.urls.advertise_peer),
                        (
                            client,
                            &self.urls.listen_client,
                            &mut self.urls.advertise_client,
                        ),
                    ];
                    for (_, listen, advertise) in sides.into_iter().filter(|(replace, ..)| *replace)
                    {
                        advertise[0] =
                            advertise[0].with_host(format!("{host}:{}", listen[0].port_text()));
                    }
                    notes.push(
                        LogRecord::new(Level::Info, "detected default host for advertise")
                            .with("host", host),
                    );
                }
                None => notes.push(LogRecord::new(Level::Info, "failed to detect default host")),
            }
        }
        if self.name != NAME_DEFAULT {
            self.derive_cluster();
        }
        if self.data_dir.as_os_str().is_empty() {
            self.data_dir = format!("{}.etcd", self.name).into();
            let note = LogRecord::new(Level::Warn, "'data-dir' was empty; using default").routine();
            notes.push(note.with("data-dir", self.data_dir.display().to_string()));
        }
    }

    /// Makes this member the whole initial cluster, unless the options name another one.
    pub(super) fn derive_cluster(&mut self) {
        let row = table::find("initial-cluster").expect("the table has it");
        if cluster::initial_cluster_text(&self.given) == row.default {
            let name = if self.name.is_empty() {
                NAME_DEFAULT
            } else {
                &self.name
            };
            self.bootstrap.initial_cluster =
                BTreeMap::from([(name.to_owned(), self.urls.advertise_peer.clone())]);
        }
    }

    fn note_ignored(&self, notes: &mut Vec<LogRecord>) {
        for (name, text) in DEPRECATED {
            if self.given.is_given(name) {
                notes.push(LogRecord::new(Level::Warn, text));
            }
        }
        let is_deprecated = |name| DEPRECATED.iter().any(|(flag, _)| *flag == name);
        let rows = table::rows().filter(|row| !is_deprecated(row.name));
        for row in rows.filter(|row| self.given.is_changed(row)) {
            if let Status::Ignored(why) = row.status {
                let note = LogRecord::new(Level::Warn, "flag is no longer supported - ignoring");
                notes.push(note.with("flag-name", row.name).with("reason", why));
            }
        }
    }
}

/// Options that are accepted without effect, and etcd's text about each. Source: upstream
/// `server/etcdmain/config.go`, `deprecatedFlags`.
const DEPRECATED: [(&str, &str); 2] = [
    (
        "max-snapshots",
        "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.",
    ),
    (
        "v2-deprecation",
        "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, ignoring user input.",
    ),
];

fn urls(given: &Given) -> Urls {
    Urls {
        listen_peer: given.urls("listen-peer-urls"),
        listen_client: given.urls("listen-client-urls"),
        listen_client_http: given.urls("listen-client-http-urls"),
        listen_metrics: given.urls("listen-metrics-urls"),
        advertise_peer: given.urls("initial-advertise-peer-urls"),
        advertise_client: given.urls("advertise-client-urls"),
    }
}

fn raft(given: &Given, notes: &mut Vec<LogRecord>) -> Raft {
    let mut timeout = |name: &str| {
        let given = duration(given, name);
        if given < PEER_TIMEOUT_MIN {
            notes.push(LogRecord::new(
                Level::Info,
                format!("{name} increased to minimum value: 5s"),
            ));
        }
        given.max(PEER_TIMEOUT_MIN)
    };
    let (read_timeout, write_timeout) =
        (timeout("raft-read-timeout"), timeout("raft-write-timeout"));
    let mut snapshot_count = given.uint("snapshot-count");
    if snapshot_count == 0 {
        snapshot_count = SNAPSHOT_COUNT_DEFAULT;
        let note = LogRecord::new(Level::Info, "updating snapshot-count to default")
            .with("given-snapshot-count", 0);
        notes.push(note.with("updated-snapshot-count", snapshot_count));
    }
    Raft {
        heartbeat_ms: given.uint("heartbeat-interval"),
        election_ms: given.uint("election-timeout"),
        initial_election_tick_advance: given.flag("initial-election-tick-advance"),
        pre_vote: given.flag("pre-vote"),
        snapshot_count,
        snapshot_catchup_entries: given.uint("snapshot-catchup-entries"),
        read_timeout,
        write_timeout,
        strict_reconfig_check: given.flag("strict-reconfig-check"),
        learners_max: given.int("max-learners"),
        leader_priority: given.int("leader-priority"),
        read_replica: given.flag("read-replica"),
        disk_stall_timeout: positive(given, "disk-stall-timeout"),
    }
}

fn limits(given: &Given, notes: &mut Vec<LogRecord>) -> Limits {
    let request_bytes = given.uint("max-request-bytes");
    if request_bytes > REQUEST_BYTES_ADVISED {
        let note = LogRecord::new(Level::Warn, "exceeded recommended request limit")
            .with("max-request-bytes", request_bytes);
        notes.push(note.with("recommended-request-bytes", REQUEST_BYTES_ADVISED));
    }
    Limits {
        txn_ops_max: size(given.uint("max-txn-ops")),
        request_bytes_max: size(request_bytes),
        concurrent_streams_max: u32::try_from(given.uint("max-concurrent-streams"))
            .unwrap_or(u32::MAX),
    }
}

fn quota(given: &Given, notes: &mut Vec<LogRecord>) -> Option<u64> {
    let quota = u64::try_from(given.int("quota-backend-bytes")).ok()?;
    if quota > QUOTA_BYTES_ADVISED {
        let note = LogRecord::new(Level::Warn, "quota exceeds the maximum value")
            .with("quota-size-bytes", quota);
        notes.push(note.with("quota-maximum-size-bytes", QUOTA_BYTES_ADVISED));
    }
    Some(if quota == 0 {
        QUOTA_BYTES_DEFAULT
    } else {
        quota
    })
}

fn services(given: &Given) -> services::Given {
    services::Given {
        listen_dns: given.list("listen-dns"),
        dns_domain: given.text("dns-domain"),
        dns_ttl: positive(given, "dns-ttl").unwrap_or_default(),
        dns_recursor: (given.is_given("dns-recursor")).then(|| given.list("dns-recursor")),
        dns_skydns_zone: given.list("dns-skydns-zone"),
        listen_catalog: given.text("listen-catalog"),
        enable_consul_catalog: given.flag("enable-consul-catalog"),
        datacenter: given.text("services-datacenter"),
        prefix: given.list("services-prefix").join(","),
    }
}

fn keepalive(given: &Given) -> Keepalive {
    let interval = positive(given, "grpc-keepalive-interval");
    Keepalive {
        client_gap_min: positive(given, "grpc-keepalive-min-time"),
        ping: interval.zip(positive(given, "grpc-keepalive-timeout")),
    }
}

fn client_tls(given: &Given) -> Tls {
    Tls {
        cert_file: path(given, "cert-file"),
        key_file: path(given, "key-file"),
        client_cert_file: path(given, "client-cert-file"),
        client_key_file: path(given, "client-key-file"),
        trusted_ca_file: path(given, "trusted-ca-file").or_else(|| path(given, "ca-file")),
        crl_file: path(given, "client-crl-file"),
        client_cert_auth: given.flag("client-cert-auth") || path(given, "ca-file").is_some(),
        auto_tls: given.flag("auto-tls"),
        allowed_cns: given.list("client-cert-allowed-cn"),
        allowed_hostnames: given.list("client-cert-allowed-hostname"),
        skip_client_san_verification: false,
        is_managed: path(given, "managed-dir").is_some(),
        anonymous: match given.flag("client-cert-optional") {
            true => Anonymous::Anybody,
            false => Anonymous::Nobody,
        },
    }
}

fn peer_tls(given: &Given) -> Tls {
    let is_managed = path(given, "managed-dir").is_some();
    Tls {
        cert_file: path(given, "peer-cert-file"),
        key_file: path(given, "peer-key-file"),
        client_cert_file: path(given, "peer-client-cert-file"),
        client_key_file: path(given, "peer-client-key-file"),
        trusted_ca_file: path(given, "peer-trusted-ca-file")
            .or_else(|| path(given, "peer-ca-file")),
        crl_file: path(given, "peer-crl-file"),
        client_cert_auth: given.flag("peer-client-cert-auth")
            || path(given, "peer-ca-file").is_some(),
        auto_tls: given.flag("peer-auto-tls"),
        allowed_cns: given.list("peer-cert-allowed-cn"),
        allowed_hostnames: given.list("peer-cert-allowed-hostname"),
        // A managed certificate is bound to a member id instead of an address.
        skip_client_san_verification: is_managed || given.flag("peer-skip-client-san-verification"),
        is_managed,
        anonymous: if is_managed {
            Anonymous::Joining
        } else {
            Anonymous::Nobody
        },
    }
}

fn auth(given: &Given, notes: &mut Vec<LogRecord>) -> Auth {
    let wanted = given.uint("bcrypt-cost");
    let cost = u32::try_from(wanted)
        .ok()
        .filter(|cost| (4..=31).contains(cost));
    if cost.is_none() {
        let note = LogRecord::new(
            Level::Warn,
            "use default bcrypt cost instead of the invalid given cost",
        )
        .with("min-cost", 4);
        notes.push(
            note.with("max-cost", 31)
                .with("default-cost", BCRYPT_COST_DEFAULT)
                .with("given-cost", wanted),
        );
    }
    Auth {
        token: given.text("auth-token"),
        bcrypt_cost: cost.unwrap_or(BCRYPT_COST_DEFAULT),
        token_ttl_s: given.uint("auth-token-ttl"),
        root_password: given.text("root-password"),
        root_password_file: path(given, "root-password-file"),
        services_user: given.text("services-user"),
        services_password: given.text("services-password"),
        services_publish: given.flag("services-publish"),
    }
}

fn monitoring(given: &Given) -> Monitoring {
    let or = |name: &str, default: Duration| positive(given, name).unwrap_or(default);
    Monitoring {
        extensive: given.text("metrics") == "extensive",
        pprof: given.flag("enable-pprof"),
        warning_apply: duration(given, "warning-apply-duration"),
        warning_unary_request: or("warning-unary-request-duration", Duration::from_millis(300)),
        bootstrap_defrag: match given.uint("bootstrap-defrag-threshold-megabytes") {
            0 => None,
            megabytes => Some(megabytes.saturating_mul(1 << 20)),
        },
        watch_progress: or("watch-progress-notify-interval", WATCH_PROGRESS_DEFAULT)
            .max(WATCH_PROGRESS_MIN),
    }
}

fn tracing(given: &Given) -> Tracing {
    Tracing {
        enabled: given.flag("enable-distributed-tracing"),
        address: given.text("distributed-tracing-address"),
        service_name: given.text("distributed-tracing-service-name"),
        instance_id: given.text("distributed-tracing-instance-id"),
        sampling_per_million: given.int("distributed-tracing-sampling-rate"),
    }
}

pub(super) fn path(given: &Given, name: &str) -> Option<PathBuf> {
    Some(given.text(name))
        .filter(|text| !text.is_empty())
        .map(PathBuf::from)
}

/// Value of a duration. Negative ones become zero.
pub(super) fn duration(given: &Given, name: &str) -> Duration {
    Duration::from_nanos(u64::try_from(given.nanos(name)).unwrap_or(0))
}

fn positive(given: &Given, name: &str) -> Option<Duration> {
    Some(duration(given, name)).filter(|duration| !duration.is_zero())
}

fn size(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

/// The values of `--console`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Console {
    /// To clients on the same machine, and to those with TLS.
    Auto,
    On,
    Off,
}
