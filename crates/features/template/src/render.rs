//! Evaluates a template against a snapshot, and records what it reads.

mod builtins;
mod foreign;
mod formats;
mod instrument;
mod strict;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use minijinja::machinery::{
    self, CompiledTemplate, Instruction, TemplateConfig, Vm, WhitespaceConfig,
};
use minijinja::value::{Enumerator, Kwargs, Object, Rest, from_args};
use minijinja::{AutoEscape, Environment, Error, ErrorKind, State, UndefinedBehavior, Value};
use serde::{Deserialize, Serialize};
use services::selection::{Answer, Query, Target};

pub(crate) const OUTPUT_BYTES_MAX: usize = 16 << 20;
/// Variables with this prefix may hold the cluster's password or token.
pub(crate) const CONNECTION_VARIABLES: &str = "ETCDCTL_";
const INSTRUCTIONS_MAX: u64 = 50_000_000;
const PROBLEM_CHARS_MAX: usize = 500;
/// Parts of the templates of consul-template and confd.
const GO_SYNTAX: [&str; 6] = ["key \"", "service \"", "getv ", "getvs ", "{{.", "{{ ."];

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Request<'a> {
    pub source: Cow<'a, str>,
    pub task: Task<'a>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Task<'a> {
    Compile,
    /// Also finds unknown filters, tests and functions in branches that are not taken today.
    Validate,
    Render {
        answers: Vec<(Cow<'a, Query>, Cow<'a, Answer>)>,
        /// The prefixes of the keys that hosts write.
        foreign: Cow<'a, [String]>,
    },
}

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
}

/// The snapshot, and the queries that the template has made.
#[derive(Default)]
struct Inputs {
    /// An absent key is `none`.
    answers: BTreeMap<Query, Result<Value, String>>,
    /// The services that may be empty only with `allow_empty`, each with a similar name.
    absent: BTreeMap<Query, Option<String>>,
    queries: BTreeSet<Query>,
    /// Whether the snapshot lacks one of them.
    is_incomplete: bool,
}

#[derive(Clone, Default)]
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
pub(crate) fn serve(Request { source, task }: Request<'_>) -> (Report, Vec<u8>) {
    let inputs = SharedInputs::default();
    let result = compile(&source).map_err(|why| Problem::of(&why, &source));
    let result = result.and_then(|template| match task {
        Task::Compile => Ok(String::new()),
        Task::Validate => validate(&environment(&inputs), &template).map(|()| String::new()),
        Task::Render { answers, foreign } => {
            for (query, answer) in answers {
                (inputs.lock()).add(query.into_owned(), answer.into_owned(), &foreign);
            }
            let environment = environment(&inputs);
            let text = render(&environment, &template, false).or_else(|why| {
                let is_unnamed = why.kind() == ErrorKind::UndefinedError
                    || why
                        .detail()
                        .is_some_and(|text| text.starts_with(strict::NULL));
                if is_unnamed {
                    render(&environment, &template, true)
                } else {
                    Err(why)
                }
            });
            text.map_err(|why| Problem::of(&why, &source))
        }
    });

    let queries = std::mem::take(&mut inputs.lock().queries);
    let (text, problem) = match result {
        Ok(text) => (text.into_bytes(), None),
        Err(problem) => (Vec::new(), Some(problem)),
    };
    (Report { queries, problem }, text)
}

fn compile(source: &str) -> Result<CompiledTemplate<'_>, Error> {
    let config = TemplateConfig {
        syntax_config: Default::default(),
        ws_config: WhitespaceConfig {
            keep_trailing_newline: true,
            ..Default::default()
        },
        default_auto_escape: Arc::new(|_| AutoEscape::None),
    };
    CompiledTemplate::new("template", source, &config)
}

fn render<'a>(
    environment: &'a Environment<'a>,
    template: &CompiledTemplate<'a>,
    names_values: bool,
) -> Result<String, Error> {
    let instructions = instrument::checked(&template.instructions, names_values);
    let blocks = template.blocks.iter();
    let blocks = blocks.map(|(name, block)| (*name, instrument::checked(block, names_values)));
    let (blocks, mut text) = (blocks.collect(), String::new());
    Vm::new(environment).eval(
        &instructions,
        ().into(),
        &blocks,
        &mut machinery::make_string_output(&mut text),
        AutoEscape::None,
    )?;

    let text = foreign::as_words(text);
    if text.len() > OUTPUT_BYTES_MAX {
        return Err(invalid(format!(
            "the output exceeds {} MiB",
            OUTPUT_BYTES_MAX >> 20
        )));
    }
    Ok(text)
}

