//! Evaluates a template against a snapshot, and records what it reads.

mod formats;
mod strict;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::{fmt, io};

use minijinja::value::{Enumerator, Kwargs, Object, Rest};
use minijinja::{AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior, Value};
use serde::{Deserialize, Serialize};
use services::selection::{Answer, Query};

pub(crate) const OUTPUT_BYTES_MAX: usize = 16 << 20;
/// Variables with this prefix may hold the cluster's password or token.
pub(crate) const CONNECTION_VARIABLES: &str = "ETCDCTL_";
const INSTRUCTIONS_MAX: u64 = 10_000_000;
const PROBLEM_CHARS_MAX: usize = 500;
/// Parts of the templates of consul-template and confd.
const GO_SYNTAX: [&str; 6] = ["key \"", "service \"", "getv ", "getvs ", "{{.", "{{ ."];

/// The outcome of a rendering. It is void if the snapshot lacks one of the queries.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    pub queries: BTreeSet<Query>,
    pub problem: Option<Problem>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Problem {
    pub line: Option<usize>,
    pub text: String,
    pub is_syntax: bool,
}

/// The snapshot, and the queries that the template has made.
struct Inputs {
    /// An absent key is `none`.
    answers: BTreeMap<Query, Result<Value, String>>,
    queries: BTreeSet<Query>,
    /// Whether the snapshot lacks one of them.
    is_incomplete: bool,
}

#[derive(Clone)]
struct SharedInputs(Arc<Mutex<Inputs>>);

/// Stands for an answer that the snapshot lacks. It tolerates most operations, so that one rendering
/// finds many queries.
#[derive(Debug)]
struct Unknown;

impl Unknown {
    /// Marks the text that is built from it.
    const TEXT: &str = "\0?";

    fn is_in(value: &Value) -> bool {
        value.downcast_object_ref::<Unknown>().is_some() || value.as_str() == Some(Unknown::TEXT)
    }
}

impl Object for Unknown {
    fn get_value(self: &Arc<Self>, _: &Value) -> Option<Value> {
        Some(Value::from_object(Unknown))
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Empty
    }

    fn render(self: &Arc<Self>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Unknown::TEXT)
    }
}

/// Returns the report, and the text if there is no problem.
pub(crate) fn render(source: &str, answers: Vec<(Query, Answer)>) -> (Report, Vec<u8>) {
    let inputs = SharedInputs::new(answers);
    let mut output = Output::default();
    let error = environment(&inputs)
        .template_from_str(source)
        .and_then(|template| template.render_captured_to((), &mut output).map(drop))
        .err();

    let report = Report {
        queries: std::mem::take(&mut inputs.lock().queries),
        problem: error.map(|error| Problem::of(&error, source)),
    };
    if report.problem.is_some() {
        output.0.clear();
    }
    (report, output.0)
}

fn environment<'a>(inputs: &SharedInputs) -> Environment<'a> {
    let mut environment = Environment::new();
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_auto_escape_callback(|_| AutoEscape::None);
    environment.set_keep_trailing_newline(true);
    environment.set_fuel(Some(INSTRUCTIONS_MAX));
    formats::add_to(&mut environment);
    strict::add_to(&mut environment);

    let shared = inputs.clone();
    environment.add_function("key", move |key: &str, default: Rest<Value>| {
        shared.key(key, default_of(&default)?)
    });
    let shared = inputs.clone();
    environment.add_function("keys", move |prefix: &str, options: Kwargs| {
        let query = Query::Keys(non_empty(prefix)?);
        shared.collection(query, &options, "has no keys")
    });
    let shared = inputs.clone();
    environment.add_function(
        "service",
        move |name: &str, tag: Option<&str>, options: Kwargs| {
            let query = Query::Service {
                name: non_empty(name)?,
                tag: tag.or(options.get("tag")?).map(str::to_owned),
            };
            shared.collection(query, &options, "has no healthy instances")
        },
    );
    let shared = inputs.clone();
    environment.add_function("services", move |options: Kwargs| {
        shared.collection(Query::Services, &options, "is empty")
    });
    environment.add_function("env", env);
    environment
}

impl SharedInputs {
    fn new(answers: Vec<(Query, Answer)>) -> SharedInputs {
        let convert = |(query, answer)| {
            let value = match answer {
                Answer::Instances(instances) => Ok(Value::from_serialize(instances)),
                Answer::Names(names) => Ok(Value::from(names)),
                Answer::Value(value) => Ok(Value::from(value)),
                Answer::Values(values) => Ok(Value::from_iter(values)),
                Answer::Denied => Err(format!(
                    "permission denied for {query}; grant read access to the user"
                )),
                Answer::Unknown(why) => Err(format!("cannot read the instances of {query}: {why}")),
                Answer::NotText(key) => Err(format!("key {key} is not UTF-8 text")),
            };
            (query, value)
        };
        SharedInputs(Arc::new(Mutex::new(Inputs {
            answers: answers.into_iter().map(convert).collect(),
            queries: BTreeSet::new(),
            is_incomplete: false,
        })))
    }

