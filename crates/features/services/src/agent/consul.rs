//! Translates Consul's service definitions into the flags of `service register`.
//!
//! Every field is translated, reported as ignored, or rejected. A field is rejected if dropping it
//! could change who gets traffic, and so is an unknown one, which may be a mistyped `check`.
//! Source: Consul's `ServiceDefinition` and `CheckDefinition`. Start with [`translate`].

use std::collections::BTreeSet;
use std::net::Ipv6Addr;

use serde_json::Value;

use super::files::Pairs;

/// Field names are normalized, to match both files (`tagged_addresses`) and API payloads.
const IGNORED_IN_SERVICE: &[&str] = &[
    "connect",
    "enabletagoverride",
    "locality",
    "taggedaddresses",
    "token",
];
const IGNORED_IN_CHECK: &[&str] = &[
    "checkid",
    "deregistercriticalserviceafter",
    "disableredirects",
    "failuresbeforewarning",
    "id",
    "name",
    "notes",
    "outputmaxsize",
    "serviceid",
    "status",
    "token",
];

/// The services of a document, and the paths of the fields that have no effect.
#[derive(Debug, Default)]
pub(super) struct Translation {
    pub services: Vec<Pairs>,
    pub ignored: Vec<String>,
    rejected: Vec<String>,
}

/// Whether `document` has Consul's form rather than the agent's own.
pub(super) fn is_definition(document: &Value) -> bool {
    let mut fields = document.as_object().into_iter().flatten();
    fields.any(|(name, value)| match &*normalized(name) {
        "service" | "services" | "port" => true,
        "check" | "checks" => value.is_object() || value[0].is_object(),
        _ => false,
    })
}

/// `own_host` returns the address for services that name none. Scalars in `document` are strings.
pub(super) fn translate(
    document: &Value,
    own_host: &dyn Fn() -> Option<String>,
) -> Result<Translation, String> {
    let (mut all, mut root) = (
        Translation::default(),
        Object::new(String::new(), document)?,
    );
    let mut services = root.objects(&["service", "services"])?;
    if services.is_empty()
        && root
            .fields
            .iter()
            .any(|(name, _)| normalized(name) == "name")
    {
        services.push(root);
    } else {
        // The other fields configure Consul's agent, but a check may belong to a service.
        all.leave(root, |name| !name.starts_with("check") && name != "port");
    }
    for service in services {
        all.add_service(service, own_host)?;
    }
    if !all.rejected.is_empty() {
        return Err(format!(
            "unsupported fields in a Consul service definition: {}; remove them, \
             and use http (GET), tcp or grpc checks inside the service",
            all.rejected.join(", ")
        ));
    }
    Ok(all)
}

impl Translation {
    /// Reports the fields that were not read.
    fn leave(&mut self, object: Object<'_>, is_harmless: impl Fn(&str) -> bool) {
        for (name, _) in object.fields {
            let list = if is_harmless(&normalized(name)) {
                &mut self.ignored
            } else {
                &mut self.rejected
            };
            list.push(format!("{}{name}", object.path));
        }
    }

    fn add_service(
        &mut self,
        mut service: Object<'_>,
        own_host: &dyn Fn() -> Option<String>,
    ) -> Result<(), String> {
        let (mut pairs, path) = (Pairs::new(), service.path.clone());
        let mut add = |flag: &str, value: &str| pairs.push((flag.to_owned(), value.to_owned()));
        for flag in ["name", "id"] {
            if let Some(value) = service.text(flag)? {
                add(flag, value);
            }
        }
        let host = service
            .text("address")?
            .map(str::to_owned)
            .or_else(own_host);
        let host = host.ok_or_else(|| {
            format!("{path}address is missing and this host has no default route; set --advertise-address")
        })?;
        let address = match service.text("port")? {
            Some(port) if host.parse::<Ipv6Addr>().is_ok() => format!("[{host}]:{port}"),
            Some(port) => format!("{host}:{port}"),
            None => host,
        };
        add("address", &address);
        if let Some((path, tags)) = service.take("tags") {
            for tag in items(tags) {
                add("tag", text_of(&path, tag)?);
            }
        }
        if let Some((path, meta)) = service.take("meta") {
            let meta = meta
                .as_object()
                .ok_or_else(|| format!("{path} must be an object"))?;
            for (name, value) in meta {
                let value = text_of(&format!("{path}.{name}"), value)?;
                add("meta", &format!("{name}={value}"));
            }
        }
        for mut weights in service.objects(&["weights"])? {
            if let Some(weight) = weights.text("passing")? {
                add("weight", weight);
            }
            self.leave(weights, |name| name == "warning");
        }
        self.add_checks(service.objects(&["check", "checks"])?, &mut add)?;
        service.skip_default("namespace", "default");
        service.skip_default("partition", "default");
        self.leave(service, |name| IGNORED_IN_SERVICE.contains(&name));
        self.services.push(pairs);
        Ok(())
    }

