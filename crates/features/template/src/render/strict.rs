//! The rules that make a mistake an error: an undefined value or a null is never used as if it were
//! something else, and text is no number and no boolean. No message quotes a value.

use std::cell::RefCell;
use std::cmp::Ordering;

use minijinja::value::ValueKind;
use minijinja::{Environment, Error, ErrorKind, State, Value, filters, tests};

use super::formats::Digits;
use super::{Unknown, foreign, invalid};

pub(super) const CONDITION: &str = "<condition>";
pub(super) const ITEM: &str = "<item>";
pub(super) const NOTE: &str = "<note>";
pub(super) const NUMBER: &str = "<number>";
pub(super) const PRESENT: &str = "<present>";
pub(super) const PRINTABLE: &str = "<printable>";

/// The beginning of the error for a null.
pub(super) const NULL: &str = "a null value cannot be used";

pub(super) type Rule = fn(&State<'_, '_>, &Value) -> Result<(), Error>;

thread_local! {
    /// The last expressions that were undefined, and null. Such values cannot carry a name.
    static LAST: RefCell<[Option<Value>; 2]> = const { RefCell::new([None, None]) };
}

pub(super) fn add_to(environment: &mut Environment<'_>) {
    LAST.take();
    let rules: [(_, Rule); 4] = [
        (CONDITION, condition),
        (NUMBER, operand),
        (PRESENT, present),
        (PRINTABLE, printable),
    ];
    for (name, rule) in rules {
        environment.add_filter(name, move |state: &State, value: &Value| {
            rule(state, value).map(|()| value.clone())
        });
    }
    environment.set_formatter(|output, state, value| {
        printable(state, value)?;
        minijinja::escape_formatter(output, state, value)
    });
    environment.add_filter(NOTE, |value: &Value, name: &Value| {
        if value.is_undefined() || value.is_none() {
            LAST.with_borrow_mut(|last| last[usize::from(value.is_none())] = Some(name.clone()));
        }
        value.clone()
    });
    environment.add_filter(ITEM, |state: &State, container: &Value, key: &Value| {
        present(state, key)?;
        item(container, key)
    });
    environment.add_test(CONDITION, |state: &State, value: &Value| {
        condition(state, value).map(|()| value.is_true())
    });

    for name in ["==", "eq", "equalto"] {
        environment.add_test(name, equal);
    }
    for name in ["!=", "ne"] {
        environment.add_test(name, |state: &State, a: &Value, b: &Value| {
            equal(state, a, b).map(|is_equal| !is_equal)
        });
    }
    for (names, accepts) in [
        ("< lt lessthan", Ordering::is_lt as fn(Ordering) -> bool),
        ("<= le", Ordering::is_le),
        ("> gt greaterthan", Ordering::is_gt),
        (">= ge", Ordering::is_ge),
    ] {
        for name in names.split(' ') {
            environment.add_test(name, move |state: &State, a: &Value, b: &Value| {
                order(state, a, b).map(accepts)
            });
        }
    }
    environment.add_test("in", is_in);
    environment.add_test(
        "contains",
        |state: &State, container: &Value, value: &Value| is_in(state, value, container),
    );
}

/// The expression that an error about an undefined value concerns.
pub(super) fn last_undefined() -> Option<String> {
    LAST.with_borrow(|[name, _]| name.as_ref().map(Value::to_string))
}

/// The result of `a if b` without `else` is undefined too, but stands for empty text.
pub(super) fn defined(state: &State<'_, '_>, value: &Value) -> Result<(), Error> {
    if value.is_undefined() {
        filters::string(state, value)?;
    }
    Ok(())
}

pub(super) fn present(state: &State<'_, '_>, value: &Value) -> Result<(), Error> {
    if !value.is_none() {
        return defined(state, value);
    }
    let name = LAST.with_borrow(|[_, name]| name.as_ref().map(|name| format!(": {name}")));
    Err(invalid(format!(
        "{NULL}{}; test it with `is none`",
        name.unwrap_or_default()
    )))
}

/// Applies a rule to a value and to everything in it.
pub(super) fn throughout(state: &State<'_, '_>, value: &Value, rule: Rule) -> Result<(), Error> {
    throughout_at(state, value, rule, 0)
}

fn throughout_at(
    state: &State<'_, '_>,
    value: &Value,
    rule: Rule,
    depth: u32,
) -> Result<(), Error> {
    /// A namespace can contain itself.
    const DEPTH_MAX: u32 = 500;

    rule(state, value)?;
    if depth > DEPTH_MAX {
        return Err(invalid("a value is nested too deeply"));
    }
    let inner = |item: &Value| {
        if item.is_none() && value.kind() == ValueKind::Seq {
            LAST.with_borrow_mut(|[_, name]| _ = name.get_or_insert("an item of a list".into()));
        }
        throughout_at(state, item, rule, depth + 1)
    };
    match value.kind() {
        ValueKind::Seq | ValueKind::Iterable => value.try_iter()?.try_for_each(|item| inner(&item)),
        ValueKind::Map if !Unknown::is_in(value) => value.try_iter()?.try_for_each(|key| {
            rule(state, &key)?;
            inner(&value.get_item(&key)?)
        }),
        _ => Ok(()),
    }
}

