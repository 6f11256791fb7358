//! Jinja's filters, tests, functions and methods, behind the rules of [`strict`]. The environment
//! starts empty, so a template can use none that is not listed here.

use minijinja::value::{Kwargs, Rest, ValueKind, from_args};
use minijinja::{Environment, Error, ErrorKind, State, Value, filters, functions, tests};
use minijinja_contrib::pycompat;

use super::formats::Digits;
use super::strict::{self, Rule};
use super::{Unknown, foreign, invalid};

/// Checks the arguments of a built-in, and calls it.
type Wrapper = fn(&State<'_, '_>, &Value, &[Value]) -> Result<Value, Error>;
type Conversion = fn(&State<'_, '_>, &Value) -> Result<Value, Error>;

macro_rules! table {
    ($module:ident: $($($name:ident $(as $alias:literal)?),+ => $wrapper:expr;)+) => {
        [$($((
            [stringify!($name) $(, $alias)?].into_iter().last().expect("a name"),
            Value::from_function($module::$name),
            $wrapper as Wrapper,
        ),)+)+]
    };
}

pub(super) fn add_to(environment: &mut Environment<'_>) {
    use minijinja_contrib::{filters as more_filters, globals as more_functions};

    let wrapped = |name: &'static str, builtin: Value, wrapper: Wrapper| {
        let named = move |why: Error| match (why.kind(), why.detail()) {
            (ErrorKind::UndefinedError | ErrorKind::OutOfFuel, _) | (_, Some(_)) => why,
            (kind, None) => Error::new(kind, format!("in {name}")),
        };
        move |state: &State, all: Rest<Value>| wrapper(state, &builtin, &all).map_err(named)
    };
    let filters = table! { filters:
        default, default as "d" => |state, builtin, arguments| builtin.call(state, arguments);
        capitalize, escape, escape as "e", format, indent, lower, pprint, safe, string,
            title, upper => printing;
        join => |state, builtin, all| printing(state, builtin, &of_attribute(state, all)?);
        sum => |state, builtin, all| arranging(state, builtin, &of_attribute(state, all)?);
        max, min => extreme;
        urlencode => quoting;
        lines, split, trim => cutting;
        abs, round => |state, builtin, all| {
            check(state, &all[..all.len().min(1)], strict::number)?;
            printing(state, builtin, all)
        };
        attr, first, last, length, length as "count" => peeking;
        batch, chain, dictsort, items, list, reverse, slice, zip => arranging;
        sort, unique => |state, builtin, all| ordering(state, builtin, all, None);
        groupby => |state, builtin, all| ordering(state, builtin, all, all.get(1));
        map => mapping;
        reject, select => |state, builtin, all| selecting(state, builtin, all, 1);
        rejectattr, selectattr => |state, builtin, all| selecting(state, builtin, all, 2);
    };
    for (name, builtin, wrapper) in filters.into_iter().chain(table! { more_filters:
        truncate => |state, builtin, all| match all {
            [text, length] if !length.is_kwargs() => {
                let options = Kwargs::from_iter([("length", length.clone())]);
                printing(state, builtin, &[text.clone(), options.into()])
            }
            _ => printing(state, builtin, all),
        };
    }) {
        environment.add_filter(name, wrapped(name, builtin, wrapper));
    }
    for (name, builtin, wrapper) in table! { tests:
        is_defined, is_undefined => |state, builtin, arguments| builtin.call(state, arguments);
        is_boolean, is_float, is_integer, is_integer as "is_int", is_iterable, is_mapping,
            is_none, is_number, is_safe, is_safe as "is_escaped", is_sameas, is_sequence, is_string
            => |state, builtin, all| checked(state, builtin, all, strict::defined);
        is_false, is_true => |state, builtin, all| {
            checked(state, builtin, all, |state, it| strict::equal(state, it, &true.into()).map(drop))
        };
        is_divisibleby, is_even, is_odd => calculating;
        is_endingwith, is_filter, is_lower, is_startingwith, is_test, is_upper => quoting;
    } {
        let test = wrapped(name, builtin, wrapper);
        environment.add_test(
            &name["is_".len()..],
            move |state: &State, all: Rest<Value>| test(state, all).map(|result| result.is_true()),
        );
    }
    let functions = table! { functions:
        range => calculating;
        debug, dict, namespace => |state, builtin, all| checked(state, builtin, all, strict::defined);
    };
    for (name, builtin, wrapper) in functions.into_iter().chain(table! { more_functions:
        cycler => |state, builtin, all| printing(state, builtin, &[all.to_vec().into()]);
        joiner => printing;
    }) {
        environment.add_function(name, wrapped(name, builtin, wrapper));
    }

    environment.add_filter("bool", to_bool);
    for (name, convert) in [("int", to_int as Conversion), ("float", to_float)] {
        environment.add_filter(name, move |state: &State, all: Rest<Value>| {
            check(state, &all, strict::present)?;
            let (value, default, options): (&Value, Option<Value>, Kwargs) = from_args(&all)?;
            let default = default.or(options.get("default")?);
            options.assert_all_used()?;
            convert(state, value).or_else(|why| default.ok_or(why))
        });
    }
    environment.add_filter("replace", |state: &State, all: Rest<Value>| {
        replace(state, &all)
    });
    environment.add_filter("raw", |state: &State, value: &Value| {
        strict::present(state, value).map(|()| foreign::plain_value(value))
    });
    environment.set_unknown_method_callback(call_method);
}

