//! All keys in one JSON or YAML file: a flat mapping from names to values.

mod consul;
mod hints;
mod json;
mod outline;
mod writer;
mod yaml;

use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use encoding_rs::{Encoding, UTF_8};
use encoding_rs_rw::{DecodingReader, MalformedError};

pub(super) use self::outline::{Continuation, END_LINE, Outline};
pub(super) use self::writer::Writer;
use super::label::Label;
use super::limits::{self, EntryMeter};
use super::source::{Collector, Kind, without_root};
use crate::error::{Error, Result};
use crate::temporary::{Input, Temporary};

/// The only field of an encoded value.
const BASE64_FIELD: &str = "base64";
/// Begins an encoded name, if the value is encoded too.
const BASE64_NAME: &str = "base64:";

/// JSON has no comments, so this extended attribute of the file has the label.
const LABEL_ATTRIBUTE: &str = "user.quorate.export";
const LABEL_BYTES_MAX: usize = 4096;

const MAPPING: &str = "a mapping from names to values";
const NESTED: &str =
    "has a nested value; write it as one string, or use flat names such as \"db/host\"";
const NULL: &str = "has no value; write \"\" for an empty one, or put the text in quotes";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Json,
    Yaml,
}

impl Format {
    /// The format of an existing or future path. `None` is a directory.
    pub(super) fn of(path: &Path) -> Result<Option<Format>> {
        if path.is_dir() || path.as_os_str().as_encoded_bytes().ends_with(b"/") {
            return Ok(None);
        }
        let format = Format::of_name(path);
        if path.exists() && (format.is_none() || !path.is_file()) {
            let problem = "expected a directory, or a file that ends in .json, .yaml or .yml";
            return Err(Error::invalid(path, problem));
        }
        Ok(format)
    }

    pub(super) fn of_name(name: &Path) -> Option<Format> {
        match name.extension()?.to_ascii_lowercase().to_str()? {
            "json" => Some(Format::Json),
            "yaml" | "yml" => Some(Format::Yaml),
            _ => None,
        }
    }
}

/// An entry of a document.
enum Item {
    Named {
        name: Vec<u8>,
        value: Vec<u8>,
    },
    /// From `etcdctl get -w json`, where keys include their prefix.
    Absolute {
        key: Vec<u8>,
        value: Vec<u8>,
        has_lease: bool,
    },
    /// From Consul, where keys include their prefix, but no leading slash.
    Consul {
        key: Vec<u8>,
        value: Vec<u8>,
        has_flags: bool,
        has_session: bool,
    },
}

/// The reason that a document cannot be read.
struct Problem {
    text: String,
    /// The lines that may have caused a syntax error.
    lines: Vec<usize>,
}

/// Receives the entries. The parser adds the position to an error.
type Emit<'a> = &'a mut dyn FnMut(Item) -> Result<(), String>;

impl Item {
    fn text(name: &str, value: String) -> Item {
        Item::Named {
            name: name.into(),
            value: value.into(),
        }
    }

    fn encoded(name: &str, value: &str) -> Result<Item, String> {
        Ok(Item::Named {
            name: match name.strip_prefix(BASE64_NAME) {
                Some(encoded) => from_base64(name, encoded)?,
                None => name.into(),
            },
            value: from_base64(name, value)?,
        })
    }
}

/// Accepts line breaks, which the `base64` command writes.
fn from_base64(name: &str, text: &str) -> Result<Vec<u8>, String> {
    limits::check_name(name)?;
    let value = STANDARD
        .decode(text)
        .or_else(|_| STANDARD.decode(String::from_iter(text.split_ascii_whitespace())))
        .map_err(|_| format!("{name:?} has invalid base64"))?;
    check_value(name, &value)?;
    Ok(value)
}

fn check_value(name: &str, value: &[u8]) -> Result<(), String> {
    limits::check_value(value).map_err(|limit| format!("{name:?} is too large; {limit}"))
}

/// Adds the keys of a document, with `parent` before their names.
pub(super) fn read(
    path: &Path,
    format: Format,
    parent: &[u8],
    keys: &mut Collector<'_>,
) -> Result<()> {
    let file = File::open(path).map_err(Error::file("read", path))?;
    parse(Box::new(file), path, format, parent, keys)
}