pub(super) fn printable(state: &State<'_, '_>, value: &Value) -> Result<(), Error> {
    throughout(state, value, |state, value| {
        if value.kind() == ValueKind::Plain && !Digits::is_in(value) {
            return Err(invalid("a function cannot be printed; call it with ()"));
        }
        present(state, value)
    })
}

/// The meaning of a text as a switch, if it has one.
pub(super) fn as_switch(text: &str) -> Option<bool> {
    match foreign::plain(text).trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

fn is_numeral(value: &Value) -> bool {
    let is_number = |text: &str| text.trim().parse().is_ok_and(f64::is_finite);
    (value.as_str()).is_some_and(|text| is_number(&foreign::plain(text)))
}

fn no_number() -> Error {
    invalid("text is used as a number; convert it with `| int` or `| float`")
}

fn condition(state: &State<'_, '_>, value: &Value) -> Result<(), Error> {
    let is_off = |text: &str| text.len() < 32 && as_switch(text) == Some(false);
    if value.as_str().is_some_and(is_off) {
        return Err(invalid(
            "a text that means false is used as a condition; convert it with `| bool`, or test it \
             with `!= \"\"`",
        ));
    }
    defined(state, value)
}

/// Other text may be repeated.
fn operand(state: &State<'_, '_>, value: &Value) -> Result<(), Error> {
    if is_numeral(value) {
        return Err(no_number());
    }
    present(state, value)
}

pub(super) fn number(state: &State<'_, '_>, value: &Value) -> Result<(), Error> {
    if value.kind() == ValueKind::String {
        return Err(no_number());
    }
    present(state, value)
}

/// Text may differ from a number or a boolean only if it does not look like one.
pub(super) fn equal(state: &State<'_, '_>, a: &Value, b: &Value) -> Result<bool, Error> {
    for (one, other) in [(a, b), (b, a)] {
        defined(state, one)?;
        match other.kind() {
            ValueKind::Number if is_numeral(one) => return Err(no_number()),
            ValueKind::Bool if one.as_str().and_then(as_switch).is_some() => {
                return Err(invalid(
                    "text is compared with a boolean; convert it with `| bool`",
                ));
            }
            _ => {}
        }
    }
    Ok(match (a.as_str().zip(b.as_str()), a.kind(), b.kind()) {
        (Some((a, b)), ..) => foreign::plain(a) == foreign::plain(b),
        (None, ValueKind::Seq, ValueKind::Seq) if a.len() == b.len() => {
            let mut pairs = a.try_iter()?.zip(b.try_iter()?);
            pairs.try_fold(true, |all, (a, b)| {
                equal(state, &a, &b).map(|one| all && one)
            })?
        }
        _ if Digits::is_in(a) && Digits::is_in(b) => a.to_string() == b.to_string(),
        _ => a == b,
    })
}

/// MiniJinja would order values of different kinds by their kinds.
pub(super) fn order(state: &State<'_, '_>, a: &Value, b: &Value) -> Result<Ordering, Error> {
    present(state, a)?;
    present(state, b)?;
    let kind = |value: &Value| match value.kind() {
        ValueKind::Bool => ValueKind::Number,
        ValueKind::Iterable => ValueKind::Seq,
        kind => kind,
    };
    match (kind(a), kind(b)) {
        _ if Unknown::is_in(a) || Unknown::is_in(b) => Ok(Ordering::Equal),
        _ if Digits::is_in(a) || Digits::is_in(b) => Err(invalid(
            "a number has too many digits to be compared; convert it with `| float`",
        )),
        (ValueKind::String, ValueKind::String) => {
            Ok(foreign::plain_value(a).cmp(&foreign::plain_value(b)))
        }
        (ValueKind::String, ValueKind::Number) | (ValueKind::Number, ValueKind::String) => {
            Err(no_number())
        }
        (one, other) if one == other => Ok(a.cmp(b)),
        (one, other) => Err(invalid(format!("cannot compare {one} with {other}"))),
    }
}

/// A lookup must not miss only because one key is a number, and the other one text.
pub(super) fn item(container: &Value, key: &Value) -> Result<Value, Error> {
    let found = foreign::item(container, key)?;
    let twin = match key.as_str() {
        _ if !found.is_undefined() => None,
        Some(text) => foreign::plain(text)
            .trim()
            .parse::<i64>()
            .ok()
            .map(Value::from),
        None => key.is_integer().then(|| key.to_string().into()),
    };
    match twin.map(|twin| container.get_item(&twin)).transpose()? {
        Some(other) if !other.is_undefined() => Err(invalid(
            "one key is text, and the other a number; convert it with `| int` or `| string`",
        )),
        _ => Ok(found),
    }
}

fn is_in(state: &State<'_, '_>, value: &Value, container: &Value) -> Result<bool, Error> {
    defined(state, value)?;
    present(state, container)?;
    match container.kind() {
        ValueKind::Map => Ok(!item(container, value)?.is_undefined()),
        ValueKind::Seq | ValueKind::Iterable => {
            for item in container.try_iter()? {
                if equal(state, value, &item)? {
                    return Ok(true);
                }
            }
            Ok(false)
        }
        ValueKind::String => {
            present(state, value)?;
            let [value, container] = [value, container].map(foreign::plain_value);
            tests::is_in(state, &value, &container)
        }
        kind => Err(Error::new(
            ErrorKind::InvalidOperation,
            format!("`in` needs text, a list or a mapping, not {kind}"),
        )),
    }
}
