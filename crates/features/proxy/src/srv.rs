//! Finds the servers of `--discovery-srv`, for the gateway and the gRPC proxy.

use std::path::PathBuf;

use discovery::srv;
use logging::{Level, LogRecord};
use transport::dial::Dialer;
use transport::go_errors;
use transport::tls::{Connector, ToolOptions};
use transport::url::Url;

use crate::gateway::{CONNECT_MAX, connect};

/// Servers by SRV records. Without `--insecure-discovery` only those with TLS and a good
/// certificate count; none at all is no error, as in etcd.
pub(crate) async fn discover(
    domain: &str,
    name: &str,
    is_insecure: bool,
    authorities: Option<PathBuf>,
) -> Result<Vec<srv::Endpoint>, String> {
    let found = srv::clients(domain, name).await?;
    let shown = |found: &[srv::Endpoint]| -> Vec<String> {
        found
            .iter()
            .map(|endpoint| endpoint.url.to_string())
            .collect()
    };
    let note = |level, text: &str, found: &[srv::Endpoint]| {
        LogRecord::new(level, text)
            .with("srv-server", domain)
            .with("endpoints", shown(found))
    };
    logging::note(&note(Level::Info, "discovered cluster from SRV", &found));
    if is_insecure {
        return Ok(found);
    }
    let connector = Connector::for_tool(&ToolOptions {
        authorities,
        ..ToolOptions::default()
    })?;
    let dialer = Dialer::new(CONNECT_MAX, None, connector.clone());
    let (mut good, mut errors) = (Vec::new(), Vec::new());
    for endpoint in found {
        match verify(&endpoint.url, domain, &dialer, &connector).await {
            Ok(()) => good.push(endpoint),
            Err(why) => errors.push(why),
        }
    }
    logging::note(&if errors.is_empty() {
        note(
            Level::Info,
            "using validated discovered SRV endpoints",
            &good,
        )
    } else {
        note(
            Level::Warn,
            "failed to validate discovered endpoints",
            &good,
        )
        .with("error", errors.join(","))
    });
    Ok(good)
}

/// Checks that a server has a certificate that is good for its host or for the domain. etcd only
/// checks that it accepts connections (audit finding TOB-ETCD-001).
async fn verify(
    url: &Url,
    domain: &str,
    dialer: &Dialer,
    connector: &Connector,
) -> Result<(), String> {
    if !url.is_tls() {
        return Err(format!("\"{url}\" is insecure"));
    }
    let Err(why) = dialer.dial(url).await else {
        return Ok(());
    };
    let named = url.with_host(format!("{domain}:{}", url.port_text()));
    if let Ok(stream) = connect(url.host_port()).await
        && connector.secure(&named, stream).await.is_ok()
    {
        return Ok(());
    }
    Err(format!(
        "\"{url}\" failed to dial ({})",
        go_errors::of_io(&why)
    ))
}
