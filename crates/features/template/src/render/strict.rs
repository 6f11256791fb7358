//! Extends "an undefined value is an error" to the places where MiniJinja lets one pass: the filters
//! that take an attribute's name as text, and the printing of a null or a function.

use minijinja::value::{Kwargs, Rest, ValueKind};
use minijinja::{Environment, Error, ErrorKind, State, Value, escape_formatter, filters};

use super::invalid;

pub(super) fn add_to(environment: &mut Environment<'_>) {
    // The name, the built-in filter, and whether its first argument is the attribute.
    for (name, filter, is_positional) in [
        ("map", Value::from_function(filters::map), false),
        ("sort", Value::from_function(filters::sort), false),
        ("unique", Value::from_function(filters::unique), false),
        ("groupby", Value::from_function(filters::groupby), true),
        (
            "selectattr",
            Value::from_function(filters::selectattr),
            true,
        ),
        (
            "rejectattr",
            Value::from_function(filters::rejectattr),
            true,
        ),
    ] {
        environment.add_filter(name, move |state: &State, arguments: Rest<Value>| {
            check_attribute(&arguments, is_positional)?;
            filter.call(state, &arguments)
        });
    }

    environment.set_formatter(|output, state, value| match value.kind() {
        ValueKind::None => Err(invalid(
            "a null value cannot be printed; test it with `is none`",
        )),
        ValueKind::Plain => Err(invalid("a function cannot be printed; call it with ()")),
        _ => escape_formatter(output, state, value),
    });
}

/// Fails if an item lacks the attribute, unless the template provides for that.
fn check_attribute(arguments: &[Value], is_positional: bool) -> Result<(), Error> {
    let [items, rest @ ..] = arguments else {
        return Ok(());
    };
    let options = rest.last().filter(|last| last.is_kwargs());
    let options = options.cloned().map(Kwargs::try_from).transpose()?;
    let named = options
        .as_ref()
        .and_then(|options| options.peek("attribute").ok());
    let attribute = named.or(rest.first().filter(|_| is_positional).cloned());
    let test = rest.get(1).and_then(Value::as_str);
    let is_optional = options.is_some_and(|options| options.has("default"))
        || matches!(test, Some("defined" | "undefined"));
    let Some(paths) = attribute
        .as_ref()
        .and_then(Value::as_str)
        .filter(|_| !is_optional)
    else {
        return Ok(());
    };

    for item in items.try_iter()? {
        if let Some(path) = paths.split(',').find(|path| !has_path(&item, path.trim())) {
            let text = format!("an item has no attribute {path:?}");
            return Err(Error::new(ErrorKind::UndefinedError, text));
        }
    }
    Ok(())
}

fn has_path(item: &Value, path: &str) -> bool {
    let found = path
        .split('.')
        .try_fold(item.clone(), |value, part| match part.parse() {
            Ok(index) => value.get_item_by_index(index),
            Err(_) => value.get_attr(part),
        });
    found.is_ok_and(|value| !value.is_undefined())
}
