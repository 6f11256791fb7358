//! Turns a service file into entries, each of which is valid or invalid on its own.
//!
//! An entry has the flags of `service register` as keys, or is one of Consul's definitions.
//! Start with [`read`].

use std::collections::BTreeSet;

use serde_json::Value;

use super::folder::Skip;
use super::service::{ALLOW_LOOPBACK, ANY_HOST, Identity, Pairs, Service, join_address};
use super::{consul, document, hcl, standalone};
use crate::names::quoted;
use crate::register::FIELDS;

pub(super) const CORRECT: &str = "correct the file, and test it with `quorate check-config FILE`";

pub(super) type Entry = Result<Service, Invalid>;

#[derive(Clone, Debug)]
pub(super) struct Invalid {
    /// Names the entry.
    pub cause: String,
    /// The parts that could be read.
    pub identity: Identity,
    /// Recognizes the entry in the next version of its file.
    pub fingerprint: u32,
}

#[derive(Debug, Default)]
pub(super) struct Definitions {
    pub entries: Vec<Entry>,
    pub checks: Vec<standalone::Entry>,
    /// Whether a mistake may hide standalone checks.
    pub may_hide_checks: bool,
    /// The services that such checks may name.
    pub hidden_ids: BTreeSet<String>,
    /// The paths of Consul's fields that have no effect.
    pub ignored: Vec<String>,
}

/// # Errors
/// No entry of the file can be read.
pub(super) fn read(path: &str, bytes: &[u8]) -> Result<Definitions, Skip> {
    let mut all = parse(path, bytes)?;
    if all.checks.len() > standalone::PER_FILE_MAX {
        let cause = format!(
            "it has more than {} standalone checks",
            standalone::PER_FILE_MAX
        );
        return Err(Skip::new(cause, "split it"));
    }

    let is_nameless = |entry: &Entry| entry.as_ref().is_err_and(|it| it.identity.name.is_none());
    all.may_hide_checks |= all.entries.iter().any(is_nameless);
    if all.may_hide_checks {
        all.hidden_ids = standalone::service_ids_in(&machine::text_file::decode(bytes));
    }
    Ok(all)
}

fn parse(path: &str, bytes: &[u8]) -> Result<Definitions, Skip> {
    let text = machine::text_file::decode(bytes);
    // An editor empties a file before it writes it, and a failed template leaves it so.
    if text.trim().is_empty() {
        let remedy = "to deregister its services, remove it or write [] into it";
        return Err(Skip::new("it is empty", remedy));
    }

    let mut all = Definitions::default();
    if is_hcl(&text)
        || path.to_ascii_lowercase().ends_with(".hcl") && !text.trim_start().starts_with(['{', '['])
    {
        let document = hcl::read(&text).map_err(|why| Skip::new(why, CORRECT))?;
        if consul::has_definitions(&document) {
            all.add_item(&document);
        }
        return Ok(all);
    }
    for document in document::read(path, bytes).map_err(|why| Skip::new(why, CORRECT))? {
        match document {
            Ok(Value::Null) => {}
            Ok(Value::Array(items)) => items.iter().for_each(|item| all.add_item(item)),
            Ok(item) => all.add_item(&item),
            Err(broken) => all.add(&broken.text.into(), Err(broken.cause)),
        }
    }
    Ok(all)
}

pub(super) fn is_hcl(text: &str) -> bool {
    text.lines().any(|line| {
        let names = ["services", "service", "checks", "check"];
        let rest = names.iter().find_map(|name| line.strip_prefix(name));
        rest.is_some_and(|rest| rest.trim_start().starts_with(['{', '=']))
    })
}

impl Definitions {
    fn add_item(&mut self, item: &Value) {
        if !consul::is_definition(item) {
            return self.add(item, refuse_empty_check(item, pairs_of(item)));
        }
        if let Some(why) = document::own_defect(item) {
            return self.add(item, Err(why.to_owned()));
        }
        let translation = consul::translate(item);
        self.ignored.extend(translation.ignored);
        for service in translation.services {
            self.add(service.source, refuse_empty_check(item, service.pairs));
        }
        self.may_hide_checks |= translation.may_hide_checks;
        for check in translation.checks {
            self.add_check(check);
        }
    }

    fn add_check(&mut self, translated: consul::TranslatedCheck<'_>) {
        let mut check = translated.check;
        let why = (document::defect(translated.source).map(str::to_owned))
            .or(translated.cause)
            .or_else(|| check.at(":1").registration(ANY_HOST).err());
        if why.is_some() {
            check.pairs = None;
        }

        let owner = match &check.service {
            Some(id) => format!("the service {}", quoted(id)),
            None => "all services of this host".to_owned(),
        };
        let number = self.checks.len() + 1;
        let cause = why.map(|why| format!("check {number}, for {owner}: {why}"));
        self.checks.push(standalone::Entry { check, cause });
    }

