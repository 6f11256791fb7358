//! One service of a file, in the form that fits every host.

use std::net::Ipv6Addr;

use serde::{Deserialize, Serialize};

use crate::names::{Address, quoted};
use crate::register::Registration;

/// The field which says that a loopback address is intended.
pub(super) const ALLOW_LOOPBACK: &str = "allow-loopback";

/// Stands for the host's address while a service is validated.
pub(super) const ANY_HOST: &str = "this-host";

/// Flags of `service register` and their values.
pub(super) type Pairs = Vec<(String, String)>;

/// The pairs of a [`Registration`], and [`ALLOW_LOOPBACK`]. The addresses `:PORT` and `:` lack the host's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Service(pub Pairs);

/// The fields that distinguish the services of a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Identity {
    pub name: Option<String>,
    pub id: Option<String>,
    pub address: Option<String>,
}

impl Service {
    pub(super) fn value(&self, name: &str) -> Option<&str> {
        let (_, value) = self.0.iter().find(|(own, _)| own == name)?;
        Some(value.trim())
    }

    pub(super) fn identity(&self) -> Identity {
        Identity::new(self.value("name"), self.value("id"), self.value("address"))
    }

    /// The ID by which a standalone check names this service.
    pub(super) fn consul_id(&self) -> &str {
        let id = self.value("id").filter(|id| !id.is_empty());
        id.or(self.value("name")).unwrap_or_default()
    }

    pub(super) fn needs_host(&self) -> bool {
        self.value("address").is_some_and(|it| it.starts_with(':'))
    }

    /// Whether the service has a loopback address, and does not say that this is intended.
    pub(super) fn has_stray_loopback(&self) -> bool {
        let address = self.value("address").and_then(|it| Address::parse(it).ok());
        let ip = address.and_then(|address| address.host.ip());
        ip.is_some_and(|ip| ip.is_loopback())
            && self.value(ALLOW_LOOPBACK).and_then(go::read_bool) != Some(true)
    }

    /// The pairs of the registration on `host`.
    pub(super) fn on(&self, host: &str) -> Pairs {
        let pairs = self.0.iter().filter(|(name, _)| name != ALLOW_LOOPBACK);
        let filled = |(name, value): &(String, String)| match value.trim().strip_prefix(':') {
            // Only an IP address can lack a port.
            Some("") if name == "address" => (name.clone(), host.replace(ANY_HOST, "192.0.2.1")),
            Some(port) if name == "address" => (name.clone(), with_port(host, port)),
            _ => (name.clone(), value.clone()),
        };
        pairs.map(filled).collect()
    }

    /// # Errors
    /// A field is wrong. Any local user may read the text, so it has no secret of the file.
    pub(super) fn registration(&self, host: &str) -> Result<Registration, String> {
        if (self.value(ALLOW_LOOPBACK)).is_some_and(|text| go::read_bool(text).is_none()) {
            return Err(format!("{ALLOW_LOOPBACK} must be true or false"));
        }
        let pairs = self.on(host);
        Registration::new(&pairs).map_err(|why| {
            pairs.iter().fold(why, |why, (name, value)| {
                let value = value.trim();
                why.replace(&quoted(value), &quoted(without_secrets(name, value)))
            })
        })
    }
}

impl Identity {
    pub(super) fn new(name: Option<&str>, id: Option<&str>, address: Option<&str>) -> Identity {
        let text = |text: Option<&str>| Some(text?.trim().to_owned()).filter(|it| !it.is_empty());
        Identity {
            name: text(name),
            id: text(id),
            address: text(address),
        }
    }

    /// The parts of the instance's key.
    pub(super) fn key(&self) -> (Option<&String>, Option<&String>) {
        (
            self.name.as_ref(),
            self.id.as_ref().or(self.address.as_ref()),
        )
    }
}

/// The address that the fields `address` and `port` give: `HOST:PORT`, or `:PORT` for this host.
pub(super) fn join_address(address: Option<&str>, port: Option<&str>) -> Result<String, String> {
    let address = address.unwrap_or_default().trim();
    let only_port = address.strip_prefix(':').filter(|it| !it.contains(':'));
    let (host, port) = match (only_port, port) {
        (None, None) if address.is_empty() => {
            return Err("the port is missing; add port, or address as HOST:PORT".to_owned());
        }
        // Brackets keep `::1` from being taken for a port.
        (None, None) if address.starts_with(':') => return Ok(format!("[{address}]")),
        (None, None) => return Ok(address.to_owned()),
        (Some(port), None) => ("", port),
        (_, Some(port)) => (address, port.trim()),
    };
    if host.starts_with(':') && host.parse::<Ipv6Addr>().is_err()
        || Address::parse(host).is_ok_and(|address| address.port.is_some())
    {
        return Err("the address already has a port; remove it there, or remove port".to_owned());
    }
    if !port.parse::<u16>().is_ok_and(|port| port != 0) {
        let port = quoted(port);
        return Err(format!("port: {port} is not a number from 1 to 65535"));
    }
    Ok(with_port(host, port))
}

fn with_port(host: &str, port: &str) -> String {
    if host.parse::<Ipv6Addr>().is_ok() {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// Leaves out metadata, and the password, the query and the arguments of a URL or a command.
fn without_secrets(name: &str, value: &str) -> String {
    match name {
        "meta" | "check-header" | "check-body" if !value.is_empty() => "...".to_owned(),
        "check" | "address" => {
            let head = value.split(['?', '#', ' ', '\t', '\n']).next();
            let head = head.unwrap_or_default();
            match (head.rsplit_once('@'), head == value) {
                (Some((_, place)), _) => format!("...@{place}"),
                (None, true) => value.to_owned(),
                // The password itself may have one of the separators.
                (None, false) if value.contains('@') => "...".to_owned(),
                (None, false) => format!("{head}..."),
            }
        }
        _ => value.to_owned(),
    }
}
