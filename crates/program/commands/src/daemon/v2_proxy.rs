//! The v2 proxy, as the options of a member describe it.

use std::process::ExitCode;

use config::{Config, Discovery, ProxyMode};
use proxy::v2::{Options, Source, Timing};
use transport::tls::{Role, Setup};

use super::fatal;
use crate::signals;

/// Runs the proxy until a signal ends it.
pub(crate) fn run(config: &Config) -> ExitCode {
    match proxy::v2::run(&options(config)) {
        Ok(signal) => signals::die_by(signal),
        Err(why) => fatal(why),
    }
}

fn options(config: &Config) -> Options {
    let proxy = &config.proxy;
    let initial = &config.bootstrap.initial_cluster;
    Options {
        listen: config.urls.listen_client.clone(),
        reuse_port: config.socket.reuse_port,
        readonly: proxy.mode == ProxyMode::Readonly,
        host_whitelist: config.host_whitelist.clone(),
        own_names: config.urls.host_names(),
        cors: config.cors.clone(),
        folder: config.data_dir.join("proxy"),
        source: match &config.bootstrap.discovery {
            Some(Discovery::V2 { url, proxy, .. }) => Source::Discovery {
                url: url.clone(),
                proxy: proxy.clone(),
            },
            Some(Discovery::Srv { domain, name }) => Source::Srv {
                domain: domain.clone(),
                name: name.clone(),
            },
            _ => Source::Peers(initial.values().flatten().cloned().collect()),
        },
        clients_tls: config.tls(Role::Clients),
        upstream_tls: upstream_tls(config),
        members_tls: config.tls(Role::Members),
        timing: Timing {
            failure_wait: proxy.failure_wait,
            refresh_interval: proxy.refresh_interval,
            dial: proxy.dial_timeout,
            read: proxy.read_timeout,
            write: proxy.write_timeout,
        },
    }
}

/// Certificates for requests to members: those of the client port, or those between members if it
/// has none.
fn upstream_tls(config: &Config) -> Setup {
    let clients = config.tls(Role::Clients);
    let options = &clients.options;
    let has_files = options.cert_file.is_some() || options.trusted_ca_file.is_some();
    let mut setup = if has_files || options.auto_tls {
        clients
    } else {
        config.tls(Role::Members)
    };
    setup.is_used = true;
    // Rules for the clients of this proxy, which members need not satisfy.
    setup.options.allowed_cns.clear();
    setup.options.allowed_hostnames.clear();
    setup
}
