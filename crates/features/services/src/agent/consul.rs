//! Translates Consul's service definitions into the flags of `service register`.
//!
//! Every field is translated, reported as ignored, or rejected. A field is rejected if dropping it
//! could change who gets traffic, and so is an unknown one, which may be a mistyped `check`.
//! Source: Consul's `ServiceDefinition` and `CheckDefinition`. Start with [`translate`].

use std::collections::BTreeSet;

use serde_json::Value;

use super::service::{ALLOW_LOOPBACK, Pairs, join_address};
use super::standalone::Check;

/// Field names are normalized, to match both files (`tagged_addresses`) and API payloads.
const IGNORED_IN_SERVICE: &[&str] = &[
    "connect",
    "enabletagoverride",
    "locality",
    "taggedaddresses",
    "token",
];
const READ_IN_SERVICE: &[&str] = &[
    "address",
    "id",
    "meta",
    "name",
    "namespace",
    "partition",
    "port",
    "tags",
    "weights",
];
const IGNORED_IN_CHECK: &[&str] = &[
    "checkid",
    "deregistercriticalserviceafter",
    "failuresbeforewarning",
    "id",
    "name",
    "notes",
    "outputmaxsize",
    "serviceid",
    "status",
    "token",
];

/// One of these outermost fields makes the whole document a service, even one without a name.
const ONLY_IN_SERVICE: &[&str] = &["address", "id", "meta", "name", "port", "tags", "weights"];
/// The first of these fields that a standalone check has is its ID.
const CHECK_NAMES: &[&str] = &["checkid", "id", "name"];

/// A message names at most this many fields outside its service.
const NAMED_MAX: usize = 10;

/// The services and standalone checks of a document, and the paths of the fields that have no effect.
#[derive(Debug, Default)]
pub(super) struct Translation<'a> {
    pub services: Vec<Translated<'a>>,
    pub checks: Vec<TranslatedCheck<'a>>,
    /// Whether a rejected field outside the services may be a mistyped `check`.
    pub may_hide_checks: bool,
    pub ignored: Vec<String>,
}

#[derive(Debug)]
pub(super) struct TranslatedCheck<'a> {
    pub source: &'a Value,
    pub check: Check,
    /// The reason why `check` is invalid.
    pub cause: Option<String>,
}

#[derive(Debug)]
pub(super) struct Translated<'a> {
    pub source: &'a Value,
    pub pairs: Result<Pairs, String>,
}

/// The fields of one service that were not translated.
#[derive(Default)]
struct Leftovers {
    ignored: Vec<String>,
    rejected: Vec<String>,
}

/// Whether `document` has Consul's form rather than the agent's own. Both may have `port`, which
/// selects Consul's unless another field rules it out.
pub(super) fn is_definition(document: &Value) -> bool {
    let mut fields = document.as_object().into_iter().flatten();
    let is_certain = fields.any(|(name, value)| match &*normalized(name) {
        "service" | "services" => true,
        "check" | "checks" => {
            let is_only_field = document.as_object().is_some_and(|all| all.len() == 1);
            value.is_object() || value[0].is_object() || is_only_field && items(value).is_empty()
        }
        _ => false,
    });
    let fits = |(name, value): &(&String, &Value)| match &*normalized(name) {
        "meta" => value.is_object(),
        "tags" => value.is_array(),
        name => READ_IN_SERVICE.contains(&name) || IGNORED_IN_SERVICE.contains(&name),
    };
    is_certain
        || Object::new(String::new(), document)
            .is_ok_and(|root| root.has("port") && root.fields.iter().all(fits))
}

