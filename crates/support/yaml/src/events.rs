//! The events of libyaml, with positions. etcd's parser is a port of the same library.
//!
//! The crates above libyaml hide what the rules of YAML 1.1 and our messages need: whether a scalar
//! has quotes, and where it stands. This module has all calls of it.
#![allow(unsafe_code)]

use std::ffi::{CStr, c_void};
use std::io::{self, Read};
use std::mem::MaybeUninit;

// Each call through the short name still stands in an `unsafe` block.
#[allow(clippy::unsafe_removed_from_name)]
use libyaml_rs as sys;

/// Position in a file. Both numbers count from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub line: usize,
    pub character: usize,
}

impl Position {
    /// `line 3 of FILE, character 7`.
    pub fn in_file(self, path: &str) -> String {
        format!("line {} of {path}, character {}", self.line, self.character)
    }
}

pub struct Event {
    pub kind: Kind,
    pub start: Position,
    pub end: Position,
    /// The anchor that a value defines, or that an alias names.
    pub anchor: Option<String>,
}

#[derive(PartialEq, Eq)]
pub enum Kind {
    DocumentStart,
    Alias,
    Scalar {
        text: String,
        tag: Option<String>,
        is_plain: bool,
    },
    SequenceStart,
    MappingStart,
    StreamEnd,
    /// The start of the stream, or the end of a document, sequence or mapping.
    Other,
}

/// Why a text is not YAML.
#[derive(Debug)]
pub struct Invalid {
    pub place: Position,
    pub problem: Problem,
    /// What was being read, and where it began.
    pub context: Option<(String, Position)>,
}

/// A mistake in a text, in etcd's wording. The parser itself reports only [`Problem::Other`].
#[derive(Debug, thiserror::Error)]
pub enum Problem {
    #[error("exceeded max depth of {0}")]
    TooDeep(usize),
    #[error("unknown anchor '{0}' referenced")]
    UnknownAnchor(String),
    #[error("invalid map key")]
    KeyNotScalar,
    #[error("map merge requires map or sequence of maps as the value")]
    MergeNotMapping,
    #[error("{0}")]
    Other(String),
}

pub struct Parser<'a> {
    /// Initialized, and never moved: it points to itself.
    state: *mut sys::yaml_parser_t,
    /// Owned. `state` points to it as well.
    input: *mut Input<'a>,
}

struct Input<'a> {
    reader: Box<dyn Read + 'a>,
    error: Option<io::Error>,
}

impl<'a> Parser<'a> {
    pub fn new(input: &'a str) -> Self {
        Parser::from_reader(Box::new(input.as_bytes()))
    }

    /// Reads only as far as the next event requires.
    pub fn from_reader(reader: Box<dyn Read + 'a>) -> Self {
        let input = Box::into_raw(Box::new(Input {
            reader,
            error: None,
        }));
        let state = Box::into_raw(Box::<sys::yaml_parser_t>::new_uninit()).cast();
        // SAFETY: the first call initializes `state`. It can't fail, because the library ends the
        // process when memory runs out. `input` is freed after `state`.
        unsafe {
            let _ = sys::yaml_parser_initialize(state);
            sys::yaml_parser_set_input(state, fill, input.cast());
        }
        Parser { state, input }
    }

    /// The next event. After the end or an error it is [`Kind::StreamEnd`].
    pub fn event(&mut self) -> Result<Event, Invalid> {
        let mut raw = MaybeUninit::<sys::yaml_event_t>::uninit();
        // SAFETY: `state` is initialized. A call that succeeds initializes `raw`, which is copied
        // before it is freed. One that fails leaves static texts or null in the parser.
        unsafe {
            if sys::yaml_parser_parse(self.state, raw.as_mut_ptr()).fail {
                let failed = &*self.state;
                let context = text(failed.context.cast());
                return Err(Invalid {
                    place: place(failed.problem_mark),
                    problem: Problem::Other(match &(*self.input).error {
                        Some(error) => error.to_string(),
                        None => text(failed.problem.cast()).unwrap_or_default(),
                    }),
                    context: context.map(|context| (context, place(failed.context_mark))),
                });
            }
            let event = copy(raw.assume_init_ref());
            sys::yaml_event_delete(raw.as_mut_ptr());
            Ok(event)
        }
    }
}

impl Drop for Parser<'_> {
    fn drop(&mut self) {
        // SAFETY: `from_reader` has allocated and initialized both, and nothing uses them later.
        unsafe {
            sys::yaml_parser_delete(self.state);
            drop(Box::from_raw(
                self.state.cast::<MaybeUninit<sys::yaml_parser_t>>(),
            ));
            drop(Box::from_raw(self.input));
        }
    }
}

/// The read handler of libyaml. Returns 1 on success.
///
/// # Safety
/// `input` points to an [`Input`], `buffer` has room for `size` bytes, and `length` is writable.
unsafe fn fill(input: *mut c_void, buffer: *mut u8, size: u64, length: *mut u64) -> i32 {
    // SAFETY: the caller's promise. The buffer is initialized before it becomes a slice.
    unsafe {
        let input = &mut *input.cast::<Input<'_>>();
        buffer.write_bytes(0, size as usize);
        let buffer = std::slice::from_raw_parts_mut(buffer, size as usize);
        match input.reader.read(buffer) {
            Ok(read) => length.write(size.min(read as u64)),
            Err(error) => input.error = Some(error),
        }
        i32::from(input.error.is_none())
    }
}

/// # Safety
/// The parser has made `raw`, and it is not freed yet.
unsafe fn copy(raw: &sys::yaml_event_t) -> Event {
    // SAFETY: the type says which field of the union is set. A scalar has `length` bytes.
    let (kind, anchor) = unsafe {
        match raw.type_ {
            sys::YAML_DOCUMENT_START_EVENT => (Kind::DocumentStart, None),
            sys::YAML_ALIAS_EVENT => (Kind::Alias, text(raw.data.alias.anchor)),
            sys::YAML_SCALAR_EVENT => {
                let scalar = &raw.data.scalar;
                let bytes = std::slice::from_raw_parts(scalar.value, scalar.length as usize);
                let kind = Kind::Scalar {
                    text: String::from_utf8_lossy(bytes).into_owned(),
                    tag: text(scalar.tag),
                    is_plain: scalar.style == sys::YAML_PLAIN_SCALAR_STYLE,
                };
                (kind, text(scalar.anchor))
            }
            sys::YAML_SEQUENCE_START_EVENT => {
                (Kind::SequenceStart, text(raw.data.sequence_start.anchor))
            }
            sys::YAML_MAPPING_START_EVENT => {
                (Kind::MappingStart, text(raw.data.mapping_start.anchor))
            }
            sys::YAML_STREAM_END_EVENT | sys::YAML_NO_EVENT => (Kind::StreamEnd, None),
            _ => (Kind::Other, None),
        }
    };
    Event {
        kind,
        start: place(raw.start_mark),
        end: place(raw.end_mark),
        anchor,
    }
}

/// # Safety
/// `pointer` is null, or points to bytes that end with a zero.
unsafe fn text(pointer: *const u8) -> Option<String> {
    // SAFETY: the caller's promise.
    let text = (!pointer.is_null()).then(|| unsafe { CStr::from_ptr(pointer.cast()) })?;
    Some(text.to_string_lossy().into_owned())
}

fn place(mark: sys::yaml_mark_t) -> Position {
    Position {
        line: mark.line as usize + 1,
        character: mark.column as usize + 1,
    }
}
