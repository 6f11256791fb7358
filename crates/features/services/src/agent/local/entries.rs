//! The registrations of local programs: who may change one, and when one ends by itself. Pure.
//!
//! `docs/internals/formats/agent.md` describes their file.

use std::collections::BTreeMap;

use hosts::Record;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::agent::service::{ANY_HOST, Service};
use crate::catalog::Refusal;
use crate::catalog::local::{Program, Reach};
use crate::names::quoted;

const PER_OWNER_MAX: usize = 2_000;
const BYTES_MAX: usize = 8 << 20;
/// Many programs register only once, so an instance must outlast any ordinary failure.
const FAILING_MAX_S: u64 = 7 * 86_400;
/// Consul's lower limit for `deregister_critical_service_after`.
const FAILING_MIN_S: u64 = 60;

/// By name, which is `SERVICE/ID`, or the ID in Consul's API.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Entries {
    pub entries: BTreeMap<String, Entry>,
}

impl Record for Entries {}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub service: Service,
    /// See [`Program::user`].
    pub owner: Option<u32>,
    /// The body with which Consul's API has registered it.
    pub definition: Option<Value>,
    pub maintenance: Option<String>,
    /// Whether it ends with a connection.
    pub is_held: bool,
    /// The seconds of failure after which its program wants it removed.
    pub remove_after: Option<u64>,
    /// In Unix seconds.
    pub failing_since: Option<u64>,
}

impl Entry {
    /// # Errors
    /// The service is invalid, or its checks would give `program` more than it has.
    pub(super) fn new(mut service: Service, program: Program) -> Result<Entry, Refusal> {
        let forbidden = |text: &str| Err((StatusCode::FORBIDDEN, text.to_owned()));
        if service.value("check-cacert").is_some() {
            return forbidden(
                "check-cacert would read a file as the agent's user; use a service file",
            );
        }
        if program.reach != Reach::Anywhere {
            service
                .0
                .retain(|(name, _)| name != "check-follow-redirects");
        }
        let registration = service.registration(ANY_HOST);
        let registration = registration.map_err(|why| (StatusCode::BAD_REQUEST, why))?;
        let mut targets = registration.check_targets();
        match program.reach {
            Reach::Only(own) if targets.any(|ip| ip != Some(own)) => {
                return forbidden(&format!(
                    "a check of a program on another network may connect only to its own IP \
                     address, {own}; use that, or a TTL check"
                ));
            }
            Reach::Nowhere if targets.next().is_some() => {
                return forbidden(
                    "the agent runs no check for a program that may be in another network \
                     namespace; use a TTL check, or `quorate service register`",
                );
            }
            _ => {}
        }
        drop(targets);
        Ok(Entry {
            service,
            owner: program.user,
            definition: None,
            maintenance: None,
            is_held: false,
            remove_after: None,
            failing_since: None,
        })
    }

    /// The service as it is registered.
    pub(super) fn in_effect(&self) -> Service {
        let mut service = self.service.clone();
        let mut add = |name: &str, value: &str| service.0.push((name.to_owned(), value.to_owned()));
        if self.is_held {
            add("reports", "true");
        }
        if let Some(reason) = &self.maintenance {
            add("maintenance", reason);
        }
        service
    }

    fn size(&self) -> usize {
        let pairs = self
            .service
            .0
            .iter()
            .map(|(name, value)| name.len() + value.len() + 64);
        pairs.sum::<usize>() * if self.definition.is_some() { 2 } else { 1 }
    }
}

impl Entries {
    /// # Errors
    /// Another user has registered this name.
    pub(super) fn own(&self, name: &str, program: Program) -> Result<Option<&Entry>, Refusal> {
        match self.entries.get(name) {
            Some(entry) if entry.owner != program.user => {
                let text = format!("another user has registered {}", quoted(name));
                Err((StatusCode::FORBIDDEN, text))
            }
            found => Ok(found),
        }
    }