/// Scalars in `document` are strings.
pub(super) fn translate(document: &Value) -> Translation<'_> {
    let mut all = Translation::default();
    let Ok(mut root) = Object::new(String::new(), document) else {
        return all;
    };
    let services = root.items(&["service", "services"]);
    if services.is_empty() && ONLY_IN_SERVICE.iter().any(|name| root.has(name)) {
        all.add(String::new(), document, Vec::new());
        return all;
    }
    for (path, check) in root.items(&["check", "checks"]) {
        all.add_check(path, check);
    }

    // The other fields configure Consul's agent, unless one is a mistyped `check`.
    let mut outer = Leftovers::default();
    let mistyped = root.fields.extract_if(.., |(_, value)| has_check(value));
    outer
        .rejected
        .extend(mistyped.map(|(name, _)| name.clone()));
    outer.leave(root, |name| !name.starts_with("check") && name != "port");
    outer.rejected.truncate(NAMED_MAX);
    all.ignored.extend(outer.ignored);
    all.may_hide_checks = !outer.rejected.is_empty();

    if services.is_empty() && !outer.rejected.is_empty() {
        all.services.push(Translated {
            source: document,
            pairs: Err(unsupported(&outer.rejected)),
        });
    }
    for (path, service) in services {
        all.add(path, service, outer.rejected.clone());
    }
    all
}

/// Whether a document has a service or a check, and not only the settings of Consul's agent.
pub(super) fn has_definitions(document: &Value) -> bool {
    let mut fields = document.as_object().into_iter().flatten();
    fields.any(|(name, value)| {
        matches!(
            &*normalized(name),
            "service" | "services" | "check" | "checks"
        ) || has_check(value)
    })
}

/// Whether the value of an outermost field looks like a check, or a list with one.
fn has_check(value: &Value) -> bool {
    let is_check = |item: Object<'_>| {
        ["serviceid", "interval", "ttl"]
            .iter()
            .any(|name| item.has(name))
    };
    (items(value).iter()).any(|item| Object::new(String::new(), item).is_ok_and(is_check))
}

fn unsupported(fields: &[String]) -> String {
    format!(
        "unsupported fields in a Consul service definition: {}; remove them, \
         and use http, tcp, grpc or ttl checks. In place of a script check, let \
         a timer run the script and report to a ttl check",
        fields.join(", ")
    )
}

pub(super) fn field<'a>(object: &'a Value, name: &str) -> Option<&'a str> {
    Object::new(String::new(), object).ok()?.text(name).ok()?
}

/// The ID of a check that names none.
pub(super) fn check_id(service: &str, index: usize, count: usize) -> String {
    match count {
        1 => format!("service:{service}"),
        _ => format!("service:{service}:{}", index + 1),
    }
}

pub(super) fn id_of(service: &Value) -> Option<&str> {
    field(service, "id").or_else(|| field(service, "name"))
}

impl<'a> Translation<'a> {
    fn add(&mut self, path: String, source: &'a Value, rejected: Vec<String>) {
        let mut left = Leftovers {
            rejected,
            ..Leftovers::default()
        };
        let pairs = Object::new(path, source).and_then(|service| left.pairs_of(service));
        self.ignored.extend(left.ignored);
        self.services.push(Translated {
            source,
            pairs: if left.rejected.is_empty() {
                pairs
            } else {
                Err(unsupported(&left.rejected))
            },
        });
    }

    fn add_check(&mut self, path: String, source: &'a Value) {
        let service = field(source, "serviceid");
        let id = CHECK_NAMES.iter().find_map(|name| field(source, name));
        let mut left = Leftovers::default();
        let pairs = Object::new(path, source).and_then(|check| left.pairs_of_check(check, id));
        self.ignored.extend(left.ignored);
        let pairs = if left.rejected.is_empty() {
            pairs
        } else {
            Err(unsupported(&left.rejected))
        };
        self.checks.push(TranslatedCheck {
            source,
            cause: pairs.as_ref().err().cloned(),
            check: Check {
                service: service.map(str::to_owned),
                id: id.map(str::to_owned),
                pairs: pairs.ok(),
            },
        });
    }
}

impl Leftovers {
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

