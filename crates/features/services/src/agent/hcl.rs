//! Reads Consul's service files in HCL.

use hcl_edit::expr::{Expression, ObjectKey};
use hcl_edit::structure::{Body, Structure};
use serde_json::{Map, Value};

/// The parser recurses, so deeper brackets could overflow the stack. So could as many operators.
const DEPTH_MAX: usize = 16;
const OPERATORS_MAX: usize = 64;

/// Scalars become strings, as in the other formats.
pub(super) fn read(text: &str) -> Result<Value, String> {
    check_size(text)?;
    // The error's own text would quote the line, which may have a token.
    let body = hcl_edit::parser::parse_body(text).map_err(|why| {
        format!(
            "invalid HCL on line {}: {}; each attribute and inner block needs a line of its own",
            why.location().line(),
            why.message()
        )
    })?;
    object_of(&body)
}

/// Blocks with one name become a list.
fn object_of(body: &Body) -> Result<Value, String> {
    let mut fields = Map::new();
    for structure in body {
        let (name, value) = match structure {
            Structure::Attribute(it) => (it.key.as_str(), value_of(it.key.as_str(), &it.value)?),
            Structure::Block(it) if it.labels.is_empty() => {
                (it.ident.as_str(), object_of(&it.body)?)
            }
            Structure::Block(it) => {
                return Err(format!("the block {} takes no label", it.ident.as_str()));
            }
        };
        match fields.get_mut(name) {
            None => _ = fields.insert(name.to_owned(), value),
            Some(Value::Array(earlier)) => earlier.push(value),
            Some(earlier) => *earlier = Value::Array(vec![earlier.take(), value]),
        }
    }
    Ok(fields.into())
}

fn value_of(name: &str, expression: &Expression) -> Result<Value, String> {
    let wrong = || format!("{name} must be a plain value; put a text in quotes");
    Ok(match expression {
        Expression::Null(_) => Value::Null,
        Expression::Bool(it) => it.value().to_string().into(),
        Expression::Number(it) => it.value().to_string().into(),
        Expression::String(it) => it.as_str().into(),
        Expression::Array(items) => items
            .iter()
            .map(|it| value_of(name, it))
            .collect::<Result<_, _>>()?,
        Expression::Object(object) => {
            let mut fields = Map::new();
            for (key, value) in object {
                let key = match key {
                    ObjectKey::Ident(key) => key.as_str(),
                    ObjectKey::Expression(key) => key.as_str().ok_or_else(wrong)?,
                };
                fields.insert(key.to_owned(), value_of(key, value.expr())?);
            }
            fields.into()
        }
        Expression::StringTemplate(_) => {
            return Err(format!("{name} has a template; write $${{ for a plain ${{"));
        }
        _ => return Err(wrong()),
    })
}

/// Also counts the brackets in strings and comments, which errs on the safe side.
fn check_size(text: &str) -> Result<(), String> {
    let mut depth = 0_usize;
    for line in text.lines() {
        for byte in line.bytes() {
            match byte {
                b'{' | b'[' | b'(' => depth += 1,
                b'}' | b']' | b')' => depth = depth.saturating_sub(1),
                _ => {}
            }
            if depth > DEPTH_MAX {
                return Err(format!("it has more than {DEPTH_MAX} levels of brackets"));
            }
        }
        let code = line.split(['#']).next().unwrap_or_default();
        let outside_strings = code.split('"').step_by(2).flat_map(str::bytes);
        let operators = outside_strings.filter(|byte| b"!-+*?&|<>%".contains(byte));
        if !line.trim_start().starts_with(['/', '*']) && operators.count() > OPERATORS_MAX {
            return Err("it has an expression; a service file has only values".to_owned());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: &str = r#"# Two services.
service {
  name = "web"
  port = 80
  tags = ["a,b"]
  check {
    http   = "http://localhost/health"
    header = { Host = ["web"] }
  }
}
service { name = "db" }
"#;

    #[test]
    fn blocks_become_lists_and_an_error_quotes_no_value() {
        let document = read(SAMPLE).unwrap();
        assert_eq!(document["service"][0]["port"], "80");
        assert_eq!(document["service"][0]["check"]["header"]["Host"][0], "web");
        assert_eq!(document["service"][1]["name"], "db");

        let why = read("service {\n token = \"secret\" x\n}").unwrap_err();
        assert!(why.contains("line 2") && !why.contains("secret"), "{why}");
        for piece in ["[", "!", "a?"] {
            read(&format!("a = {}", piece.repeat(100_000))).unwrap_err();
        }
    }

    #[test]
    fn changed_hcl_is_read_or_rejected() {
        fuzz::target("hcl", &[SAMPLE.as_bytes()], |bytes| {
            let _ = read(&String::from_utf8_lossy(bytes));
        });
    }
}