fn validate(environment: &Environment<'_>, template: &CompiledTemplate<'_>) -> Result<(), Problem> {
    use minijinja::tests::{is_filter, is_test};

    let parts = [&template.instructions]
        .into_iter()
        .chain(template.blocks.values());
    let all =
        Vec::from_iter(parts.flat_map(|part| {
            (0..).map_while(|index| Some((part.get(index)?, part.get_line(index))))
        }));
    let mut known = BTreeSet::from(["caller", "loop", "super"]);
    known.extend(environment.globals().map(|(name, _)| name));
    known.extend(all.iter().filter_map(|(instruction, _)| match instruction {
        Instruction::StoreLocal(name) => Some(*name),
        _ => None,
    }));

    let state = environment.empty_state();
    for (index, (instruction, line)) in all.iter().copied().enumerate() {
        let is_used = matches!(
            all.get(index + 1),
            Some((
                Instruction::Emit | Instruction::GetAttr(_) | Instruction::PushLoop(_),
                _
            ))
        );
        let text = match instruction {
            Instruction::Lookup(name) if is_used && !known.contains(name) => {
                format!("undefined value: {name}")
            }
            Instruction::ApplyFilter(name, ..) if !is_filter(&state, name) => {
                format!("unknown filter {name}")
            }
            Instruction::PerformTest(name, ..) if !is_test(&state, name) => {
                format!("unknown test {name}")
            }
            Instruction::CallFunction(name, _) if !known.contains(name) => {
                format!("unknown function {name}")
            }
            Instruction::Include(false) | Instruction::LoadBlocks => {
                "a template cannot include, import or extend another one".to_owned()
            }
            _ => continue,
        };
        return Err(Problem { line, text });
    }
    Ok(())
}

fn environment<'a>(inputs: &SharedInputs) -> Environment<'a> {
    type Function = fn(&SharedInputs, &State<'_, '_>, &[Value]) -> Result<Value, Error>;

    let mut environment = Environment::empty();
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_fuel(Some(INSTRUCTIONS_MAX));
    builtins::add_to(&mut environment);
    formats::add_to(&mut environment);
    strict::add_to(&mut environment);

    let functions: [(_, Function); 5] = [
        ("env", |_, state, all| {
            let (name, default) = name_and_default(state, all)?;
            env(&name, default)
        }),
        ("key", |inputs, state, all| {
            let (name, default) = name_and_default(state, all)?;
            inputs.key(Query::Key(name), default)
        }),
        ("keys", |inputs, state, all| {
            builtins::check(state, all, strict::present)?;
            let (prefix, options): (&str, Kwargs) = from_args(all)?;
            inputs.collection(Query::Keys(name_in(prefix)?), &options, "has no keys")
        }),
        ("service", |inputs, state, all| {
            builtins::check(state, all, strict::present)?;
            let (name, tag, options): (&str, Option<&str>, Kwargs) = from_args(all)?;
            let tag = tag.or(options.get("tag")?);
            let query = Query::Service {
                name: name_in(name)?,
                tag: tag.map(|tag| foreign::plain(tag).into_owned()),
            };
            inputs.collection(query, &options, "has no healthy instances")
        }),
        ("services", |inputs, state, all| {
            builtins::check(state, all, strict::present)?;
            let (options,): (Kwargs,) = from_args(all)?;
            inputs.collection(Query::Services, &options, "is empty")
        }),
    ];
    for (name, function) in functions {
        let inputs = inputs.clone();
        environment.add_function(name, move |state: &State, all: Rest<Value>| {
            function(&inputs, state, &all)
        });
    }
    environment
}

fn instance(target: &Target) -> Value {
    let text = |text: &String| Value::from(foreign::marked(text));
    let metadata = target.metadata.iter();
    let metadata = metadata.map(|(name, value)| (text(name), text(value)));
    let fields = [
        ("id", text(&target.id)),
        ("address", text(&target.address)),
        ("host", text(&target.host)),
        ("weight", target.weight.into()),
        ("priority", target.priority.into()),
        ("tags", target.tags.iter().map(text).collect()),
        ("metadata", metadata.collect()),
    ];
    let port = target.port.map(|port| ("port", port.into()));
    fields.into_iter().chain(port).collect()
}