    fn pairs_of(&mut self, mut service: Object<'_>) -> Result<Pairs, String> {
        let mut pairs = Pairs::new();
        let mut add = |flag: &str, value: &str| pairs.push((flag.to_owned(), value.to_owned()));
        let mut id = "";
        for flag in ["name", "id"] {
            if let Some(value) = service.text(flag)? {
                add(flag, value);
                id = value;
            }
        }
        let (host, port) = (service.text("address")?, service.text("port")?);
        let address = match (host, port.filter(|port| *port != "0")) {
            (None, None) => Ok(":".to_owned()),
            (host, port) => join_address(host, port),
        };
        if let Ok(address) = &address {
            add("address", address);
        }
        for name in ["allowloopback", ALLOW_LOOPBACK] {
            if service.flag(name)? {
                add(ALLOW_LOOPBACK, "true");
            }
        }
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
        self.add_checks(service.objects(&["check", "checks"])?, id, &mut add)?;
        service.skip_default("namespace", "default");
        service.skip_default("partition", "default");
        self.leave(service, |name| IGNORED_IN_SERVICE.contains(&name));
        add("consul", "true");
        address.map(|_| pairs)
    }

    fn pairs_of_check(&mut self, mut check: Object<'_>, id: Option<&str>) -> Result<Pairs, String> {
        let service = check.text("serviceid")?;
        if service.is_none() && check.has("ttl") {
            return Err(format!(
                "{}ttl needs a service_id; to withdraw a whole host, use `quorate host drain`",
                check.path
            ));
        }
        for name in CHECK_NAMES {
            check.text(name)?;
        }

        let mut pairs = Pairs::new();
        let mut add = |flag: &str, value: &str| {
            let value = id.filter(|_| flag == "check-id").unwrap_or(value);
            pairs.push((flag.to_owned(), value.to_owned()));
        };
        self.add_checks(vec![check], service.unwrap_or_default(), &mut add)?;
        Ok(pairs)
    }

