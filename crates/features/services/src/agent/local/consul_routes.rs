//! The routes below `/v1/agent/` that Consul's discovery clients use.
//!
//! Source: the requests of Spring Cloud Consul and of the Go and Python clients, and the responses of
//! Consul 1.7. Unknown IDs get the status 404 and the texts of later releases, which clients match.

use std::collections::BTreeMap;

use http::StatusCode;
use serde_json::{Map, Value, json};

use super::entries::Entry;
use super::{Context, ORIGIN, invalid, owned_by_file, reply};
use crate::agent::consul::{self, field, normalized};
use crate::agent::json;
use crate::agent::service::Service;
use crate::catalog::local::{Call, Reply};
use crate::catalog::{Refusal, unsupported};
use crate::names::quoted;
use crate::register::Registration;

/// The beginnings of the routes that end with an ID, which may have slashes.
const WITH_ID: [&str; 9] = [
    "service/deregister/",
    "service/maintenance/",
    "check/pass/",
    "check/warn/",
    "check/fail/",
    "check/update/",
    "health/service/id/",
    "health/service/name/",
    "service/",
];
const NO_REPORT: &str = "it has not reported its health yet";

/// An instance of this host.
struct Own {
    key: String,
    id: String,
    /// `None`: it has no check.
    check_id: Option<String>,
    registration: Registration,
    failing: Option<String>,
}

