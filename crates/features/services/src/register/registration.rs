//! Reads the flags of `service register`, which are also the keys in an agent's files.

use std::collections::BTreeMap;
use std::time::Duration;

use client::TlsOptions;

use super::check::{Check, Settings};
use super::report::Reports;
use crate::marker;
use crate::names::{self, Address, quoted};
use crate::value::{Instance, VALUE_BYTES_MAX};

/// A flag, and a key of a file.
#[derive(Debug)]
pub struct Field {
    pub name: &'static str,
    /// The type, as Go's tools name it. A `stringArray` may be given several times.
    pub kind: &'static str,
    pub default: &'static str,
    pub help: &'static str,
}

const fn field(
    name: &'static str,
    kind: &'static str,
    default: &'static str,
    help: &'static str,
) -> Field {
    Field {
        name,
        kind,
        default,
        help,
    }
}

/// All fields besides `name` and `address`.
#[rustfmt::skip]
pub const FIELDS: &[Field] = &[
    field("id", "string", "", "instance ID, the last part of the key (default: the address)"),
    field("tag", "stringArray", "", "instance tag; may be repeated"),
    field("meta", "stringArray", "", "metadata as NAME=VALUE; may be repeated"),
    field("weight", "uint", "1", "weight in SRV records, up to 65535"),
    field("ttl", "string", "10s", "time until the instance expires if this process dies"),
    field("check", "stringArray", "", "http[s]://HOST:PORT/PATH, tcp://HOST:PORT or grpc[s]://HOST:PORT[/SERVICE]; all must pass"),
    field("check-interval", "string", "2s", "health check interval"),
    field("check-timeout", "string", "2s", "health check timeout"),
    field("check-failures", "uint", "3", "consecutive failures before the instance is marked unhealthy"),
    field("check-passes", "uint", "2", "consecutive successes before the instance is marked healthy"),
    field("check-cacert", "string", "", "CA file for https and grpcs checks (default: the system CAs)"),
    field("check-skip-tls-verify", "bool", "false", "do not verify the service's certificate"),
];

/// The fields that only an agent has.
#[rustfmt::skip]
const AGENT_FIELDS: &[Field] = &[
    field("consul", "bool", "false", "keep commas in tags, allow an address without a port, and let the HTTP status 429 pass"),
    field("check-follow-redirects", "bool", "false", "follow the redirects of HTTP checks"),
    field("check-method", "string", "GET", "method of HTTP checks"),
    field("check-header", "stringArray", "", "header of HTTP checks, as NAME: VALUE"),
    field("check-body", "string", "", "body of HTTP checks"),
    field("check-ttl", "string", "", "time within which the program must report its health"),
    field("check-id", "string", "", "the name of that check in Consul's API"),
    field("reports", "bool", "false", "the program reports its health, even without check-ttl"),
    field("maintenance", "string", "", "the reason why the instance fails regardless of its checks"),
];

/// One instance, and how it is checked.
#[derive(Clone, Debug)]
pub struct Registration {
    pub(crate) name: String,
    pub(crate) id: String,
    pub(crate) instance: Instance,
    pub(super) ttl_s: i64,
    pub(super) checks: Vec<Check>,
    pub(crate) reports: Option<Reports>,
    pub(super) maintenance: Option<String>,
    pub(super) interval: Duration,
    pub(super) timeout: Duration,
    pub(super) failures: u32,
    pub(super) passes: u32,
}

impl Registration {
    /// Reads names and values: `name`, `address`, those of [`FIELDS`], and those that only an
    /// agent has.
    ///
    /// # Errors
    /// The first one that is unknown, missing or wrong.
    pub fn new(pairs: &[(String, String)]) -> Result<Registration, String> {
        let given = Pairs(pairs);
        let known = || {
            ["name", "address"]
                .into_iter()
                .chain(FIELDS.iter().map(|field| field.name))
        };
        if let Some((name, _)) = pairs
            .iter()
            .filter(|(name, _)| AGENT_FIELDS.iter().all(|field| field.name != name))
            .find(|(name, _)| !known().any(|known| known == name))
        {
            let known = known().collect::<Vec<_>>().join(", ");
            return Err(format!("unknown field {}; expected {known}", quoted(name)));
        }
        let name = given.one("name")?;
        if !names::is_dns_name(name) {
            return Err(format!(
                "invalid service name {}: expected DNS labels of 1 to 63 letters, digits, - and _",
                quoted(name)
            ));
        }
        let address = Address::parse(given.one("address")?)?;
        if address.port.is_none() && !given.switch("consul")? {
            return Err(format!(
                "the address {address} has no port: expected host:port"
            ));
        }
        let settings = given.check_settings()?;
        let checks = given
            .all("check")
            .map(|text| Check::parse(text, &address, &settings));
        let reports = given.reports()?;
        // A report is a verdict, and not a sample.
        let is_sampled = reports.is_none() || given.all("check").next().is_some();
        let threshold = |name| {
            given
                .number(name, 1)
                .map(|it| if is_sampled { it.into() } else { 1 })
        };
        Ok(Registration {
            name: name.to_owned(),
            id: match given.one("id")? {
                "" => address.to_string(),
                id if id.ends_with(marker::SUFFIX) => {
                    return Err(format!(
                        "an ID cannot end with {}, which marks a drain",
                        marker::SUFFIX
                    ));
                }
                id => id.to_owned(),
            },
            checks: checks.collect::<Result<_, _>>()?,
            instance: given.instance(address)?,
            ttl_s: given.duration("ttl")?.as_millis().div_ceil(1_000) as i64,
            interval: given.duration("check-interval")?,
            timeout: given.duration("check-timeout")?,
            failures: threshold("check-failures")?,
            passes: threshold("check-passes")?,
            maintenance: given.all("maintenance").next().map(str::to_owned),
            reports,
        })
    }