    /// An instance has one schedule for all its checks: the shortest interval, and the largest timeout
    /// and thresholds. The timeout and the thresholds default to Consul's.
    fn add_checks(
        &mut self,
        checks: Vec<Object<'_>>,
        service_id: &str,
        add: &mut impl FnMut(&str, &str),
    ) -> Result<(), String> {
        let (mut intervals, mut timeouts) = (BTreeSet::new(), BTreeSet::new());
        let (mut failures, mut passes, mut skips_verification) = (1, 1, None);
        let (mut requests, mut redirects) = (BTreeSet::new(), BTreeSet::new());
        let (count, mut has_ttl) = (checks.len(), false);
        // A plain HTTP check may be redirected to HTTPS.
        let mut skips_after_redirect = false;
        for (index, mut check) in checks.into_iter().enumerate() {
            if let Some(ttl) = check.text("ttl")? {
                if std::mem::replace(&mut has_ttl, true) {
                    return Err(format!(
                        "{}ttl: a service can have only one such check",
                        check.path
                    ));
                }
                let named = check.text("checkid")?.or(check.text("id")?);
                add("check-ttl", ttl);
                add(
                    "check-id",
                    named.unwrap_or(&check_id(service_id, index, count)),
                );
                let is_harmless = [
                    "interval",
                    "timeout",
                    "successbeforepassing",
                    "failuresbeforecritical",
                ];
                self.leave(check, |name| {
                    IGNORED_IN_CHECK.contains(&name) || is_harmless.contains(&name)
                });
                continue;
            }
            let follows = !check.flag("disableredirects")?;
            let request = request_of(&mut check)?;
            if check.has("http") {
                redirects.insert(follows);
                requests.insert(request);
            }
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
                skips_after_redirect |= field == "http" && follows && skips;
                add("check", &url);
                has_target = true;
            }
            let duration = |text| Some((go::read_duration(text).ok()?, text));
            let expected = "a duration, such as 10s";
            intervals.extend(check.parse("interval", expected, duration)?);
            timeouts.extend(
                check
                    .parse("timeout", expected, duration)?
                    .filter(|(nanos, _)| *nanos != 0)
                    .or(duration("10s")),
            );
            let mut count = |name| check.parse(name, "a number", |text| text.parse::<u16>().ok());
            failures = count("failuresbeforecritical")?.unwrap_or(0).max(failures);
            passes = count("successbeforepassing")?.unwrap_or(0).max(passes);
            check.skip_default("tcpusetls", "false");
            let path = check.path.clone();
            self.leave(check, |name| IGNORED_IN_CHECK.contains(&name));
            if !has_target && self.rejected.is_empty() {
                return Err(format!("{path}http, tcp, grpc or ttl is missing"));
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
        let differs = |name| format!("{name} must be the same in all HTTP checks of a service");
        if requests.len() > 1 {
            return Err(differs("header, body and method"));
        }
        if redirects.len() > 1 {
            return Err(differs("disable_redirects"));
        }
        for (flag, value) in requests.into_iter().flatten() {
            add(flag, &value);
        }
        if let Some(follows) = redirects.first() {
            add("check-follow-redirects", &follows.to_string());
        }
        if skips_verification.unwrap_or(skips_after_redirect) {
            add("check-skip-tls-verify", "true");
        }
        Ok(())
    }
}

/// The flags for the request of an HTTP check.
fn request_of(check: &mut Object<'_>) -> Result<Vec<(&'static str, String)>, String> {
    let mut flags = Vec::new();
    let method = check.text("method")?.filter(|method| *method != "GET");
    flags.extend(method.map(|method| ("check-method", method.to_owned())));
    flags.extend(
        check
            .text("body")?
            .map(|body| ("check-body", body.to_owned())),
    );
    if let Some((path, headers)) = check.take("header") {
        let headers = headers
            .as_object()
            .ok_or_else(|| format!("{path} must be an object"))?;
        for (name, values) in headers {
            for value in items(values) {
                flags.push((
                    "check-header",
                    format!("{name}: {}", text_of(&path, value)?),
                ));
            }
        }
    }
    Ok(flags)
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

    fn has(&self, name: &str) -> bool {
        self.fields.iter().any(|(own, _)| normalized(own) == name)
    }

    /// Removes a field if it has this value.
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
        let items = self.items(names).into_iter();
        items.map(|(path, item)| Object::new(path, item)).collect()
    }

    /// The values in these fields, and their paths.
    fn items(&mut self, names: &[&str]) -> Vec<(String, &'a Value)> {
        let mut objects = Vec::new();
        for (path, value) in names.iter().filter_map(|name| self.take(name)) {
            for (index, item) in items(value).iter().enumerate() {
                let path = if value.is_array() {
                    format!("{path}[{index}].")
                } else {
                    format!("{path}.")
                };
                objects.push((path, item));
            }
        }
        objects
    }
}

pub(super) fn normalized(name: &str) -> String {
    name.to_ascii_lowercase().replace('_', "")
}

