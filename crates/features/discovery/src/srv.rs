//! Servers by the SRV records of a domain: `_etcd-server._tcp` for members, `_etcd-client._tcp` for
//! clients, and the same names with `-ssl` for TLS.
//!
//! Source: upstream `client/pkg/srv/srv.go`, `server/embed/config.go`, `GetDNSClusterNames`.

use std::net::SocketAddr;

use transport::dns::{Srv, addresses, lookup_srv};
use transport::url::{Url, show_list};

/// Both kinds of records: the scheme, and what the service's name has for it.
const KINDS: [(&str, &str); 2] = [("https", "-ssl"), ("http", "")];

/// A server for clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    pub url: Url,
    pub record: Srv,
}

/// Servers for clients in a domain; never empty. `name` is added to the name of the service, if it
/// is not empty.
///
/// # Errors
/// There are no records of either kind.
pub async fn clients(domain: &str, name: &str) -> Result<Vec<Endpoint>, String> {
    let (mut found, mut errors) = (Vec::new(), Vec::new());
    for (scheme, kind) in KINDS {
        match lookup_srv(&service("etcd-client", kind, name), domain).await {
            Ok(records) => found.extend(records.into_iter().filter_map(|record| {
                let url = url_of(scheme, &record)?;
                Some(Endpoint { url, record })
            })),
            Err(why) => errors.push(why),
        }
    }
    if found.is_empty() {
        return Err(format!("dns lookup errors: {}", errors.join(" and ")));
    }
    Ok(found)
}

/// The name and advertised URLs of the member that performs the SRV lookup.
#[derive(Clone, Copy, Debug)]
pub struct LocalMember<'a> {
    pub name: &'a str,
    pub advertised: &'a [Url],
}

/// Members of a domain with their peer URLs; never empty. The one that asks is recognised by its
/// address and has its name, others are called 0, 1, 2 and so on.
///
/// # Errors
/// No record of either kind names a host that can be found.
pub async fn members(
    domain: &str,
    name: &str,
    local_member: LocalMember<'_>,
) -> Result<Vec<(String, Url)>, String> {
    let mut own = Vec::new();
    for url in local_member.advertised {
        let addresses = addresses(url.host_port()).await;
        let addresses =
            addresses.map_err(|why| format!("error querying DNS SRV records: {why}"))?;
        own.push((url, addresses));
    }
    let (mut members, mut errors) = (Vec::new(), Vec::new());
    let mut unnamed = 0..;
    for (scheme, kind) in KINDS {
        let service = service("etcd-server", kind, name);
        let found = hosts(scheme, &service, domain).await;
        let (mut here, mut last) = match found {
            Ok(found) => found,
            Err(why) => (Vec::new(), Some(why)),
        };
        here.retain(|(url, addresses)| {
            let is_own = |(_, own): &&(&Url, Vec<SocketAddr>)| own.iter().any(|a| addresses.contains(a));
            let Some((expected, _)) = own.iter().find(is_own) else {
                members.push((unnamed.next().unwrap_or(0).to_string(), url.clone()));
                return true;
            };
            if expected.scheme() != url.scheme() {
                last = Some(format!(
                    "bootstrap at {url} from DNS for {service} has scheme mismatch with expected peer {expected}"
                ));
                return false;
            }
            members.push((local_member.name.to_owned(), url.clone()));
            true
        });
        let shown: Vec<_> = here.into_iter().map(|(url, _)| url).collect();
        tracing::info!(
            "service-scheme" = scheme,
            "service-name" = service,
            "server-name" = local_member.name,
            "discovery-srv" = domain,
            "advertise-peer-urls" = show_list(local_member.advertised),
            "found-cluster" = show_list(&shown),
            error = last.as_deref(),
            "get cluster for {service} SRV"
        );
        if let Some(why) = last {
            errors.push(format!(
                "error querying DNS SRV records for _{service} {why}"
            ));
        }
    }
    if members.is_empty() {
        return Err(errors.join("\n"));
    }
    Ok(members)
}

/// A host with its addresses.
type Host = (Url, Vec<SocketAddr>);

/// Hosts whose addresses are known, and why the last of the others was left out.
async fn hosts(
    scheme: &str,
    service: &str,
    domain: &str,
) -> Result<(Vec<Host>, Option<String>), String> {
    let (mut found, mut last) = (Vec::new(), None);
    for record in lookup_srv(service, domain).await? {
        let Some(url) = url_of(scheme, &record) else {
            last = Some(format!("invalid host {:?}", record.target));
            continue;
        };
        match addresses(url.host_port()).await {
            Ok(addresses) => found.push((url, addresses)),
            Err(why) => last = Some(why),
        }
    }
    Ok((found, last))
}

fn url_of(scheme: &str, record: &Srv) -> Option<Url> {
    Url::parse(&format!("{scheme}://{}:{}", record.target, record.port)).ok()
}

fn service(service: &str, kind: &str, name: &str) -> String {
    let dash = if name.is_empty() { "" } else { "-" };
    format!("{service}{kind}{dash}{name}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_have_etcds_names() {
        assert_eq!(service("etcd-client", "", ""), "etcd-client");
        assert_eq!(service("etcd-client", "-ssl", "foo"), "etcd-client-ssl-foo");
    }
}