    fn add(&mut self, source: &Value, pairs: Result<Pairs, String>) {
        let pairs = document::defect(source).map_or(pairs, |why| Err(why.to_owned()));
        let service = pairs.map(Service).and_then(|service| {
            service.registration(ANY_HOST)?;
            Ok(service)
        });
        let why = match service {
            Ok(service) => return self.entries.push(Ok(service)),
            Err(why) => why,
        };

        let identity = identity_of(source);
        let number = self.entries.len() + 1;
        let (cause, text) = match &identity.name {
            Some(name) => (
                format!("service {number} ({}): {why}", quoted(name)),
                serde_json::json!([name, identity.id, identity.address]).to_string(),
            ),
            None => (format!("service {number}: {why}"), source.to_string()),
        };
        self.entries.push(Err(Invalid {
            cause,
            identity,
            fingerprint: crc32c::crc32c(text.as_bytes()),
        }));
    }
}

fn identity_of(source: &Value) -> Identity {
    let text = |name: &str| {
        let mut fields = source.as_object()?.iter();
        let (_, value) = fields.find(|(own, _)| own.eq_ignore_ascii_case(name))?;
        value.as_str().filter(|text| !text.is_empty())
    };
    let address = join_address(text("address"), text("port")).ok();
    Identity::new(text("name"), text("id"), address.as_deref())
}

/// A template with an unset variable writes `check:`, and a dead instance would then pass.
fn refuse_empty_check(item: &Value, pairs: Result<Pairs, String>) -> Result<Pairs, String> {
    let pairs = pairs?;
    let is_empty = |name: &&str| (item.get(name)).is_some_and(|it| it.is_null() || *it == "");
    match ["check", "checks"].into_iter().find(is_empty) {
        Some(name) => Err(format!(
            "{name} has no value; give it one, or remove it to register the service without a check"
        )),
        None => Ok(pairs),
    }
}

/// Reads an entry in the agent's own format.
pub(super) fn pairs_of(item: &Value) -> Result<Pairs, String> {
    let fields = item
        .as_object()
        .ok_or("expected `name: NAME` and `port: PORT`")?;
    let mut pairs = Pairs::new();
    for (name, value) in fields.iter().filter(|(_, value)| !value.is_null()) {
        let name = field_name(name)?;
        let text = |value: &Value| {
            let wrong = || format!("{} must be a string or a list of strings", quoted(name));
            value.as_str().map(str::to_owned).ok_or_else(wrong)
        };
        let values: Result<Vec<_>, _> = match value {
            Value::Array(values) => values.iter().map(text).collect(),
            Value::Object(values) if name == "meta" => values
                .iter()
                .map(|(name, value)| Ok(format!("{name}={}", text(value)?)))
                .collect(),
            value => text(value).map(|text| vec![text]),
        };
        pairs.extend(values?.into_iter().map(|value| (name.to_owned(), value)));
    }

    let mut take = |name: &str| {
        let mut values = pairs.extract_if(.., |(own, _)| own == name);
        match (values.next(), values.next()) {
            (first, None) => Ok(first.map(|(_, value)| value)),
            _ => Err(format!("{name} takes one value")),
        }
    };
    let address = join_address(take("address")?.as_deref(), take("port")?.as_deref())?;
    pairs.push(("address".to_owned(), address));
    Ok(pairs)
}

