//! Tells the kinds of configuration files apart, mostly by their content.

use std::path::{Path, PathBuf};

use config::ServiceVariables;

/// Keys that a service file may have, and a member's file has not.
const SERVICE_KEYS: [&str; 12] = [
    "address", "check", "checks", "id", "meta", "port", "service", "services", "tag", "tags",
    "ttl", "weight",
];
const AGENT_PREFIXES: [&str; 4] = ["AGENT", "ETCDCTL", "TEMPLATE", "QUORATE_ADVERTISE"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Member,
    Agent,
    Services,
    /// Definitions of templates, or the source of one.
    Templates,
}

impl Kind {
    pub(super) const NAMES: [&str; 4] = ["member", "agent", "services", "templates"];

    pub(super) fn named(name: &str) -> Option<Kind> {
        let kinds = [Kind::Member, Kind::Agent, Kind::Services, Kind::Templates];
        Some(kinds[Kind::NAMES.iter().position(|own| *own == name)?])
    }

    pub(super) fn of_directory(path: &Path) -> Kind {
        let files = std::fs::read_dir(path).into_iter().flatten().flatten();
        let mut files = files
            .map(|entry| entry.path())
            .filter(|file| file.is_file());
        let defines =
            |file: PathBuf| machine::text_file::read(&file).is_ok_and(|it| is_definition(&it));
        match path.ends_with("templates.d") || !path.ends_with("services.d") && files.any(defines) {
            true => Kind::Templates,
            false => Kind::Services,
        }
    }

    /// Where neither the path nor the content decides, the role of this host does.
    pub(super) fn of(path: &str, bytes: &[u8], is_application_host: impl Fn() -> bool) -> Kind {
        let file = Path::new(path);
        let folder = file.parent().and_then(Path::file_name);
        if file.ends_with(ctl::agent_conf::NAME) {
            return Kind::Agent;
        }
        if file.ends_with("etcd.conf") || file.ends_with("default/etcd") {
            return Kind::Member;
        }
        if path.ends_with(".hcl") || folder.is_some_and(|name| name == "services.d") {
            return Kind::Services;
        }
        let is_source = [".j2", ".jinja", ".jinja2"]
            .iter()
            .any(|end| path.ends_with(end));
        if is_source || folder.is_some_and(|name| name == "templates.d") || is_definition(bytes) {
            return Kind::Templates;
        }

        let variables = ServiceVariables::read(path, bytes, &|_| false).variables;
        let text = machine::text_file::decode(bytes).to_ascii_uppercase();
        // The text also has the lines that systemd ignores.
        let lines = text
            .lines()
            .map(|line| line.trim_start().trim_start_matches("EXPORT "));
        let names = Vec::from_iter(lines.filter_map(|line| Some(line.split_once('=')?.0)));
        let has_variable = |prefix: &&str| names.iter().any(|name| name.starts_with(prefix));
        if has_variable(&"AGENT_OPTIONS") {
            return Kind::Agent;
        }
        if ["ETCD_", "DAEMON_ARGS"].iter().any(has_variable) {
            return Kind::Member;
        }
        if AGENT_PREFIXES.iter().any(has_variable) {
            return Kind::Agent;
        }

        let keys = services::agent::outer_keys(bytes);
        let is_members =
            |key: &&String| !key.eq_ignore_ascii_case("name") && config::is_member_key(key);
        let is_services = |key: &&String| SERVICE_KEYS.contains(&&*key.to_ascii_lowercase());
        let of_member = keys.iter().filter(is_members).count();
        if keys.iter().any(|key| key == "apiVersion") {
            Kind::Member
        } else if keys.iter().filter(is_services).count() > of_member {
            Kind::Services
        } else if of_member > 0 || !is_application_host() {
            Kind::Member
        } else if variables.is_empty() {
            Kind::Services
        } else {
            Kind::Agent
        }
    }
}

pub(super) fn is_definition(bytes: &[u8]) -> bool {
    let keys = services::agent::outer_keys(bytes);
    keys.iter().any(|key| key == "source" || key == "dest")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_content_decides_and_then_the_role_of_the_host() {
        use Kind::{Agent, Member, Services, Templates};
        for (text, kinds) in [
            ("name: a\nport: 80\nmeta: {debug: 1}", [Services; 2]),
            (
                "name: a\naddress: [::1]:80\nmeta:\n  debug: 1",
                [Services; 2],
            ),
            ("- name: a", [Services; 2]),
            ("source: a\ndest: b\ncheck: c", [Templates; 2]),
            ("{\"service\": {\"name\": \"a\"", [Services; 2]),
            ("service {\n  name = \"a\"\n}", [Services; 2]),
            ("AGENT_OPTS=--a", [Agent; 2]),
            ("export ETCDCTL_ENDPOINTS=a:1", [Agent; 2]),
            ("ETCD_NAME=a\nETCDCTL_API=3", [Member; 2]),
            ("name: a\ndata-dir: /b\nport: 1", [Member; 2]),
            ("apiVersion: v1\nkind: Pod", [Member; 2]),
            ("name: a", [Member, Services]),
            ("OPTIONS=--a", [Member, Agent]),
        ] {
            let found = [false, true].map(|role| Kind::of("tmp", text.as_bytes(), || role));
            assert_eq!(found, kinds, "{text}");
        }
    }
}
