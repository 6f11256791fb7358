//! Checks an `agent.conf`: its lines, its variables, and the flags in `AGENT_OPTIONS`.

use std::path::{Path, PathBuf};

use clap::ArgMatches;
use clap::parser::ValueSource;
use cli::flags::{self, Given as _};
use client::{Endpoint, TlsOptions, endpoints_file};
use config::ServiceVariables;
use ctl::agent_conf::{NAME, OF_SERVICE, OPTIONS};
use services::agent::HostAddress;

use crate::local::agent::{ADDRESS_VARIABLE, check_options};

/// The variables besides those of the connection flags.
const OTHERS: [&str; 5] = [
    OPTIONS,
    ADDRESS_VARIABLE,
    "TEMPLATE_OPTIONS",
    "QUORATE_ETCDCTL_CONF",
    "ETCDCTL_API",
];
const SECRETS: [&str; 3] = ["ETCDCTL_USER", "ETCDCTL_PASSWORD", "ETCDCTL_AUTH_JWT_TOKEN"];
/// An unknown variable with one of these prefixes is meant for Quorate, and not for a template.
const RESERVED: [&str; 4] = ["AGENT", "ETCD", "QUORATE_AGENT", "TEMPLATE_OPT"];

#[derive(Debug, Default)]
pub(super) struct Findings {
    pub errors: Vec<String>,
    pub warnings: Vec<String>,
    pub services_dir: Option<PathBuf>,
}

/// The directory that the unit and `quorate join --dir` give the agent.
pub(super) fn services_dir_of(conf: &Path) -> PathBuf {
    conf.with_file_name("services.d")
}

pub(super) fn check(path: &str, bytes: &[u8]) -> Findings {
    let connection = ctl::session::flags();
    let of_flags = connection
        .iter()
        .map(|flag| ctl::variable_name(flag.get_id().as_str()));
    let known = Vec::from_iter(of_flags.chain(OTHERS.map(str::to_owned)));
    let is_known = |name: &str| known.iter().any(|known| known == name);
    let file = ServiceVariables::read(path, bytes, &|name| {
        is_known(name) && !SECRETS.contains(&name)
    });
    let variable = |name: &str| {
        let found = file.variables.iter().find(|(own, _)| own == name);
        found.map_or("", |(_, value)| value.as_str())
    };

    let mut found = Findings::default();
    for (name, value) in file.variables.iter().filter(|(name, _)| !is_known(name)) {
        found.add_unknown(name, value, &known);
    }
    if let Err(why) = HostAddress::new(variable(ADDRESS_VARIABLE)).check() {
        found.errors.push(format!("{ADDRESS_VARIABLE}: {why}"));
    }

    let usual = services_dir_of(path.as_ref());
    let is_installed = Path::new(path) == Path::new(OF_SERVICE);
    found.services_dir =
        Some(usual).filter(|dir| is_installed || Path::new(path).ends_with(NAME) && dir.exists());
    let mut words = split(variable(OPTIONS));
    let read = |words: &[String]| check_options(&Vec::from_iter(words.iter().map(String::as_str)));
    match read(&words) {
        Err(why) => found
            .errors
            .push(format!("{OPTIONS}: {}", why.replace('\n', ". "))),
        Ok(given) => {
            if given.value_source("services-dir").is_some() {
                let named = Some(given.text("services-dir")).filter(|dir| !dir.is_empty());
                found.services_dir = named.map(PathBuf::from);
            }
            for flag in &connection {
                let value = variable(&ctl::variable_name(flag.get_id().as_str()));
                match word_of(flag, value, &given) {
                    Ok(word) => words.extend(word),
                    Err(why) => found.errors.push(why),
                }
            }
            found
                .errors
                .extend(read(&words).and_then(|all| check_connection(&all)).err());
        }
    }

    for line in found.errors.iter_mut().chain(&mut found.warnings) {
        *line = format!("{path}: {line}");
    }
    found.errors.splice(..0, file.mistakes);
    found
}

impl Findings {
    fn add_unknown(&mut self, name: &str, value: &str, known: &[String]) {
        let upper = name.to_ascii_uppercase();
        let distances = known
            .iter()
            .map(|known| (strsim::osa_distance(&upper, known), known));
        let (distance, nearest) = distances.min().expect("there are known variables");
        let is_reserved = RESERVED.iter().any(|prefix| upper.starts_with(prefix));

        let text = format!("the agent ignores the variable {name}");
        if distance <= 2 || (is_reserved && distance <= 3) {
            self.errors.push(format!("{text}; did you mean {nearest}?"));
        } else if is_reserved || value.starts_with("--") {
            self.errors
                .push(format!("{text}; its flags belong in {OPTIONS}"));
        } else {
            self.warnings
                .push(format!("{text}; only templates can use it"));
        }
    }
}

