//! Lets systemd-resolved ask the agent for the names of services.

use std::path::Path;
use std::process::Command;

use ctl::agent_conf::AgentConf;

use crate::local::agent::{DNS, RESOLVED_CONF, RESOLVED_UNIT};
use crate::local::unit;

/// Fails if the drop-in could change how other names resolve.
pub(super) fn check() -> Result<(), String> {
    let listed = Command::new("resolvectl").arg("dns").output().ok();
    let listed = listed.filter(|output| output.status.success()).ok_or(
        "--resolved: `resolvectl dns` fails, so this host does not use systemd-resolved. See \
         docs/develop/services.md for other resolvers",
    )?;
    let own = std::fs::read_to_string(RESOLVED_CONF).unwrap_or_default();
    judge(&String::from_utf8_lossy(&listed.stdout), &own)
}

/// `listed` has a line such as `Link 2 (eth0): 10.0.0.1` for each link, after the one for `Global`.
fn judge(listed: &str, own: &str) -> Result<(), String> {
    let (global, links) = listed.split_once("\nLink ").unwrap_or((listed, ""));
    let is_foreign = |server: &&str| !own.contains(&format!("DNS={server}\n"));
    // It treats all global servers as equal, and stays with any that answers.
    if let Some(server) = global.split_whitespace().skip(1).find(is_foreign) {
        return Err(format!(
            "--resolved: systemd-resolved has the global DNS server {server}, which it would also \
             ask for services. Move that server to the settings of a network link, and run this again"
        ));
    }
    let has_server = |line: &str| {
        line.split_once("):")
            .is_some_and(|(_, it)| !it.trim().is_empty())
    };
    if !links.lines().any(has_server) {
        return Err(
            "--resolved: no network link has a DNS server, and systemd-resolved would stop using \
             its fallback servers. Give a link one, and run this again"
                .to_owned(),
        );
    }
    Ok(())
}

pub(super) fn enable(conf: &AgentConf) -> Result<(), String> {
    let listen = conf.flag("listen-dns").unwrap_or(DNS).split(',').next();
    let (host, port) = (listen.and_then(|it| it.rsplit_once(':')))
        .ok_or("--resolved: the agent serves no DNS; set listen-dns")?;
    let host = match host {
        "" | "0.0.0.0" | "[::]" => "127.0.0.1",
        host => host,
    };
    // Before release 246, it accepts no port.
    let server = match port {
        "53" => host.trim_matches(['[', ']']).to_owned(),
        _ => format!("{host}:{port}"),
    };
    let domain = conf
        .flag("dns-domain")
        .unwrap_or("quorate")
        .trim_matches('.');
    let text = format!(
        "# Written by `quorate join --resolved`.\n[Resolve]\nDNS={server}\nDomains=~{domain}\n"
    );
    if std::fs::read_to_string(RESOLVED_CONF).is_ok_and(|old| old == text) {
        return Ok(());
    }

    let path = Path::new(RESOLVED_CONF);
    let dir = path.parent().expect("a constant");
    let is_new = !dir.exists();
    std::fs::create_dir_all(dir).map_err(|why| cli::path_error("create", dir, &why))?;
    ca::write_file(path, text, 0o644)?;
    // It reads them as its own user, whatever root's umask is.
    for (path, mode) in [(path, 0o644)]
        .into_iter()
        .chain(is_new.then_some((dir, 0o755)))
    {
        let opened =
            std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(mode));
        opened.map_err(|why| cli::path_error("chmod", path, &why))?;
    }
    unit::systemctl_of(RESOLVED_UNIT, &["restart"]).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_servers_of_links_leave_other_names_as_they_are() {
        let link = "\nLink 2 (eth0): 10.0.0.1\nLink 3 (docker0):\n";
        for (global, links, expected) in [
            ("", link, None),
            (" 127.0.0.1:8600", link, None),
            (" 127.0.0.1:8600 9.9.9.9", link, Some("server 9.9.9.9")),
            (" 127.0.0.1", link, Some("server 127.0.0.1,")),
            ("", "\nLink 2 (eth0):\n", Some("fallback")),
        ] {
            let why = judge(&format!("Global:{global}{links}"), "DNS=127.0.0.1:8600\n").err();
            assert_eq!(why.is_some(), expected.is_some(), "{global}");
            assert!(
                why.unwrap_or_default()
                    .contains(expected.unwrap_or_default())
            );
        }
    }
}
