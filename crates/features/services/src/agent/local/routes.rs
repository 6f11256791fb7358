//! The routes below `/local/`.

use http::StatusCode;
use serde_json::json;
use tokio::sync::oneshot;

use super::entries::Entry;
use super::{Context, ORIGIN, invalid, owned_by_file, reply};
use crate::agent::service::Service;
use crate::agent::{definition, json};
use crate::catalog::Refusal;
use crate::catalog::local::{Call, Reply};
use crate::names::quoted;

const ROUTES: &str =
    "expected GET or PUT /local/services, DELETE /local/services/NAME, or PUT /local/health/NAME";

impl Context<'_> {
    pub(super) async fn answer_own(self, call: &Call) -> Result<Reply, Refusal> {
        // A misspelled parameter would report a failure as success.
        call.query.allow_only(&["hold", "failing"])?;
        let rest = &call.path["/local/".len()..];
        match (
            call.method.as_str(),
            rest.split_once('/').unwrap_or((rest, "")),
        ) {
            ("GET", ("services", "")) => Ok(self.list_own(call)),
            ("PUT" | "POST", ("services", "")) => self.register_own(call).await,
            ("DELETE", ("services", name)) => {
                if self
                    .deregister(&self.entry_name(name), call.program)
                    .await?
                {
                    return Ok(reply(String::new()));
                }
                let file = self.find(name).ok().and_then(|key| self.file_of(&key));
                Err(file.map_or_else(|| unknown(name), |file| owned_by_file(name, &file)))
            }
            ("PUT" | "POST", ("health", _)) if !call.body.is_empty() => Err(invalid(
                "a report has no body; report a failure with ?failing=REASON",
            )),
            ("PUT" | "POST", ("health", name)) => {
                self.report(&self.find(name)?, call.program, failing(call))?;
                Ok(reply(String::new()))
            }
            _ => Err((StatusCode::NOT_FOUND, ROUTES.to_owned())),
        }
    }

    /// The key of an entry, or of the instance `SERVICE/ID` of a file.
    fn find(self, name: &str) -> Result<String, Refusal> {
        let of_file = || {
            let wanted = self.folder.wanted.borrow();
            let mut all = wanted.iter();
            let found = all.find(|(_, (_, it))| name.split_once('/') == Some((&it.name, &it.id)));
            found.map(|(key, _)| key.clone())
        };
        self.key_of(name)
            .or_else(of_file)
            .ok_or_else(|| unknown(name))
    }

    /// An entry without an ID is also known by the `SERVICE/ID` of its instance.
    fn entry_name(self, name: &str) -> String {
        let (key, files) = (self.find(name).ok(), self.folder.files.borrow());
        let own = key.and_then(|key| files.origins().get(&key)?.strip_prefix(ORIGIN));
        own.unwrap_or(name).to_owned()
    }

    fn list_own(self, call: &Call) -> Reply {
        let (entries, instances) = (self.local.entries.borrow(), self.instances.borrow());
        let own = entries
            .entries
            .iter()
            .filter(|(_, entry)| entry.owner == call.program.user);
        let rows = own.map(|(name, _)| {
            let key = self.key_of(name);
            let health = key.as_ref().and_then(|key| instances.health(key));
            json!({ "name": name, "key": key, "passing": health == Some(None), "reason": health.flatten() })
        });
        reply(json!(Vec::from_iter(rows)).to_string())
    }

    async fn register_own(self, call: &Call) -> Result<Reply, Refusal> {
        let document =
            json::read(&call.body).ok_or_else(|| invalid("the body is not valid JSON"))?;
        let service = Service(definition::pairs_of(&document).map_err(invalid)?);
        let mut entry = Entry::new(service, call.program)?;
        entry.is_held = call.query.is_on("hold");
        let takes_reports = entry.is_held || entry.service.value("check-ttl").is_some();
        if !takes_reports && failing(call).is_some() {
            return Err(invalid("failing needs hold, or the field check-ttl"));
        }

        let identity = entry.service.identity();
        let (service, id) = identity.key();
        let name = format!("{}/{}", service.map_or("", |it| it), id.map_or("", |it| it));
        let is_held = entry.is_held;
        let old = self
            .local
            .entries
            .borrow()
            .own(&name, call.program)?
            .cloned();
        // Each of two programs would take the instance back as soon as it had lost it.
        if is_held
            && self.local.holds.borrow().contains_key(&name)
            && old.is_some_and(|old| old.service != entry.service)
        {
            let text = format!("a running program holds {}; use another ID", quoted(&name));
            return Err((StatusCode::CONFLICT, text));
        }
        let key = self.register(&name, call.program, entry)?;
        if takes_reports {
            self.report(&key, call.program, failing(call))?;
        }
        let hold = is_held.then(|| {
            let (hold, ended) = oneshot::channel();
            self.local.holds.borrow_mut().insert(name.clone(), ended);
            hold
        });

        self.confirm(&name, &key).await?;
        let body = json!({ "name": name, "key": key }).to_string() + "\n";
        Ok(Reply {
            hold,
            ..reply(body)
        })
    }
}

fn failing(call: &Call) -> Option<&str> {
    let reason = call.query.get("failing")?;
    Some(if reason.is_empty() {
        "it reports a failure"
    } else {
        reason
    })
}

fn unknown(name: &str) -> Refusal {
    let text = format!(
        "this agent has no instance {}; register it again",
        quoted(name)
    );
    (StatusCode::NOT_FOUND, text)
}