    /// An instance has one schedule for all its checks: the shortest interval, and the largest timeout
    /// and thresholds. The timeout and the thresholds default to Consul's.
    fn add_checks(
        &mut self,
        checks: Vec<Object<'_>>,
        add: &mut impl FnMut(&str, &str),
    ) -> Result<(), String> {
        let (mut intervals, mut timeouts) = (BTreeSet::new(), BTreeSet::new());
        let (mut failures, mut passes, mut skips_verification) = (1, 1, None);
        for mut check in checks {
            let grpc = if check.flag("grpcusetls")? {
                "grpcs://"
            } else {
                "grpc://"
            };
            let (skips, mut has_target) = (check.flag("tlsskipverify")?, false);
            for (field, scheme) in [("http", ""), ("tcp", "tcp://"), ("grpc", grpc)] {
                let Some(target) = check.text(field)? else {
                    continue;
                };
                let host = if target.starts_with(':') {
                    "localhost"
                } else {
                    ""
                };
                let url = format!("{scheme}{host}{target}");
                let has_tls = matches!(
                    &*normalized(url.get(..6).unwrap_or_default()),
                    "https:" | "grpcs:"
                );
                if has_tls && *skips_verification.get_or_insert(skips) != skips {
                    return Err(format!(
                        "{}tls_skip_verify must be the same in all TLS checks of a service",
                        check.path
                    ));
                }
                add("check", &url);
                has_target = true;
            }
            let duration = |text| Some((go::read_duration(text).ok()?, text));
            let expected = "a duration, such as 10s";
            intervals.extend(check.parse("interval", expected, duration)?);
            timeouts.extend(
                check
                    .parse("timeout", expected, duration)?
                    .or(duration("10s")),
            );
            let mut count = |name| check.parse(name, "a number", |text| text.parse::<u16>().ok());
            failures = count("failuresbeforecritical")?.unwrap_or(0).max(failures);
            passes = count("successbeforepassing")?.unwrap_or(0).max(passes);
            check.skip_default("method", "GET");
            check.skip_default("tcpusetls", "false");
            let path = check.path.clone();
            self.leave(check, |name| IGNORED_IN_CHECK.contains(&name));
            if !has_target && self.rejected.is_empty() {
                return Err(format!("{path}http, tcp or grpc is missing"));
            }
        }
        if let Some((_, interval)) = intervals.first() {
            add("check-interval", interval);
        }
        if let Some((_, timeout)) = timeouts.last() {
            add("check-timeout", timeout);
            add("check-failures", &failures.to_string());
            add("check-passes", &passes.to_string());
        }
        if skips_verification == Some(true) {
            add("check-skip-tls-verify", "true");
        }
        Ok(())
    }
}

/// The non-empty fields of an object that have not been read yet.
struct Object<'a> {
    /// Empty, or with a trailing dot.
    path: String,
    fields: Vec<(&'a String, &'a Value)>,
}

impl<'a> Object<'a> {
    fn new(path: String, value: &'a Value) -> Result<Self, String> {
        let Some(fields) = value.as_object() else {
            return Err(format!("{} must be an object", path.trim_end_matches('.')));
        };
        let fields = fields.iter().filter(|(_, value)| match value {
            Value::Array(items) => !items.is_empty(),
            Value::Object(fields) => !fields.is_empty(),
            scalar => scalar.as_str().is_some_and(|text| !text.is_empty()),
        });
        Ok(Object {
            path,
            fields: fields.collect(),
        })
    }

    /// Removes a field, and returns it with its path.
    fn take(&mut self, name: &str) -> Option<(String, &'a Value)> {
        let at = self
            .fields
            .iter()
            .position(|(own, _)| normalized(own) == name)?;
        let (name, value) = self.fields.remove(at);
        Some((format!("{}{name}", self.path), value))
    }

    fn skip_default(&mut self, name: &str, default: &str) {
        self.fields
            .retain(|(own, value)| normalized(own) != name || *value != default);
    }

    fn parse<T>(
        &mut self,
        name: &str,
        expected: &str,
        parse: impl Fn(&'a str) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let Some((path, value)) = self.take(name) else {
            return Ok(None);
        };
        let parsed = value.as_str().and_then(parse);
        parsed
            .map(Some)
            .ok_or_else(|| format!("{path} must be {expected}"))
    }