/// Applies a rule to each argument. A `default` may be anything.
pub(super) fn check(state: &State<'_, '_>, arguments: &[Value], rule: Rule) -> Result<(), Error> {
    for argument in arguments {
        if !argument.is_kwargs() {
            rule(state, argument)?;
            continue;
        }
        for name in argument.try_iter()? {
            let is_default = name.as_str() == Some("default");
            let rule = if is_default { strict::defined } else { rule };
            rule(state, &argument.get_item(&name)?)?;
        }
    }
    Ok(())
}

fn checked(state: &State, builtin: &Value, all: &[Value], rule: Rule) -> Result<Value, Error> {
    check(state, all, rule)?;
    builtin.call(state, all)
}

fn printing(state: &State, builtin: &Value, all: &[Value]) -> Result<Value, Error> {
    checked(state, builtin, all, strict::printable)
}

/// For a built-in whose result has no special character of its arguments.
fn quoting(state: &State, builtin: &Value, all: &[Value]) -> Result<Value, Error> {
    check(state, all, strict::printable)?;
    builtin.call(state, &plain(all))
}

fn plain(all: &[Value]) -> Vec<Value> {
    all.iter().map(foreign::plain_value).collect()
}

fn cutting(state: &State, builtin: &Value, all: &[Value]) -> Result<Value, Error> {
    cut(state, all, |plain| builtin.call(state, plain))
}

/// A null separator stands for white space.
fn cut(
    state: &State,
    all: &[Value],
    call: impl Fn(&[Value]) -> Result<Value, Error>,
) -> Result<Value, Error> {
    let (whole, rest) = all.split_first().ok_or(ErrorKind::MissingArgument)?;
    strict::printable(state, whole)?;
    check(state, rest, strict::defined)?;
    let text = without_quotes_for(whole, rest);
    let mut all = plain(all);
    if !foreign::has_marks(&text) {
        return call(&all);
    }
    all[0] = foreign::plain(&text).as_ref().into();
    Ok(foreign::remarked(&text, &call(&all)?))
}

/// Text is no longer quoted if these arguments can remove its quotes.
fn without_quotes_for(text: &Value, arguments: &[Value]) -> String {
    let has_quote = |it: &Value| {
        it.as_str()
            .is_some_and(|it| foreign::plain(it).contains(['"', '\\']))
    };
    match arguments.iter().any(has_quote) {
        true => foreign::unquoted(&text.to_string()),
        false => text.to_string(),
    }
}

fn calculating(state: &State, builtin: &Value, all: &[Value]) -> Result<Value, Error> {
    checked(state, builtin, all, strict::number)
}

fn items_of(value: &Value) -> impl Iterator<Item = Value> {
    let is_list = matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable);
    let items = is_list.then(|| value.try_iter().ok());
    items.flatten().into_iter().flatten()
}