    fn lock(&self) -> MutexGuard<'_, Inputs> {
        self.0.lock().expect("a panic ends the process")
    }

    fn get(&self, query: &Query) -> Result<Value, Error> {
        let mut inputs = self.lock();
        let is_guess = match query {
            Query::Key(name) | Query::Keys(name) | Query::Service { name, .. } => {
                inputs.is_incomplete && name.contains(Unknown::TEXT)
            }
            Query::Services => false,
        };
        if !is_guess {
            inputs.queries.insert(query.clone());
        }

        if let Some(answer) = inputs.answers.get(query) {
            return answer.clone().map_err(invalid);
        }
        inputs.is_incomplete = true;
        Ok(Value::from_object(Unknown))
    }

    fn key(&self, key: &str, default: Option<Value>) -> Result<Value, Error> {
        let query = Query::Key(non_empty(key)?);
        let value = self.get(&query)?;
        if !value.is_none() {
            return Ok(value);
        }
        default.ok_or_else(|| {
            invalid(format!(
                "{query} does not exist; create it, or pass a default"
            ))
        })
    }

    fn collection(&self, query: Query, options: &Kwargs, lack: &str) -> Result<Value, Error> {
        let allows_empty = options.get::<Option<bool>>("allow_empty")? == Some(true);
        options.assert_all_used()?;

        let value = self.get(&query)?;
        if value.len() == Some(0) && !allows_empty && !Unknown::is_in(&value) {
            return Err(invalid(format!(
                "{query} {lack}; to accept that, pass allow_empty=true"
            )));
        }
        Ok(value)
    }
}

fn env(name: &str, default: Rest<Value>) -> Result<Value, Error> {
    if name.starts_with(CONNECTION_VARIABLES) {
        return Err(invalid(format!(
            "{CONNECTION_VARIABLES} variables may hold credentials, so templates cannot read them"
        )));
    }
    let default = default_of(&default)?;
    match std::env::var(name) {
        Ok(value) => Ok(value.into()),
        Err(std::env::VarError::NotPresent) => default.ok_or_else(|| {
            invalid(format!(
                "variable {name:?} is not set; set it, or pass a default"
            ))
        }),
        Err(_) => Err(invalid(format!("variable {name:?} is not UTF-8 text"))),
    }
}

/// The optional last argument, which may be `none` or be named `default`.
fn default_of(arguments: &[Value]) -> Result<Option<Value>, Error> {
    match arguments {
        [] => Ok(None),
        [named] if named.is_kwargs() => {
            let options = Kwargs::try_from(named.clone())?;
            let default = options.get("default")?;
            options.assert_all_used().map(|()| Some(default))
        }
        [default] => Ok(Some(default.clone())),
        _ => Err(ErrorKind::TooManyArguments.into()),
    }
}

fn non_empty(name: &str) -> Result<String, Error> {
    if name.is_empty() {
        return Err(invalid("a key, prefix or service name is empty"));
    }
    Ok(name.to_owned())
}

fn invalid(text: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidOperation, text.into())
}

impl Problem {
    fn of(error: &Error, source: &str) -> Problem {
        let line = source
            .lines()
            .nth(error.line().unwrap_or(1).saturating_sub(1));
        let is_go = |line: &str| GO_SYNTAX.iter().any(|part| line.contains(part));
        let text = match (error.kind(), error.detail()) {
            (ErrorKind::OutOfFuel, _) => format!("it takes more than {INSTRUCTIONS_MAX} steps"),
            (ErrorKind::WriteFailure, _) => {
                format!("the output exceeds {} MiB", OUTPUT_BYTES_MAX >> 20)
            }
            (ErrorKind::SyntaxError, _) if line.is_some_and(is_go) => {
                "syntax error: templates are Jinja, not Go's; see docs/develop/templates.md"
                    .to_owned()
            }
            (ErrorKind::InvalidOperation, Some(detail)) => detail.to_owned(),
            (kind, Some(detail)) => format!("{kind}: {detail}"),
            (kind, None) => kind.to_string(),
        };
        Problem {
            line: error.line(),
            text: text.chars().take(PROBLEM_CHARS_MAX).collect(),
            is_syntax: error.kind() == ErrorKind::SyntaxError,
        }
    }
}

#[derive(Default)]
struct Output(Vec<u8>);

impl io::Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > OUTPUT_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