impl Context<'_> {
    pub(super) async fn answer_consul(self, call: &Call) -> Result<Reply, Refusal> {
        if call
            .query
            .get("filter")
            .is_some_and(|filter| !filter.is_empty())
        {
            return Err(invalid("the parameter filter is not supported"));
        }
        let rest = &call.path["/v1/agent/".len()..];
        let split = |route: &&'static str| Some((*route, rest.strip_prefix(route)?));
        let with_id = WITH_ID
            .iter()
            .find_map(split)
            .filter(|_| rest != "service/register");
        let note = call.query.get("note").unwrap_or_default();
        match (call.method.as_str(), with_id.unwrap_or((rest, ""))) {
            ("PUT", ("service/register", _)) => self.add_service(call).await?,
            ("PUT", ("check/register", _)) => self.add_check(call).await?,
            ("PUT", ("service/deregister/", id)) => {
                if !self.deregister(id, call.program).await? {
                    return Err(self.not_changeable(id));
                }
            }
            ("PUT", ("service/maintenance/", id)) => self.set_maintenance(call, id).await?,
            ("PUT", ("check/pass/", id)) => self.update(call, id, "passing", note)?,
            ("PUT", ("check/warn/", id)) => self.update(call, id, "warning", note)?,
            ("PUT", ("check/fail/", id)) => self.update(call, id, "critical", note)?,
            ("PUT", ("check/update/", id)) => {
                let body = body(call)?;
                let [status, output] =
                    ["status", "output"].map(|name| field(&body, name).unwrap_or_default());
                self.update(call, id, status, output)?;
            }
            ("GET", route) => return self.read(call, route),
            _ => return Err(unsupported(&call.method, &call.path)),
        }
        Ok(reply(String::new()))
    }

    fn read(self, call: &Call, route: (&str, &str)) -> Result<Reply, Refusal> {
        let all = self.own_instances(|_, _| true);
        let by_id = |id: &str| {
            all.iter()
                .find(|own| own.id == id)
                .ok_or_else(|| unknown_service(id))
        };
        let mut is_failing = false;
        let body = match route {
            ("services", _) => {
                Map::from_iter(all.iter().map(|own| (own.id.clone(), own.service()))).into()
            }
            ("checks", _) => {
                let checks = all
                    .iter()
                    .filter_map(|own| Some((own.check_id.clone()?, own.check()?)));
                Map::from_iter(checks).into()
            }
            ("service/", id) => by_id(id)?.service(),
            ("health/service/id/", id) => {
                is_failing = by_id(id)?.failing.is_some();
                by_id(id)?.health()
            }
            ("health/service/name/", name) => {
                let named = Vec::from_iter(all.iter().filter(|own| own.registration.name == name));
                if named.is_empty() {
                    return Err((
                        StatusCode::NOT_FOUND,
                        format!("ServiceName {} Not Found", quoted(name)),
                    ));
                }
                is_failing = named.iter().any(|own| own.failing.is_some());
                named.into_iter().map(Own::health).collect()
            }
            _ => return Err(unsupported(&call.method, &call.path)),
        };
        let (status, word) = if is_failing {
            (StatusCode::SERVICE_UNAVAILABLE, "critical")
        } else {
            (StatusCode::OK, "passing")
        };
        let is_text = route.0.starts_with("health/") && call.query.get("format") == Some("text");
        let body = if is_text {
            word.to_owned()
        } else {
            Value::to_string(&body)
        };
        Ok(Reply {
            status,
            ..reply(body)
        })
    }

    /// The instances of programs and of files whose ID and check ID `is_wanted` accepts.
    fn own_instances(self, is_wanted: impl Fn(&str, Option<&str>) -> bool) -> Vec<Own> {
        let (files, instances) = (self.folder.files.borrow(), self.instances.borrow());
        let mut all = BTreeMap::new();
        for (key, (pairs, registration)) in files.wanted() {
            let value = |name: &str| {
                pairs
                    .iter()
                    .find(|(own, _)| own == name)
                    .map(|(_, it)| it.as_str())
            };
            let of_program = files
                .origins()
                .get(key)
                .and_then(|from| from.strip_prefix(ORIGIN));
            let id = of_program.or(value("id")).unwrap_or(&registration.name);
            if !is_wanted(id, value("check-id")) {
                continue;
            }
            // Files can give two services one ID.
            let id = if all.contains_key(id) { key } else { id };
            let failing = instances.health(key).unwrap_or(Some(NO_REPORT));
            let has_check = registration.instance.is_checked || failing.is_some();
            let own = Own {
                key: key.clone(),
                id: id.to_owned(),
                check_id: has_check
                    .then(|| value("check-id").map_or(format!("service:{id}"), str::to_owned)),
                registration: registration.clone(),
                failing: failing.map(str::to_owned),
            };
            all.insert(id, own);
        }
        all.into_values().collect()
    }

    /// The error for an ID that no program has registered.
    fn not_changeable(self, id: &str) -> Refusal {
        let found = self.own_instances(|own, _| own == id);
        let file = found.iter().find_map(|own| self.file_of(&own.key));
        file.map_or_else(|| unknown_service(id), |file| owned_by_file(id, &file))
    }

    fn entry(self, call: &Call, id: &str) -> Result<Entry, Refusal> {
        let found = self.local.entries.borrow().own(id, call.program)?.cloned();
        found.ok_or_else(|| self.not_changeable(id))
    }

    async fn register_definition(self, call: &Call, definition: Value) -> Result<(), Refusal> {
        let name = field(&definition, "name").ok_or_else(|| invalid("Missing service name"))?;
        let id = field(&definition, "id").unwrap_or(name).to_owned();
        let mut translation = consul::translate(&definition);
        // A file may have fields for other purposes, but a program expects their effect.
        let overrides_tags = field(&definition, "enabletagoverride") == Some("true");
        let is_needed = |path: &&String| {
            normalized(path) == "connect"
                || overrides_tags && normalized(path) == "enabletagoverride"
        };
        if let Some(path) = translation.ignored.iter().find(is_needed) {
            return Err(invalid(format!("the field {path} is not supported")));
        }
        let translated = translation
            .services
            .pop()
            .filter(|_| translation.services.is_empty() && translation.checks.is_empty());
        let translated = translated.ok_or_else(|| invalid("expected one service"))?;
        let mut service = Service(translated.pairs.map_err(invalid)?);
        if service.value("id").is_none() {
            service.0.push(("id".to_owned(), id.clone()));
        }

        let mut entry = Entry::new(service, call.program)?;
        let mut is_passing = false;
        for check in checks_in(&definition) {
            is_passing |= field(check, "ttl").is_some()
                && field(check, "status").is_some_and(|it| it != "critical");
            if let Some(text) = field(check, "deregistercriticalserviceafter") {
                let nanos = go::read_duration(text).map_err(|_| {
                    invalid("DeregisterCriticalServiceAfter must be a duration, such as 30m")
                })?;
                entry.remove_after = (nanos > 0).then_some(nanos.unsigned_abs() / 1_000_000_000);
            }
        }
        entry.definition = Some(definition.clone());
        let old = self.local.entries.borrow().own(&id, call.program)?.cloned();
        if old.is_none()
            && let refusal @ (StatusCode::FORBIDDEN, _) = self.not_changeable(&id)
        {
            return Err(refusal);
        }
        entry.maintenance = old.as_ref().and_then(|old| old.maintenance.clone());

        let is_new = self.reports_of(&id).is_none();
        let key = self.register(&id, call.program, entry)?;
        // A TTL check that is registered again keeps its health until its next report.
        let reports = self.reports_of(&id);
        if let Some(reports) = reports.filter(|it| it.is_empty() && (is_new || is_passing)) {
            reports.add((!is_passing).then_some(NO_REPORT));
        }
        self.confirm(&id, &key).await
    }

    /// As in Consul, a service keeps the checks that its new definition does not name.
    async fn add_service(self, call: &Call) -> Result<(), Refusal> {
        let mut definition = body(call)?;
        let old = consul::id_of(&definition).and_then(|id| self.entry(call, id).ok()?.definition);
        if let Some(old) = old.filter(|_| !call.query.is_on("replace-existing-checks")) {
            let (mut checks, new) = (kept_checks(&old), named_checks(&definition));
            checks.retain(|id, _| !new.contains_key(id));
            if !checks.is_empty() {
                checks.extend(new);
                set_checks(&mut definition, checks);
            }
        }
        self.register_definition(call, definition).await
    }

    async fn add_check(self, call: &Call) -> Result<(), Refusal> {
        let check = body(call)?;
        let id = field(&check, "serviceid").ok_or_else(|| {
            invalid(
                "a check without ServiceID is not supported; use `quorate host drain` for a host",
            )
        })?;
        let mut definition = self
            .entry(call, id)?
            .definition
            .ok_or_else(|| unknown_service(id))?;
        let check_id = ["checkid", "id", "name"]
            .into_iter()
            .find_map(|name| field(&check, name));
        let check_id = check_id.ok_or_else(|| invalid("Missing check name"))?;

        let mut checks = kept_checks(&definition);
        checks.insert(check_id.to_owned(), check.clone());
        set_checks(&mut definition, checks);
        self.register_definition(call, definition).await
    }

    async fn set_maintenance(self, call: &Call, id: &str) -> Result<(), Refusal> {
        let text = call
            .query
            .get("enable")
            .ok_or_else(|| invalid("Missing value for enable"))?;
        let is_on = go::parse_bool(text)
            .map_err(|_| invalid(format!("Invalid value for enable: {}", quoted(text))))?;
        let reason = call.query.get("reason").unwrap_or_default();
        crate::check_drain_reason(reason).map_err(invalid)?;

        let mut entry = self.entry(call, id)?;
        let reason = format!("maintenance: {reason}");
        entry.maintenance = is_on.then(|| reason.trim_end_matches([':', ' ']).to_owned());
        let key = self.register(id, call.program, entry)?;
        self.confirm(id, &key).await
    }

    fn update(self, call: &Call, id: &str, status: &str, output: &str) -> Result<(), Refusal> {
        let failing = match status {
            // Consul keeps an instance with a warning in DNS.
            "passing" | "warning" => None,
            "critical" if output.is_empty() => Some("it reports a failure"),
            "critical" => Some(output),
            _ => return Err(invalid(format!("Invalid check status: {}", quoted(status)))),
        };
        let Some(own) = self.own_instances(|_, check| check == Some(id)).pop() else {
            let text = format!(
                "Unknown check ID {}. Ensure that the check ID is passed, not the check name.",
                quoted(id)
            );
            return Err((StatusCode::NOT_FOUND, text));
        };
        self.report(&own.key, call.program, failing)
    }
}

