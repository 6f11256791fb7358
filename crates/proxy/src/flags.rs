//! Mistakes in the command lines of the gateway and the gRPC proxy.

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// A wrong argument in the words of etcd's library.
pub fn text_of(error: &clap::Error) -> String {
    let text = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => text.clone(),
        _ => String::new(),
    };
    let flag = text(ContextKind::InvalidArg);
    let flag = flag.split([' ', '=', '[']).next().unwrap_or_default();
    match error.kind() {
        ErrorKind::UnknownArgument if flag.starts_with("--") => format!("unknown flag: {flag}"),
        ErrorKind::UnknownArgument => {
            let letter = flag.chars().nth(1).unwrap_or('-');
            format!("unknown shorthand flag: {letter:?} in {flag}")
        }
        ErrorKind::InvalidValue if text(ContextKind::InvalidValue).is_empty() => {
            format!("flag needs an argument: {flag}")
        }
        ErrorKind::ValueValidation | ErrorKind::InvalidValue => {
            let source = std::error::Error::source(error);
            let why = source.map_or_else(|| "invalid syntax".to_owned(), ToString::to_string);
            let value = text(ContextKind::InvalidValue);
            format!("invalid argument {value:?} for {flag:?} flag: {why}")
        }
        _ => {
            let said = error.to_string();
            let first = said.lines().next().unwrap_or_default();
            first.trim_start_matches("error: ").to_owned()
        }
    }
}