fn arranging(state: &State, builtin: &Value, all: &[Value]) -> Result<Value, Error> {
    checked(state, builtin, all, |state, value| {
        strict::present(state, value)?;
        items_of(value).try_for_each(|item| strict::defined(state, &item))
    })
}

/// These must not take longer for a long list. Only one that is written out has undefined items.
fn peeking(state: &State, builtin: &Value, all: &[Value]) -> Result<Value, Error> {
    const WRITTEN_MAX: usize = 32;
    checked(state, builtin, all, |state, value| {
        strict::present(state, value)?;
        (items_of(value).take(WRITTEN_MAX)).try_for_each(|item| strict::defined(state, &item))
    })
}

fn option(all: &[Value], name: &str) -> Option<Value> {
    let options = Kwargs::try_from(all.last().filter(|last| last.is_kwargs())?.clone()).ok()?;
    options.has(name).then(|| options.peek(name).ok())?
}

/// The values of an attribute such as `metadata.zone`. Each item must have it.
fn attributes(items: &Value, path: &str) -> Result<Vec<Value>, Error> {
    let step = |value: Value, part: &str| match part.parse() {
        Ok(index) => value.get_item_by_index(index),
        Err(_) => value.get_attr(part),
    };
    let of = |item| {
        let found = path.trim().split('.').try_fold(item, step);
        found.ok().filter(|it| !it.is_undefined()).ok_or_else(|| {
            let text = format!("an item has no attribute {path:?}");
            Error::new(ErrorKind::UndefinedError, text)
        })
    };
    items.try_iter()?.map(of).collect()
}

/// With the option `attribute`, replaces the items with its values.
fn of_attribute(state: &State, all: &[Value]) -> Result<Vec<Value>, Error> {
    let (Some(path), [items, rest @ .., options]) = (option(all, "attribute"), all) else {
        return Ok(all.to_vec());
    };
    check(state, all, strict::present)?;
    if options.len() != Some(1) {
        return Err(ErrorKind::TooManyArguments.into());
    }
    Ok([&[attributes(items, &path.to_string())?.into()], rest].concat())
}

/// With the option `attribute`, the result is the first item that has that value.
fn extreme(state: &State, builtin: &Value, all: &[Value]) -> Result<Value, Error> {
    let values = of_attribute(state, all)?;
    let found = ordering(state, builtin, &values, None)?;
    if option(all, "attribute").is_none() {
        return Ok(found);
    }
    let mut pairs = items_of(&all[0]).zip(items_of(&values[0]));
    Ok(pairs
        .find(|(_, value)| *value == found)
        .map_or(found, |(item, _)| item))
}

fn ordering(
    state: &State,
    builtin: &Value,
    all: &[Value],
    positional: Option<&Value>,
) -> Result<Value, Error> {
    check(state, all, strict::present)?;
    let items = all.first().ok_or(ErrorKind::MissingArgument)?;
    let attribute = option(all, "attribute").or(positional.cloned());
    let columns = match attribute.as_ref().and_then(Value::as_str) {
        _ if option(all, "default").is_some() => Vec::new(),
        None => vec![items_of(items).collect()],
        Some(paths) => {
            (paths.split(',').map(|path| attributes(items, path))).collect::<Result<_, _>>()?
        }
    };
    for column in columns {
        (column.iter()).try_for_each(|value| strict::order(state, &column[0], value).map(drop))?;
    }
    builtin.call(state, all)
}

fn mapping(state: &State, builtin: &Value, all: &[Value]) -> Result<Value, Error> {
    check(state, &all[..all.len().min(2)], strict::present)?;
    if let Some(path) = option(all, "attribute").filter(|_| option(all, "default").is_none()) {
        attributes(&all[0], &path.to_string())?;
    }
    builtin.call(state, all)
}

/// `test_at` is the position of the test's name. The test checks the items and its own arguments.
fn selecting(
    state: &State,
    builtin: &Value,
    all: &[Value],
    test_at: usize,
) -> Result<Value, Error> {
    check(state, &all[..all.len().min(test_at + 1)], strict::present)?;
    check(state, all, strict::defined)?;
    let mut all = all.to_vec();
    if all.len() == test_at {
        all.push(strict::CONDITION.into());
    }
    if let (2, [items, path, test, ..]) = (test_at, &all[..])
        && !matches!(test.as_str(), Some("defined" | "undefined"))
    {
        attributes(items, &path.to_string())?;
    }
    builtin.call(state, &all)
}