impl Own {
    fn status(&self) -> &'static str {
        if self.failing.is_some() {
            "critical"
        } else {
            "passing"
        }
    }

    fn service(&self) -> Value {
        let instance = &self.registration.instance;
        json!({
            "ID": self.id,
            "Service": self.registration.name,
            "Tags": instance.tags,
            "Meta": BTreeMap::from_iter(instance.metadata.iter().cloned()),
            "Port": instance.address.port.unwrap_or(0),
            "Address": instance.address.host.to_string(),
            "Weights": { "Passing": instance.weight, "Warning": 1 },
            "EnableTagOverride": false,
        })
    }

    fn check(&self) -> Option<Value> {
        Some(json!({
            "CheckID": self.check_id.as_ref()?,
            "Name": format!("Service '{}' check", self.registration.name),
            "Status": self.status(),
            "Output": self.failing.as_deref().unwrap_or_default(),
            "ServiceID": self.id,
            "ServiceName": self.registration.name,
            "ServiceTags": self.registration.instance.tags,
        }))
    }

    fn health(&self) -> Value {
        json!({
            "AggregatedStatus": self.status(),
            "Service": self.service(),
            "Checks": Vec::from_iter(self.check()),
        })
    }
}

fn body(call: &Call) -> Result<Value, Refusal> {
    let document = json::read(&call.body).filter(Value::is_object);
    document.ok_or_else(|| invalid("Request decode failed: expected a JSON object"))
}