/// The flag that a key stands for.
fn field_name(key: &str) -> Result<&'static str, String> {
    let known = || {
        let flags = FIELDS.iter().map(|field| field.name);
        let first = ["name", "address", "port"].into_iter();
        let of_checks = ["check-ttl", "check-method", "check-header", "check-body"];
        first.chain(flags).chain(of_checks).chain([ALLOW_LOOPBACK])
    };
    match key.to_ascii_lowercase().replace('_', "-").as_str() {
        "tags" => Ok("tag"),
        "checks" => Ok("check"),
        "metadata" => Ok("meta"),
        name => known().find(|known| *known == name).ok_or_else(|| {
            let known = Vec::from_iter(known()).join(", ");
            format!("unknown field {}; expected {known}", quoted(key))
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The flags or the cause of each entry.
    fn entries(text: &str) -> Vec<String> {
        let show = |entry: Entry| match entry {
            Ok(Service(pairs)) => {
                let pairs = pairs.iter().map(|(flag, value)| format!("{flag}={value}"));
                Vec::from_iter(pairs).join(" ")
            }
            Err(invalid) => invalid.cause,
        };
        match read("a.yaml", text.as_bytes()) {
            Ok(all) => all.entries.into_iter().map(show).collect(),
            Err(skip) => vec![skip.cause],
        }
    }

    #[test]
    fn the_host_and_the_port_may_be_separate_or_the_host_missing() {
        for (place, address) in [
            ("port: 80", ":80"),
            ("address: :80", ":80"),
            ("address: ':80'", ":80"),
            ("address: 10.0.0.7\nport: 80", "10.0.0.7:80"),
            ("address: fd00::7\nport: 80", "[fd00::7]:80"),
            ("address: '[fd00::7]'\nport: 80", "[fd00::7]:80"),
        ] {
            let read = entries(&format!("name: a\ncheck: /\n{place}"));
            assert_eq!(read, [format!("check=/ name=a address={address}")]);
        }
    }

    #[test]
    fn a_mistake_is_named() {
        for (rest, part) in [
            ("port: 80\nchek: /", "(\"a\"): unknown field \"chek\""),
            ("port: 80\ncheck:", "check has no value"),
            ("address: b:80\nchecks:", "checks has no value"),
            ("address: b:80\nconsul: true", "unknown field \"consul\""),
            ("address: b:80\nport: 81\ncheck: /", "already has a port"),
            ("port: http", "port: \"http\" is not a number"),
            ("ttl: 5", "the port is missing"),
            ("address: [fd00::7]:80", "in quotes"),
            ("port: 80\nallow-loopback: maybe", "true or false"),
            ("service {\n}", "HCL"),
        ] {
            let read = entries(&format!("name: a\n{rest}\n"));
            assert!(read.len() == 1 && read[0].contains(part), "{read:?}");
        }
    }

    #[test]
    fn a_cause_quotes_no_secret() {
        for rest in [
            "port: 80\ncheck: htp://b/health?token=secret",
            "port: 80\ncheck: /bin/check --password secret",
            "port: 80\ncheck: 'http://u:secret@b c/'",
            "port: 80\nmeta: [secret]",
            "address: http://u:secret@b:80",
            "port: 80\ntoken: secret\ncheck: {args: [secret]}",
            "port: 80\ntoken: secret\ncheck: {http: 'b/?secret'}",
            "token: \"secret",
        ] {
            let read = read("a.yaml", format!("name: a\n{rest}").as_bytes());
            let cause = read.map_or_else(
                |skip| skip.cause,
                |mut all| all.entries.remove(0).unwrap_err().cause,
            );
            assert!(!cause.contains("secret"), "{cause}");
        }
    }

    const MIXED: &[(&str, &str)] = &[
        ("[{name: a, port: 1}, 7, {name: c, port: 3}]", "expected"),
        (
            "name: a\nport: 1\n---\nname: [\n---\nname: c\nport: 3",
            "invalid YAML",
        ),
        (
            "# All\n- name: a\n  port: 1\n- name: b\n  address: [::1]:2\n- name: c\n  port: 3",
            "line 5 of a.yaml",
        ),
        (
            "[{name: a, port: 1}, {name: b, port: 2, port: 4}, {name: c, port: 3}]",
            "duplicate key \"port\"",
        ),
        (
            r#"{"services": [{"name": "a", "port": 1},
                {"name": "b", "port": 2, "check": {"args": ["x"]}}, {"name": "c", "port": 3}]}"#,
            "services[1].check.args",
        ),
        (
            r#"[{"name": "a", "port": 1}, {"nmae": "b", "port": 2, "check": {"tcp": "b:2"}},
                {"service": {"name": "c", "port": 3}, "checks": [{"service_id": "c", "tcp": ":3"}]}]"#,
            ": nmae;",
        ),
    ];

    #[test]
    fn an_invalid_entry_leaves_the_others_valid() {
        for (text, part) in MIXED {
            let read = entries(text);
            assert_eq!(read.len(), 3, "{read:?}");
            assert!(read[0].starts_with("name=a address=:1"), "{read:?}");
            assert!(
                read[1].starts_with("service 2") && read[1].contains(part),
                "{read:?}"
            );
            assert!(read[2].starts_with("name=c address=:3"), "{read:?}");
        }
    }

    #[test]
    fn changed_service_files_are_read_or_rejected() {
        let samples = Vec::from_iter(MIXED.iter().map(|(text, _)| text.as_bytes()));
        fuzz::target("service-files", &samples, |bytes| {
            if read("a", bytes).is_err() {
                standalone::service_ids_in(&String::from_utf8_lossy(bytes));
            }
        });
    }
}
