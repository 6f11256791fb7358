//! The steps that `quorate init` and `quorate join` share.
//!
//! ```text
//!   check --> setup.json --> create or fetch the CAs --> certificates --> etcd.conf --> start
//! ```
//!
//! `etcd.conf` is the commit point. Until it exists, a new run repeats every step. From then on, a
//! run writes no configuration: it starts the member, and waits until it votes.

pub(crate) mod change;
mod conf;
mod start;

use std::net::IpAddr;

use ca::Authority;
use clap::{Arg, ArgMatches};
use cli::flags::{self, Given as _};
use config::Config;

use super::address::{self, Address};
use super::installation::Installation;
pub(crate) use conf::{Draft, line as conf_line};
pub(crate) use start::start;

const DNS_PORT: u16 = 8600;

pub(crate) const EXIT_STATUSES: &[(u8, &str)] = &[
    (
        0,
        "The service is running. With --dir: the member was removed from its cluster",
    ),
    (
        1,
        "The command failed or was refused; correct the cause and run it again",
    ),
    (2, "Invalid command line"),
];

pub(crate) fn flags() -> Vec<Arg> {
    vec![
        flags::text(
            "address",
            "IP address or host name at which others reach this machine (default: detected)",
        ),
        flags::text(
            "name",
            "name of the member (default: its address), or of an agent's host",
        ),
        flags::text(
            "dir",
            "keep everything in this directory and run in the foreground, without systemd",
        ),
        flags::unsigned("client-port", "port for clients").default_value("2379"),
        flags::unsigned("peer-port", "port for other members").default_value("2380"),
        flags::switch(
            "dns",
            "let any client look up services by DNS at port 8600 of the members",
        ),
        flags::repeated(
            "set",
            "add a line to the new etcd.conf, such as ETCD_BACKUP_URL=s3://bucket/etcd",
        ),
    ]
}

/// Checks the flags and the machine, and changes nothing. `route` is the local address from which
/// the cluster is reached.
pub(crate) fn draft(
    given: &ArgMatches,
    installation: &Installation,
    route: Option<IpAddr>,
) -> Result<Draft, String> {
    let address = Address::new(given, route, installation.is_service())?;
    let name = match given.text("name").trim() {
        "" => address.default_name(),
        name => name.to_owned(),
    };
    ca::protocol::check_name(&name).map_err(|why| format!("--name: {why}"))?;
    let mut draft = Draft::new(name, address, &given.repeated("set"))?;
    if given.is_on("dns") {
        draft.publish_services(DNS_PORT);
    }
    draft.config(installation)?;
    draft.address.check_ports()?;
    Ok(draft)
}

/// Rejects flags that contradict the existing `etcd.conf`, because they would have no effect.
pub(crate) fn check_unchanged(
    given: &ArgMatches,
    installation: &Installation,
    config: &Config,
) -> Result<(), String> {
    let (name, host) = (
        given.text("name").trim(),
        address::host(given.text("address"))?,
    );
    let urls = &config.urls.advertise_peer;
    let conf = installation.conf.display();
    if !name.is_empty() && name != config.name
        || !host.is_empty() && urls.iter().all(|url| url.hostname() != host)
    {
        return Err(format!(
            "{conf} already describes member {} at {}. To start it, omit --name and --address. To \
             change its address, run `quorate join --move`. For \
             another member on this machine, use another --dir",
            config.name,
            transport::url::show_list(urls)
        ));
    }
    for text in given.repeated("set") {
        let wanted = conf::assignment(text)?;
        if !installation.has_variable(&wanted) {
            eprintln!(
                "warning: ignoring --set {}, which applies only to a new member",
                wanted.0
            );
        }
    }
    if given.is_on("dns") && config.services.listen_dns.is_empty() {
        eprintln!(
            "warning: ignoring --dns, which applies only to a new member; set ETCD_LISTEN_DNS and \
             ETCD_SERVICES_PUBLISH"
        );
    }
    eprintln!("Using the options in {conf}; edit that file to change them.");
    Ok(())
}

/// Writes the keys, the certificates and the configuration.
pub(crate) fn commit(
    installation: &Installation,
    draft: &Draft,
    authority: &Authority,
) -> Result<Config, String> {
    let config = draft.config(installation)?;
    installation.as_user(|| {
        installation.dir.store(authority)?;
        let managed = member::certificates::managed::Managed::open(&config)?;
        Ok(managed
            .expect("the draft sets the directory")
            .bind(Default::default())?)
    })?;
    installation.write_defaults(&draft.etcdctl_conf(installation))?;
    installation.write_conf(&draft.etcd_conf(installation))?;
    eprintln!(
        "Wrote {} and the certificates in {}.",
        installation.conf.display(),
        installation.dir.0.display()
    );
    Ok(config)
}
