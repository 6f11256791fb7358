//! Describes this machine's member for `quorate status`.

use std::path::Path;

use cluster::state::Cause;
use config::Config;
use health::{Installation, Local, Setup};
use transport::url::Url;

use crate::{data_dir, stop_marker};

/// The installation of the member that runs as the process `pid`.
pub(crate) fn of(config: &Config, pid: Option<u32>) -> Installation {
    let auto = &config.bootstrap.auto;
    let mut installation = Installation {
        name: config.name.clone(),
        lacks_unit: pid.is_some() && !machine::host::runs_in_unit("etcd.service"),
        has_yaml: config.is_from_yaml(),
        ..Installation::default()
    };
    match &config.managed_dir {
        // The system service keeps this file in /etc/etcd instead.
        Some(dir) if dir.join("etcd.conf").exists() => {
            installation.setup = Setup::Directory;
            installation.dir = Some(dir.display().to_string());
            // PID 1 means a container, whose process has a different PID on the host.
            installation.pid = pid.filter(|pid| *pid != 1);
        }
        Some(_) => installation.setup = Setup::Service,
        None if !auto.statefulset.is_empty() => {
            let namespace = std::fs::read_to_string(auto.service_account_dir.join("namespace"));
            installation.setup = Setup::StatefulSet;
            installation.namespace = namespace.ok().map(|name| name.trim().to_owned());
        }
        None if auto.is_enabled => installation.setup = Setup::Auto,
        None if is_kubeadm_pod(config.client_tls.cert_file.as_deref(), std::process::id()) => {
            installation.setup = Setup::StaticPod;
        }
        None => {}
    }
    installation
}

/// Guesses whether this is kubeadm's static pod, because a member cannot see its manifest. A
/// service may use kubeadm's certificate too, but does not run as PID 1.
fn is_kubeadm_pod(certificate: Option<&Path>, pid: u32) -> bool {
    pid == 1 && certificate == Some(Path::new("/etc/kubernetes/pki/etcd/server.crt"))
}

/// The advertised peer URLs, in the order of a member list.
pub(crate) fn peer_urls(config: &Config) -> Vec<String> {
    let mut urls = crate::log_messages::urls(&config.urls.advertise_peer);
    urls.sort();
    urls
}

/// What the files say about a member that does not respond.
pub fn local_member(config: &Config) -> Local {
    let installation = of(config, None);
    // A relative path depends on the member's working directory.
    let is_empty = config.data_dir.is_absolute()
        && matches!(crate::member_dir(config).try_exists(), Ok(false));
    Local {
        lacks_data: is_empty && matches!(installation.setup, Setup::Static | Setup::StaticPod),
        is_unconfigured: !config.names_cluster()
            && config.bootstrap.discovery.is_none()
            && config.urls.listen_client.iter().all(Url::is_loopback),
        peer_urls: peer_urls(config),
        installation,
        cause: data_dir::fence(config).or_else(|| stop_marker::read(config)),
    }
}

/// The facts of `cause`, followed by the remedy for the member that this process has tried to run.
pub fn explain(config: &Config, cause: &Cause) -> String {
    let installation = Installation {
        // The process has exited when the operator reads this.
        pid: None,
        ..of(config, Some(std::process::id()))
    };
    health::explain(cause, &installation)
}
