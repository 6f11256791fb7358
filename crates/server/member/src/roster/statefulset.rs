//! The peer URLs of a StatefulSet's pods, and its replica count from the Kubernetes API.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use config::Config;
use http::{Request, StatusCode, header};
use serde::Deserialize;
use transport::dial::Dialer;
use transport::http_client::{Client, Limits};
use transport::tls::{Connector, ToolOptions};
use transport::url::Url;

const REPLICAS_MAX: usize = 64;
/// Minimum number of pods that the startup probes, regardless of the replica count.
const PROBED_MIN: usize = 3;
const LIMITS: Limits = Limits {
    timeout: Duration::from_secs(3),
    bytes_max: 64 << 10,
};

/// The StatefulSet of this member's pod.
#[derive(Debug)]
pub struct StatefulSet {
    name: String,
    pub(crate) own_ordinal: usize,
    /// Peer URLs by ordinal.
    pods: Vec<Vec<String>>,
    api_server: Url,
    service_account: PathBuf,
    /// The result of the last request; 0 if it failed.
    replicas: AtomicUsize,
    /// Unix time of its creation in nanoseconds; 0 until the API server has reported it.
    created_ns: AtomicU64,
}

#[derive(Deserialize)]
struct Scale {
    #[serde(default)]
    metadata: Metadata,
    spec: ScaleSpec,
}

/// Kubernetes copies these fields from the StatefulSet.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    creation_timestamp: Option<String>,
}

#[derive(Deserialize)]
struct ScaleSpec {
    /// Kubernetes omits 0.
    #[serde(default)]
    replicas: usize,
}

impl StatefulSet {
    pub(super) fn new(config: &Config) -> Result<StatefulSet, String> {
        let name = &config.bootstrap.auto.statefulset;
        let names = (0..REPLICAS_MAX).map(|ordinal| format!("{name}-{ordinal}"));
        let own_ordinal = names.clone().position(|pod| pod == config.name);
        let own_ordinal = own_ordinal.ok_or_else(|| {
            let (own, last) = (&config.name, REPLICAS_MAX - 1);
            format!("--name must be the pod's name, {name}-0 to {name}-{last}, but it is {own:?}")
        })?;

        let pods: Vec<_> = names.map_while(|pod| peer_urls(config, &pod)).collect();
        if pods.len() <= own_ordinal.max(1) {
            return Err(format!(
                "cannot derive the other pods' addresses; use the host {}.SERVICE in \
                 --initial-advertise-peer-urls, or list all pods in --initial-cluster",
                config.name
            ));
        }

        Ok(StatefulSet {
            name: name.clone(),
            own_ordinal,
            pods,
            api_server: api_server()?,
            service_account: config.bootstrap.auto.service_account_dir.clone(),
            replicas: AtomicUsize::new(0),
            created_ns: AtomicU64::new(0),
        })
    }

    pub(super) fn pods(&self, count: usize) -> &[Vec<String>] {
        &self.pods[..count.min(self.pods.len())]
    }

    /// The pods that may exist, even if the replica count is unknown or has just been lowered.
    pub(super) fn likely_pods(&self) -> &[Vec<String>] {
        self.pods(
            self.replicas()
                .unwrap_or(0)
                .max(self.own_ordinal)
                .max(PROBED_MIN),
        )
    }

    /// The ordinal of the pod with one of these peer URLs.
    pub(crate) fn ordinal(&self, urls: &[String]) -> Option<usize> {
        (self.pods.iter()).position(|pod| pod.iter().any(|url| urls.contains(url)))
    }

    /// The last replica count. `None` if it is unknown or 0, which stops the whole cluster.
    pub(crate) fn replicas(&self) -> Option<usize> {
        Some(self.replicas.load(Ordering::Relaxed)).filter(|replicas| *replicas > 0)
    }