    fn text(&mut self, name: &str) -> Result<Option<&'a str>, String> {
        self.parse(name, "a single value", Some)
    }

    fn flag(&mut self, name: &str) -> Result<bool, String> {
        Ok(self.parse(name, "true or false", go::read_bool)? == Some(true))
    }

    /// The objects in these fields, each of which has one object or a list.
    fn objects(&mut self, names: &[&str]) -> Result<Vec<Object<'a>>, String> {
        let mut objects = Vec::new();
        for (path, value) in names.iter().filter_map(|name| self.take(name)) {
            for (index, item) in items(value).iter().enumerate() {
                let path = if value.is_array() {
                    format!("{path}[{index}].")
                } else {
                    format!("{path}.")
                };
                objects.push(Object::new(path, item)?);
            }
        }
        Ok(objects)
    }
}

fn normalized(name: &str) -> String {
    name.to_ascii_lowercase().replace('_', "")
}

fn items(value: &Value) -> &[Value] {
    value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn text_of<'a>(path: &str, value: &'a Value) -> Result<&'a str, String> {
    value
        .as_str()
        .ok_or_else(|| format!("{path}: expected a string"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::json;

    /// A definition, its flags, and its ignored fields.
    const TRANSLATED: &[(&str, &str, &str)] = &[
        (
            r#"{"service":{"name":"a","port":80,"address":"","checks":[]}}"#,
            "name=a address=10.0.0.1:80",
            "",
        ),
        (
            r#"{"Name":"a","ID":"1","Address":"fd00::7","Port":80,"Tags":["x"],"Meta":{"K":""},
                "Weights":{"Passing":5,"Warning":1},"EnableTagOverride":false}"#,
            "name=a id=1 address=[fd00::7]:80 tag=x meta=K= weight=5",
            "Weights.Warning EnableTagOverride",
        ),
        (
            r#"{"datacenter":"x","services":[{"name":"a","port":1},{"name":"b","port":2,"token":"t"}]}"#,
            "name=a address=10.0.0.1:1 name=b address=10.0.0.1:2",
            "datacenter services[1].token",
        ),
        (
            r#"{"service":{"name":"a","port":1,"check":{"tcp":":1","interval":"1m","notes":"n"},"checks":[
                {"http":"http://b/c","method":"GET","interval":"5s","timeout":"1s"},
                {"grpc":"b:2/c","grpc_use_tls":true,"tls_skip_verify":true,"failures_before_critical":4}]}}"#,
            "name=a address=10.0.0.1:1 check=tcp://localhost:1 check=http://b/c check=grpcs://b:2/c \
             check-interval=5s check-timeout=10s check-failures=4 check-passes=1 check-skip-tls-verify=true",
            "service.check.notes",
        ),
    ];

    fn read(text: &str) -> Result<Translation, String> {
        let document = json::read(text.as_bytes()).expect(text);
        assert!(is_definition(&document), "{text}");
        translate(&document, &|| Some("10.0.0.1".to_owned()))
    }

    #[test]
    fn definitions_become_flags() {
        for (text, flags, ignored) in TRANSLATED {
            let all = read(text).expect(text);
            let pairs = all
                .services
                .iter()
                .flatten()
                .map(|(flag, value)| format!("{flag}={value}"));
            assert_eq!(pairs.collect::<Vec<_>>().join(" "), *flags);
            assert_eq!(all.ignored.join(" "), *ignored);
        }
    }

    #[test]
    fn each_field_that_cannot_be_honoured_is_named() {
        for (text, part) in [
            (
                r#"{"service":{"checks":[{"args":["x"]},{"ttl":"5s"}],"kind":"mesh-gateway"}}"#,
                "service.checks[0].args, service.checks[1].ttl, service.kind;",
            ),
            (
                r#"{"service":{"check":{"http":"http://a","method":"POST"}}}"#,
                "service.check.method",
            ),
            (r#"{"service":{"chekc":{"tcp":"a:1"}}}"#, "service.chekc"),
            (r#"{"check":{"service_id":"a","tcp":"a:1"}}"#, ": check;"),
            (
                r#"{"service":{"check":{"interval":"1s"}}}"#,
                "tcp or grpc is missing",
            ),
            (
                r#"{"service":{"check":{"tcp":"a:1","interval":"x"}}}"#,
                "interval must be a duration",
            ),
            (
                r#"{"service":{"checks":[{"http":"https://a"},{"http":"https://b","tls_skip_verify":true}]}}"#,
                "checks[1].tls_skip_verify",
            ),
            (r#"{"service":"a"}"#, "service must be an object"),
        ] {
            let why = read(text).expect_err(text);
            assert!(why.contains(part), "{why}");
        }
    }

    #[test]
    fn changed_consul_definitions_are_translated_or_rejected() {
        let samples: Vec<_> = TRANSLATED
            .iter()
            .map(|(text, ..)| text.as_bytes())
            .collect();
        fuzz::target("consul-definitions", &samples, |bytes| {
            if let Some(document) = json::read(bytes).filter(is_definition) {
                let _ = translate(&document, &|| Some("a".to_owned()));
            }
        });
    }
}