fn checks_in(definition: &Value) -> impl Iterator<Item = &Value> {
    let fields = definition.as_object().into_iter().flatten();
    let lists = fields.filter(|(name, _)| matches!(&*normalized(name), "check" | "checks"));
    let checks = lists.flat_map(|(_, value)| consul::items(value));
    checks.filter(|check| check.as_object().is_some_and(|fields| !fields.is_empty()))
}

/// By their IDs. One without an ID has that of its position.
fn named_checks(definition: &Value) -> BTreeMap<String, Value> {
    let service = consul::id_of(definition).unwrap_or_default();
    let count = checks_in(definition).count();
    let named = checks_in(definition).enumerate().map(|(index, check)| {
        let id = field(check, "checkid").or_else(|| field(check, "id"));
        let usual = || consul::check_id(service, index, count);
        (id.map_or_else(usual, str::to_owned), check.clone())
    });
    named.collect()
}

/// The checks of an earlier definition, whose initial status no longer applies.
fn kept_checks(definition: &Value) -> BTreeMap<String, Value> {
    let mut checks = named_checks(definition);
    for fields in checks.values_mut().filter_map(Value::as_object_mut) {
        fields.retain(|name, _| normalized(name) != "status");
    }
    checks
}

/// Each check gets its ID as a field, so that its position no longer matters.
fn set_checks(definition: &mut Value, checks: BTreeMap<String, Value>) {
    let list = checks.into_iter().map(|(id, mut check)| {
        let fields = check.as_object_mut().expect("a check is an object");
        fields.retain(|name, _| normalized(name) != "checkid");
        fields.insert("CheckID".to_owned(), id.into());
        check
    });
    let fields = definition.as_object_mut().expect("a body is an object");
    fields.retain(|name, _| !matches!(&*normalized(name), "check" | "checks"));
    fields.insert("Checks".to_owned(), list.collect());
}

fn unknown_service(id: &str) -> Refusal {
    let text = format!(
        "Unknown service ID {}. Ensure that the service ID is passed, not the service name.",
        quoted(id)
    );
    (StatusCode::NOT_FOUND, text)
}