/// The flag that a connection variable stands for.
fn word_of(flag: &clap::Arg, value: &str, given: &ArgMatches) -> Result<Option<String>, String> {
    let id = flag.get_id().as_str();
    let name = ctl::variable_name(id);
    if value.is_empty() {
        return Ok(None);
    }
    let checked = flags::Kind::of(flag).check(value);
    checked.map_err(|why| format!("invalid value for {name}: {why}"))?;
    if given.value_source(id) != Some(ValueSource::CommandLine) {
        return Ok(Some(format!("--{id}={value}")));
    }
    let typed = given.get_raw(id).unwrap_or_default();
    if Vec::from_iter(typed).join(",".as_ref()) == value {
        return Ok(None);
    }
    Err(format!(
        "{name} conflicts with --{id} in {OPTIONS}; remove one"
    ))
}

/// Checks the endpoints and the certificates without connecting.
fn check_connection(given: &ArgMatches) -> Result<(), String> {
    let endpoints = given.list("endpoints");
    if let [only] = endpoints[..]
        && let Some(path) = only.strip_prefix(endpoints_file::SCHEME)
    {
        let read = endpoints_file::read(path.as_ref());
        read.map_err(|why| cli::path_error("open", path.as_ref(), &why))?;
    } else if let Some(why) =
        (endpoints.iter()).find_map(|text| Some(Endpoint::in_list(text).mistake()?.to_owned()))
    {
        return Err(why);
    }

    let user = given.text("user");
    if !user.is_empty() && !user.contains(':') && given.text("password").is_empty() {
        return Err("the user has no password, and a service cannot ask for one".to_owned());
    }
    let file = |name| {
        Some(given.text(name))
            .filter(|path| !path.is_empty())
            .map(PathBuf::from)
    };
    if file("cert").is_some() != file("key").is_some() {
        return Err("ETCDCTL_CERT and ETCDCTL_KEY must be set together".to_owned());
    }
    let tls = TlsOptions {
        certificate: file("cert").zip(file("key")),
        authorities: file("cacert"),
        ..TlsOptions::default()
    };
    let has_files = tls.certificate.is_some() || tls.authorities.is_some();
    client::http1::Http::new(has_files.then_some(&tls), given.duration("dial-timeout")).map(drop)
}

/// Splits a variable into words, as systemd does in a command line.
fn split(text: &str) -> Vec<String> {
    let mut quote = None;
    let mut words = vec![String::new()];
    for letter in text.chars() {
        match (quote, letter) {
            (None, '"' | '\'') => quote = Some(letter),
            (Some(open), _) if open == letter => quote = None,
            (None, _) if letter.is_whitespace() => words.push(String::new()),
            _ => words.last_mut().expect("never empty").push(letter),
        }
    }
    words.retain(|word| !word.is_empty());
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_mistake_is_named() {
        for (text, part) in [
            ("AGENT_OPTS=--dns-ttl=1s", "did you mean AGENT_OPTIONS?"),
            ("ETCDCTL_ENDPOINT=a:1", "did you mean ETCDCTL_ENDPOINTS?"),
            ("OPTIONS=--dns-ttl=1s", "belong in AGENT_OPTIONS"),
            ("export AGENT_OPTIONS=", "line 1"),
            ("AGENT_OPTIONS=\"--dns-ttl=1s\" # short", "line 1"),
            ("AGENT_OPTIONS=--listen-dsn=:53", "--listen-dns"),
            ("AGENT_OPTIONS=--listen-dns=53", "invalid listen address"),
            ("AGENT_OPTIONS=--listen-gateway=53", "--listen-gateway"),
            ("AGENT_OPTIONS=--advertise-address=a:80", "without a port"),
            ("QUORATE_ADVERTISE_ADDRESS=0.0.0.0", "expected auto"),
            ("ETCDCTL_DIAL_TIMEOUT=5", "invalid value"),
            ("ETCDCTL_CACERT=/missing.crt", "/missing.crt"),
            ("ETCDCTL_USER=a", "no password"),
            (
                "ETCDCTL_ENDPOINTS=a:1\nAGENT_OPTIONS=--endpoints=b:1",
                "conflicts",
            ),
        ] {
            let errors = check("a", text.as_bytes()).errors.join("\n");
            assert!(errors.contains(part), "{text}: {errors}");
        }
    }

    #[test]
    fn a_password_and_the_variable_of_a_template_are_no_mistakes() {
        let text = "ETCDCTL_ENDPOINTS=a:1,b:1\nETCDCTL_USER=a:$b\nZONE=$a\n\
                    AGENT_OPTIONS=\"--endpoints a:1,b:1 --services-dir '/a b'\"\n";
        let found = check("a", text.as_bytes());
        assert_eq!(
            (found.errors.len(), found.warnings.len()),
            (0, 1),
            "{found:?}"
        );
        assert_eq!(found.services_dir, Some("/a b".into()));
    }
}