    /// Adds the checks of `other`. An instance has one schedule for all its checks: the shortest
    /// interval, and the largest timeout and thresholds. At most one of the two may take reports.
    pub(crate) fn add_checks(&mut self, other: Registration) {
        if self.instance.is_checked {
            self.interval = self.interval.min(other.interval);
            self.timeout = self.timeout.max(other.timeout);
            self.failures = self.failures.max(other.failures);
            self.passes = self.passes.max(other.passes);
        } else {
            self.interval = other.interval;
            self.timeout = other.timeout;
            self.failures = other.failures;
            self.passes = other.passes;
        }
        self.instance.is_checked |= other.instance.is_checked;
        self.checks.extend(other.checks);
        self.reports = self.reports.take().or(other.reports);
    }

    /// The address of each check that connects somewhere. `None`: it has a host name.
    pub(crate) fn check_targets(&self) -> impl Iterator<Item = Option<std::net::IpAddr>> {
        self.checks.iter().map(Check::ip)
    }
}

#[derive(Clone, Copy)]
struct Pairs<'a>(&'a [(String, String)]);

impl<'a> Pairs<'a> {
    fn all(self, name: &str) -> impl Iterator<Item = &'a str> {
        let given = self.0.iter().filter(move |(own, _)| own == name);
        given.map(|(_, value)| value.trim())
    }

    fn one(self, name: &str) -> Result<&'a str, String> {
        let default = FIELDS
            .iter()
            .chain(AGENT_FIELDS)
            .find(|field| field.name == name)
            .map(|field| field.default);
        match self.all(name).collect::<Vec<_>>()[..] {
            [] => default.ok_or_else(|| format!("the {name} is missing")),
            [value] => Ok(value),
            _ => Err(format!("{name} takes one value")),
        }
    }

    fn switch(self, name: &str) -> Result<bool, String> {
        go::read_bool(self.one(name)?).ok_or_else(|| format!("{name} must be true or false"))
    }

    fn reports(self) -> Result<Option<Reports>, String> {
        let ttl = self
            .all("check-ttl")
            .next()
            .map(|_| self.duration("check-ttl"));
        let ttl = ttl.transpose()?;
        Ok((ttl.is_some() || self.switch("reports")?).then(|| Reports::new(ttl)))
    }

    fn check_settings(self) -> Result<Settings, String> {
        let tls = TlsOptions {
            authorities: Some(self.one("check-cacert")?)
                .filter(|path| !path.is_empty())
                .map(Into::into),
            skips_verification: self.switch("check-skip-tls-verify")?,
            accepts_any_key: true,
            ..TlsOptions::default()
        };
        let method = self.one("check-method")?;
        let method = (method.to_ascii_uppercase().parse())
            .map_err(|_| format!("check-method: {} is not an HTTP method", quoted(method)))?;
        let header = |line: &str| {
            let (name, value) = line.split_once(':')?;
            let value = http::HeaderValue::from_bytes(value.trim().as_bytes()).ok()?;
            Some((name.trim().parse::<http::HeaderName>().ok()?, value))
        };
        let headers: Option<_> = self.all("check-header").map(header).collect();
        Ok(Settings {
            tls,
            method,
            headers: headers.ok_or("check-header: expected NAME: VALUE on one line")?,
            body: self.one("check-body")?.to_owned().into(),
            follows_redirects: self.switch("check-follow-redirects")?,
            is_consul: self.switch("consul")?,
        })
    }

    fn number(self, name: &str, least: u16) -> Result<u16, String> {
        let text = self.one(name)?;
        let number = text.parse().ok().filter(|number| *number >= least);
        number.ok_or_else(|| {
            format!(
                "{name}: {} is not a number from {least} to 65535",
                quoted(text)
            )
        })
    }

    /// A number alone means seconds, as the TTLs of `etcdctl` do.
    fn duration(self, name: &str) -> Result<Duration, String> {
        let text = self.one(name)?;
        let nanos = go::read_duration(text).or_else(|_| go::read_duration(&format!("{text}s")));
        let duration = nanos
            .ok()
            .and_then(|nanos| nanos.try_into().ok())
            .map(Duration::from_nanos);
        let allowed = Duration::from_millis(10)..=Duration::from_secs(24 * 3_600);
        let duration = duration.filter(|duration| allowed.contains(duration));
        duration.ok_or_else(|| {
            format!(
                "{name}: {} is not a duration from 10ms to 24h, such as 10s",
                quoted(text)
            )
        })
    }

    fn instance(self, address: Address) -> Result<Instance, String> {
        let metadata = self.all("meta").map(|pair| match pair.split_once('=') {
            Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
            _ => Err(format!("meta: {} is not NAME=VALUE", quoted(pair))),
        });
        let is_consul = self.switch("consul")?;
        let tags = self.all("tag").flat_map(|tag| {
            // The rules of Traefik have commas, so only plain words are a list.
            if is_consul || tag.contains('=') {
                return vec![tag];
            }
            tag.split(',').map(str::trim).collect()
        });
        let instance = Instance {
            tags: tags
                .filter(|tag| !tag.is_empty())
                .map(str::to_owned)
                .collect(),
            is_checked: self.all("check").next().is_some() || self.reports()?.is_some(),
            weight: self.number("weight", 0)?,
            metadata: metadata
                .collect::<Result<BTreeMap<_, _>, _>>()?
                .into_iter()
                .collect(),
            ..Instance::at(address)
        };
        // With room for the reasons of a failure and a drain.
        let bytes_max = VALUE_BYTES_MAX - (2 << 10);
        if instance.to_value().len() > bytes_max {
            return Err(format!("tags and metadata exceed {bytes_max} bytes"));
        }
        Ok(instance)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(more: &[(&str, &str)]) -> Result<Registration, String> {
        let usual = [("name", "web"), ("address", "10.0.0.7:80")];
        let usual = usual
            .iter()
            .filter(|(name, _)| more.iter().all(|(other, _)| other != name));
        let pairs: Vec<_> = usual
            .chain(more)
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .collect();
        Registration::new(&pairs)
    }

    #[test]
    fn values_are_read_as_people_type_them() {
        let rule = "traefik.http.routers.a.rule=Host(`a`,`b`)";
        let read = read(&[
            ("tag", "a, b"),
            ("tag", rule),
            ("ttl", "30"),
            ("meta", "url=a=b"),
        ])
        .expect("read");
        assert_eq!((read.id.as_str(), read.ttl_s), ("10.0.0.7:80", 30));
        assert_eq!(read.instance.tags, ["a", "b", rule]);
        assert_eq!(
            read.instance.metadata,
            [("url".to_owned(), "a=b".to_owned())]
        );
    }

    #[test]
    fn added_checks_share_the_schedule_of_an_instance_that_has_one() {
        let slow = [
            ("check", "tcp"),
            ("check-interval", "1m"),
            ("check-failures", "1"),
        ];
        for (own, expected) in [
            (("tag", "a"), (1, 60, 1)),
            (("check", "/"), (2, 2, 3)),
            (("check-ttl", "9s"), (1, 2, 1)),
        ] {
            let mut all = read(&[own]).expect("read");
            all.add_checks(read(&slow).expect("read"));
            assert!(all.instance.is_checked);
            assert_eq!(
                (all.checks.len(), all.interval.as_secs(), all.failures),
                expected
            );
        }
    }

    #[test]
    fn a_tag_of_consul_keeps_its_commas() {
        let read = read(&[("tag", "ports:80,81"), ("consul", "true")]).expect("read");
        assert_eq!(read.instance.tags, ["ports:80,81"]);
    }

    #[test]
    fn a_mistake_is_named() {
        for (name, value, part) in [
            ("name", "my web", "expected DNS labels"),
            ("address", "10.0.0.7", "has no port"),
            ("weight", "70000", "weight: \"70000\" is not a number"),
            ("ttl", "0", "ttl: \"0\" is not a duration"),
            ("check-failures", "0", "from 1 to"),
            ("meta", "a", "not NAME=VALUE"),
            ("check-method", "GET ALL", "is not an HTTP method"),
            ("script", "true", "unknown field \"script\""),
        ] {
            let why = read(&[(name, value)]).expect_err(name);
            assert!(why.contains(part), "{why}");
        }
    }
}