fn replace(state: &State, all: &[Value]) -> Result<Value, Error> {
    check(state, all, strict::printable)?;
    let (texts, count) = match all {
        [texts @ .., count] if all.len() == 4 => (texts, i64::try_from(count.clone())?),
        _ => (all, -1),
    };
    let [whole, from, to] = texts else {
        return Err(invalid(
            "replace takes the old text, the new one, and optionally a count",
        ));
    };
    let whole = without_quotes_for(whole, std::slice::from_ref(from));
    let [from, to] = [from, to].map(Value::to_string);
    let count = count.try_into().unwrap_or(usize::MAX);
    Ok(foreign::replaced(&whole, &from, &to, count).into())
}

/// Python's methods of texts, lists and mappings.
fn call_method(state: &State, value: &Value, name: &str, rest: &[Value]) -> Result<Value, Error> {
    let call = |all: &[Value]| pycompat::unknown_method_callback(state, &all[0], name, &all[1..]);
    let all = [std::slice::from_ref(value), rest].concat();
    strict::present(state, value)?;
    match (value.kind(), name, rest) {
        _ if Unknown::is_in(value) => Ok(Value::from_object(Unknown)),
        (ValueKind::Map, "get", [key, default @ ..]) if default.len() < 2 => {
            check(state, rest, strict::defined)?;
            let found = Some(strict::item(value, key)?).filter(|it| !it.is_undefined());
            Ok(found.or(default.first().cloned()).into())
        }
        (ValueKind::Map, ..) => call(&all),
        (ValueKind::Seq, "count", [wanted]) => {
            let matches =
                items_of(value).map(|item| strict::equal(state, wanted, &item).map(u64::from));
            matches.sum::<Result<u64, _>>().map(Value::from)
        }
        (_, "isalnum" | "isalpha" | "isdigit" | "isnumeric" | "isspace", [])
            if value.as_str() == Some("") =>
        {
            Ok(false.into())
        }
        (_, "replace", _) => replace(state, &all),
        (_, "split" | "splitlines" | "strip" | "lstrip" | "rstrip", _) => cut(state, &all, call),
        _ => {
            check(state, &all, strict::printable)?;
            let result = call(&all)?;
            let is_text = result.kind() == ValueKind::String;
            if is_text {
                Ok(result)
            } else {
                call(&plain(&all))
            }
        }
    }
}

/// The text of a value that may spell a number, without the white space around it.
fn numeral(value: &Value) -> Option<String> {
    let is_text = value.kind() == ValueKind::String || Digits::is_in(value);
    is_text.then(|| foreign::plain(&value.to_string()).trim().to_owned())
}

/// Empty text is false.
fn to_bool(state: &State, value: &Value) -> Result<bool, Error> {
    strict::present(state, value)?;
    match value.as_str() {
        Some(text) if foreign::plain(text).trim().is_empty() => Ok(false),
        Some(text) => strict::as_switch(text)
            .ok_or_else(|| invalid("bool expects true, yes, on or 1, or false, no, off or 0")),
        None => Ok(value.is_true()),
    }
}

fn to_int(state: &State, value: &Value) -> Result<Value, Error> {
    /// Larger floats have lost digits.
    const EXACT_MAX: f64 = (1_u64 << 53) as f64;

    let Some(text) = numeral(value) else {
        return filters::int(state, value);
    };
    let truncated = || text.parse().ok().filter(|it: &f64| it.abs() < EXACT_MAX);
    let number = text.parse().ok().or_else(|| Some(truncated()? as i128));
    (number.map(Value::from))
        .ok_or_else(|| invalid("int expects a decimal number of at most 38 digits"))
}

fn to_float(state: &State, value: &Value) -> Result<Value, Error> {
    let Some(text) = numeral(value) else {
        return filters::float(state, value);
    };
    let number = text.parse().ok().filter(|it: &f64| it.is_finite());
    (number.map(Value::from)).ok_or_else(|| invalid("float expects a decimal number"))
}