impl Inputs {
    fn add(&mut self, query: Query, answer: Answer, foreign: &[String]) {
        let text_of = |key: &str, text: &str| {
            let is_foreign = foreign.iter().any(|prefix| key.starts_with(prefix));
            if is_foreign {
                foreign::marked(text)
            } else {
                text.to_owned()
            }
        };
        let name = match &query {
            Query::Key(name) | Query::Keys(name) => name.as_str(),
            Query::Service { .. } | Query::Services => "",
        };
        let value = match answer {
            Answer::Instances(instances) => Ok(instances.iter().map(instance).collect()),
            Answer::Absent { similar } => {
                self.absent.insert(query.clone(), similar);
                Ok(Vec::<Value>::new().into())
            }
            Answer::Names(names) => Ok(names.iter().map(|name| foreign::marked(name)).collect()),
            Answer::Value(value) => Ok(value.map(|value| text_of(name, &value)).into()),
            Answer::Values(values) => Ok(Value::from_iter(values.iter().map(|(rest, value)| {
                let key = format!("{name}{rest}");
                (text_of(&key, rest), text_of(&key, value))
            }))),
            unreadable => Err(unreadable.fault(&query).unwrap_or_default()),
        };
        self.answers.insert(query, value);
    }
}

impl SharedInputs {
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

    fn key(&self, query: Query, default: Option<Value>) -> Result<Value, Error> {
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
        if value.len() != Some(0) || allows_empty || Unknown::is_in(&value) {
            return Ok(value);
        }
        let advice = match (self.lock().absent.get(&query), &query) {
            (None, Query::Service { .. }) => return Ok(value),
            (Some(Some(similar)), _) => format!("did you mean {similar}?"),
            _ => "to accept that, pass allow_empty=true".to_owned(),
        };
        Err(invalid(format!("{query} {lack}; {advice}")))
    }
}

fn env(name: &str, default: Option<Value>) -> Result<Value, Error> {
    if name.starts_with(CONNECTION_VARIABLES) {
        return Err(invalid(format!(
            "{CONNECTION_VARIABLES} variables may hold credentials, so templates cannot read them"
        )));
    }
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

/// The default may be `none`, and may be named.
fn name_and_default(state: &State, all: &[Value]) -> Result<(String, Option<Value>), Error> {
    let (name, rest) = all.split_first().ok_or(ErrorKind::MissingArgument)?;
    strict::present(state, name)?;
    let name = name
        .as_str()
        .ok_or_else(|| invalid("a name must be text"))?;
    let default = match rest {
        [] => None,
        [named] if named.is_kwargs() => {
            let options = Kwargs::try_from(named.clone())?;
            let default = options.get("default")?;
            options.assert_all_used().map(|()| Some(default))?
        }
        [default] => Some(default.clone()),
        _ => return Err(ErrorKind::TooManyArguments.into()),
    };
    Ok((name_in(name)?, default))
}

fn name_in(text: &str) -> Result<String, Error> {
    if text.is_empty() {
        return Err(invalid("a key, prefix or service name is empty"));
    }
    Ok(foreign::plain(text).into_owned())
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
            (kind @ ErrorKind::UndefinedError, None) => match strict::last_undefined() {
                Some(name) => format!("{kind}: {name}"),
                None => kind.to_string(),
            },
            (ErrorKind::SyntaxError, _) if line.is_some_and(is_go) => {
                "syntax error: templates are Jinja, not Go's; see docs/develop/templates.md"
                    .to_owned()
            }
            (_, Some(detail)) if detail.contains("% operator on unsupported types string") => {
                "`%` does not format text; write `'%s:%d' | format(host, port)`".to_owned()
            }
            (ErrorKind::InvalidOperation, Some(detail)) => detail.to_owned(),
            (kind, Some(detail)) => format!("{kind}: {detail}"),
            (kind, None) => kind.to_string(),
        };
        Problem {
            line: error.line(),
            text: foreign::as_words(text.chars().take(PROBLEM_CHARS_MAX).collect()),
        }
    }
}