    /// # Errors
    /// The entry exceeds a limit.
    pub(super) fn check_room(&self, name: &str, new: &Entry) -> Result<(), Refusal> {
        let others = || {
            self.entries
                .iter()
                .filter(|(own, _)| *own != name)
                .map(|(_, it)| it)
        };
        let of_owner = others().filter(|entry| entry.owner == new.owner).count();
        if of_owner >= PER_OWNER_MAX
            || others().map(Entry::size).sum::<usize>() + new.size() > BYTES_MAX
        {
            let text = format!(
                "a user can register {PER_OWNER_MAX} instances, and all users {} MiB; deregister \
                 some, and let each program keep its ID",
                BYTES_MAX >> 20
            );
            return Err((StatusCode::TOO_MANY_REQUESTS, text));
        }
        Ok(())
    }

    /// Notes which entries fail, as far as `is_failing` knows. Returns those that have failed for
    /// too long, and whether any has changed.
    ///
    /// A program's own time limit is for its own checks. It does not apply where a standalone check
    /// may be the one that fails.
    pub(super) fn sweep(
        &mut self,
        now: u64,
        is_failing: impl Fn(&str) -> Option<bool>,
        has_standalone_checks: impl Fn(&str) -> bool,
    ) -> (Vec<String>, bool) {
        let (mut expired, mut has_changed) = (Vec::new(), false);
        for (name, entry) in &mut self.entries {
            let Some(is_failing) = is_failing(name) else {
                continue;
            };
            let counts = is_failing && entry.maintenance.is_none() && !entry.is_held;
            let since = counts.then(|| entry.failing_since.unwrap_or(now));
            has_changed |= std::mem::replace(&mut entry.failing_since, since) != since;
            let limit = entry
                .remove_after
                .filter(|_| !has_standalone_checks(name))
                .map_or(FAILING_MAX_S, |it| it.max(FAILING_MIN_S));
            if since.is_some_and(|since| now.saturating_sub(since) >= limit) {
                expired.push(name.clone());
            }
        }
        (expired, has_changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &str = r#"{"entries":{"web/a":{"definition":null,"failing_since":7,"is_held":false,
        "maintenance":null,"owner":33,"remove_after":null,"service":[["name","web"],["address",":80"]]}},"format":1}"#;

    #[test]
    fn only_a_week_of_failure_or_the_time_that_it_asked_for_removes_an_entry() {
        for (remove_after, is_shared, limit) in [
            (None, false, 7 * 86_400),
            (Some(600), false, 600),
            (Some(1), false, 60),
            (Some(600), true, 7 * 86_400),
        ] {
            let mut all = Entries::decode(VERSION_1.as_bytes()).unwrap();
            all.entries.get_mut("web/a").unwrap().remove_after = remove_after;
            let mut sweep = |now, is_failing| all.sweep(now, |_| is_failing, |_| is_shared);
            assert_eq!(sweep(9_999_999, None), (vec![], false));
            assert_eq!(sweep(10, Some(false)), (vec![], true));
            assert_eq!(sweep(20, Some(true)), (vec![], true));
            assert_eq!(sweep(19 + limit, Some(true)), (vec![], false));
            assert_eq!(sweep(20 + limit, Some(true)).0, ["web/a"]);
        }
    }

    #[test]
    fn a_check_reaches_only_what_its_program_can() {
        let own = Reach::Only([172, 17, 0, 2].into());
        for (reach, field, value, is_allowed) in [
            (Reach::Anywhere, "check", "http://localhost:1", true),
            (Reach::Anywhere, "check-cacert", "/etc/a", false),
            (own, "check", "http://172.17.0.2/health", true),
            (own, "check", "tcp://172.17.0.3:80", false),
            (own, "check", "http://172.17.0.2.example.org", false),
            (own, "check", "/health", false),
            (Reach::Nowhere, "check", "tcp://172.17.0.2:80", false),
            (Reach::Nowhere, "check-ttl", "5s", true),
        ] {
            let pairs = [("name", "web"), ("address", ":80"), (field, value)];
            let service = Service(pairs.map(|(a, b)| (a.to_owned(), b.to_owned())).into());
            let status = Entry::new(service, Program { user: None, reach })
                .err()
                .map(|it| it.0);
            assert_eq!(
                status,
                (!is_allowed).then_some(StatusCode::FORBIDDEN),
                "{value}"
            );
        }
    }
}