/// As [`read`], for content that is open. Errors name `path`.
pub(super) fn parse(
    content: Box<dyn Input>,
    path: &Path,
    format: Format,
    parent: &[u8],
    keys: &mut Collector<'_>,
) -> Result<()> {
    let failed = Error::file("read", path);
    let mut input = as_utf8(content, keys.scratch).map_err(failed)?;
    if let Some(problem) = hints::of_start(input.fill_buf().map_err(failed)?, format) {
        return Err(Error::invalid(path, problem));
    }

    let meter = EntryMeter::default();
    let mut emit = |item| {
        meter.finish_entry();
        add(item, parent, keys)
    };
    let parsed = match format {
        // This parser reads single bytes.
        Format::Json => {
            json::parse(BufReader::new(meter.reader(&mut input)), &mut emit).map(|()| None)
        }
        Format::Yaml => yaml::parse(meter.reader(&mut input), &mut emit),
    };
    meter.check().map_err(|why| Error::invalid(path, why))?;
    let last = parsed.map_err(|Problem { text, lines }| {
        let hint = hints::of_lines(&mut input, &lines).unwrap_or_default();
        Error::invalid(path, text + &hint)
    })?;

    if format == Format::Yaml {
        keys.outline = Outline::read(&mut input, last).map_err(failed)?;
    }
    Ok(())
}

/// The label of the document, if an export has written it.
pub(super) fn label(path: &Path, format: Format) -> Result<Option<Label>> {
    if format == Format::Json {
        let mut line = [0; LABEL_BYTES_MAX];
        let length = rustix::fs::getxattr(path, LABEL_ATTRIBUTE, &mut line[..]);
        return Ok(length.ok().and_then(|length| Label::parse(&line[..length])));
    }

    let outline = File::open(path).and_then(|file| Outline::read(&mut BufReader::new(file), None));
    Ok(outline.map_err(Error::file("read", path))?.label)
}

fn add(item: Item, parent: &[u8], keys: &mut Collector<'_>) -> Result<(), String> {
    let mut placement = keys.placement;
    let mut is_folder = false;
    let (key, value, has_lease) = match item {
        Item::Named { name, value } => {
            let name = [parent, &name].concat();
            let added = keys.add_value(placement.relative(&name)?, &value);
            return added.map_err(|why| why.to_string());
        }
        Item::Absolute {
            key,
            value,
            has_lease,
        } => (key, value, has_lease),
        Item::Consul {
            key,
            value,
            has_flags,
            has_session,
        } => {
            // Consul stores a folder as an empty key.
            is_folder = key.ends_with(b"/") && value.is_empty();
            if has_flags && !is_folder {
                keys.flagged.add(&key);
            }
            if !key.starts_with(b"/") {
                placement.prefix = without_root(placement.prefix);
            }
            (key, value, has_session)
        }
    };

    keys.kind = Kind::Dump;
    if has_lease {
        keys.leased.add(&key);
    }
    let name = placement.of_complete(&key);
    let added = if has_lease || is_folder {
        name.map_or(Ok(()), |name| keys.leave_out(name, false))
    } else {
        keys.add_value(name?, &value)
    };
    added.map_err(|why| why.to_string())
}

/// Skips a byte order mark. UTF-16, which PowerShell writes, is converted in a temporary file.
fn as_utf8(
    content: Box<dyn Input>,
    scratch: Option<&Path>,
) -> io::Result<BufReader<Box<dyn Input>>> {
    let mut input = BufReader::new(content);
    let (encoding, mark) = Encoding::for_bom(input.fill_buf()?).unwrap_or((UTF_8, 0));
    input.consume(mark);
    // The parsers reject invalid UTF-8 themselves, and report its line.
    if encoding == UTF_8 {
        return Ok(input);
    }

    let mut text = DecodingReader::new(input, encoding.new_decoder_without_bom_handling());
    let mut output = Temporary::new(scratch)?;
    io::copy(&mut text, &mut output).map_err(|why| match MalformedError::wrapped_in(&why) {
        Some(_) => io::Error::other("invalid UTF-16"),
        None => why,
    })?;

    Ok(BufReader::new(output.reader()?))
}

#[cfg(test)]
mod tests {
    use super::{Format, Outline, hints, json, yaml};

    #[test]
    fn changed_documents_cause_no_panic() {
        let samples: [&[u8]; 4] = [
            br#"{"a": "b\n", "count": 1, "base64:/w==": {"base64": "eA=="}}"#,
            br#"{"header": {"revision": 2}, "kvs": [{"key": "YQ==", "lease": 7}], "more": false}"#,
            br#"[{"key": "a/", "flags": 0}, {"Key": "b", "Flags": 1, "Value": "eA=="}]"#,
            b"---\na: no\nb: |\n  text\n? c\n: {base64: eA==}\nd: !!binary eA==\n",
        ];
        fuzz::target("key-documents", &samples, |input| {
            hints::of_start(input, Format::Yaml);
            hints::of_lines(&mut std::io::Cursor::new(input), &[1, 3]);
            let _ = json::parse(input, &mut |_| Ok(()));
            let last = yaml::parse(input, &mut |_| Ok(())).ok().flatten();
            Outline::read(&mut std::io::Cursor::new(input), last).unwrap();
        });
    }
}