pub(super) fn items(value: &Value) -> &[Value] {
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
            "name=a address=:80 consul=true",
            "",
        ),
        (
            r#"{"Name":"a","ID":"1","Address":"fd00::7","Port":80,"Tags":["x"],"Meta":{"K":""},
                "Weights":{"Passing":5,"Warning":1},"EnableTagOverride":false}"#,
            "name=a id=1 address=[fd00::7]:80 tag=x meta=K= weight=5 consul=true",
            "Weights.Warning EnableTagOverride",
        ),
        (
            r#"{"datacenter":"x","services":[{"name":"a","port":1},{"name":"b","port":2,"token":"t"}]}"#,
            "name=a address=:1 consul=true name=b address=:2 consul=true",
            "datacenter services[1].token",
        ),
        (
            r#"{"service":{"name":"a","port":1,"check":{"tcp":":1","interval":"1m","notes":"n"},"checks":[
                {"http":"http://b/c","method":"GET","interval":"5s","timeout":"1s"},
                {"grpc":"b:2/c","grpc_use_tls":true,"tls_skip_verify":true,"failures_before_critical":4}]}}"#,
            "name=a address=:1 check=tcp://localhost:1 check=http://b/c check=grpcs://b:2/c \
             check-interval=5s check-timeout=10s check-failures=4 check-passes=1 check-follow-redirects=true \
             check-skip-tls-verify=true consul=true",
            "service.check.notes",
        ),
        (
            r#"{"name":"a","port":1,"check":
                {"http":"http://b","method":"HEAD","disable_redirects":true,"timeout":"0s"}}"#,
            "name=a address=:1 check=http://b check-timeout=10s check-failures=1 check-passes=1 \
             check-method=HEAD check-follow-redirects=false consul=true",
            "",
        ),
        (
            r#"{"name":"a","port":0,"checks":[{"ttl":"9s"},
                {"http":"http://b","method":"POST","body":"{}","header":{"X":["1","2"]}}]}"#,
            "name=a address=: check-ttl=9s check-id=service:a:1 check=http://b check-timeout=10s \
             check-failures=1 check-passes=1 check-method=POST check-body={} check-header=X: 1 \
             check-header=X: 2 check-follow-redirects=true consul=true",
            "",
        ),
    ];

    /// The pairs of all services, and the ignored fields.
    fn read(text: &str) -> Result<(Vec<Pairs>, Vec<String>), String> {
        let document = json::read(text.as_bytes()).expect(text);
        assert!(is_definition(&document), "{text}");
        let all = translate(&document);
        if let Some(why) = all.checks.into_iter().find_map(|check| check.cause) {
            return Err(why);
        }
        let services: Result<_, _> = all.services.into_iter().map(|one| one.pairs).collect();
        Ok((services?, all.ignored))
    }

    #[test]
    fn definitions_become_flags() {
        for (text, flags, ignored) in TRANSLATED {
            let (services, unused) = read(text).expect(text);
            let pairs = services
                .iter()
                .flatten()
                .map(|(flag, value)| format!("{flag}={value}"));
            assert_eq!(pairs.collect::<Vec<_>>().join(" "), *flags);
            assert_eq!(unused.join(" "), *ignored);
        }
    }

    #[test]
    fn each_field_that_cannot_be_honoured_is_named() {
        for (text, part) in [
            (
                r#"{"service":{"checks":[{"args":["x"]},{"udp":"a:1"}],"kind":"mesh-gateway"}}"#,
                "service.checks[0].args, service.checks[1].udp, service.kind;",
            ),
            (
                r#"{"service":{"checks":[{"ttl":"1s"},{"ttl":"2s"}]}}"#,
                "checks[1].ttl: a service can have only one",
            ),
            (r#"{"service":{"chekc":{"tcp":"a:1"}}}"#, "service.chekc"),
            (
                r#"{"service":{"name":"a"},"chekcs":[{"tcp":"a:1","interval":"1s"}]}"#,
                ": chekcs;",
            ),
            (r#"{"check":{"args":["x"]}}"#, ": check.args;"),
            (
                r#"{"checks":[{"ttl":"1s"}]}"#,
                "checks[0].ttl needs a service_id",
            ),
            (
                r#"{"service":{"check":{"interval":"1s"}}}"#,
                "grpc or ttl is missing",
            ),
            (
                r#"{"service":{"check":{"tcp":"a:1","interval":"x"}}}"#,
                "interval must be a duration",
            ),
            (
                r#"{"service":{"checks":[{"http":"https://a"},{"http":"https://b","tls_skip_verify":true}]}}"#,
                "checks[1].tls_skip_verify",
            ),
            (
                r#"{"service":{"checks":[{"http":"http://a"},{"http":"http://b","method":"HEAD"}]}}"#,
                "method must be the same",
            ),
            (
                r#"{"service":{"checks":[{"http":"http://a"},{"http":"http://b","disable_redirects":true}]}}"#,
                "disable_redirects must be the same",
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
                translate(&document);
            }
        });
    }
}