    /// The time since the StatefulSet was created, if [`StatefulSet::refresh`] has read that.
    pub fn age(&self) -> Option<Duration> {
        let created_ns = Some(self.created_ns.load(Ordering::Relaxed)).filter(|time| *time > 0)?;
        let created = UNIX_EPOCH + Duration::from_nanos(created_ns);
        created.elapsed().ok()
    }

    pub(crate) fn forget_replicas(&self) {
        self.replicas.store(0, Ordering::Relaxed);
    }

    /// Reads the replica count from the API server, and remembers it.
    pub async fn refresh(&self) -> Result<usize, String> {
        let fetched = self.fetch().await;
        self.replicas
            .store(*fetched.as_ref().unwrap_or(&0), Ordering::Relaxed);
        let name = &self.name;
        fetched.map_err(|why| format!("cannot read the replica count of StatefulSet {name}: {why}"))
    }

    /// Reads the files each time, because the kubelet rotates them.
    async fn fetch(&self) -> Result<usize, String> {
        let read = |name| {
            let path = self.service_account.join(name);
            std::fs::read_to_string(&path).map_err(|why| {
                format!("{}: {why}; mount the service account token", path.display())
            })
        };
        let namespace = read("namespace")?;
        let token = read("token")?;
        let namespace = namespace.trim();
        let name = &self.name;

        let path = format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/{name}/scale");
        let request = Request::get(path)
            .header(header::ACCEPT, "application/json")
            .header(header::AUTHORIZATION, format!("Bearer {}", token.trim()))
            .body(Bytes::new())
            .map_err(|why| format!("invalid namespace or token: {why}"))?;

        let connector = Connector::for_tool(&ToolOptions {
            authorities: Some(self.service_account.join("ca.crt")),
            ..ToolOptions::default()
        })?;
        let client = Client::new(Dialer::new(LIMITS.timeout, None, connector));
        let response = client.fetch(&self.api_server, request, LIMITS).await;
        let response = response.map_err(|why| why.to_string())?;

        let scale: Scale = match response.status() {
            StatusCode::OK => serde_json::from_slice(response.body())
                .map_err(|why| format!("invalid response: {why}")),
            status @ StatusCode::FORBIDDEN => Err(format!(
                "{status}; allow the pod's service account to get statefulsets/scale"
            )),
            status => Err(status.to_string()),
        }?;

        let created = scale.metadata.creation_timestamp;
        let created_ns = created.and_then(|time| u64::try_from(go::rfc3339::read(&time)?).ok());
        self.created_ns
            .store(created_ns.unwrap_or(0), Ordering::Relaxed);

        let replicas = scale.spec.replicas;
        let known = self.pods.len();
        if replicas > known {
            return Err(format!("it is {replicas}, but the maximum is {known}"));
        }
        Ok(replicas)
    }
}

/// The pod's entry in `--initial-cluster`, or else this member's URLs with the pod's name.
fn peer_urls(config: &Config, pod: &str) -> Option<Vec<String>> {
    if let Some(listed) = config.bootstrap.initial_cluster.get(pod) {
        return Some(super::sorted(listed));
    }

    let rename = |url: &Url| {
        let rest = url.host_port().strip_prefix(&config.name)?;
        Some(url.with_host(format!("{pod}{rest}")))
    };
    let urls: Option<Vec<_>> = config.urls.advertise_peer.iter().map(rename).collect();
    urls.as_deref().map(super::sorted)
}

fn api_server() -> Result<Url, String> {
    let variable = |name| {
        std::env::var(name).map_err(|_| format!("{name} is not set; this option needs a pod"))
    };
    let host = variable("KUBERNETES_SERVICE_HOST")?;
    let port = variable("KUBERNETES_SERVICE_PORT")?;

    // An IPv6 address needs brackets.
    let url = if host.contains(':') {
        format!("https://[{host}]:{port}")
    } else {
        format!("https://{host}:{port}")
    };
    Url::parse(&url)
}
