//! Parses a YAML document entry by entry. A scalar is its text, so `no` and `1.10` stay as written.

use std::io::Read;

use yaml::{Kind, Parser, Position};

use super::outline::Span;
use super::{BASE64_FIELD, Emit, Item, MAPPING, NESTED, NULL, Problem, check_value, hints};
use crate::files::limits::check_name;

const STRING_TAG: &str = "tag:yaml.org,2002:str";
const BINARY_TAG: &str = "tag:yaml.org,2002:binary";
/// libyaml also reports this position for an error in the encoding, wherever that is.
const START: Position = Position {
    line: 1,
    character: 1,
};

/// Returns the place of the last value, unless another document follows it.
pub(super) fn parse(input: impl Read, emit: Emit<'_>) -> Result<Option<Span>, Problem> {
    let mut reader = Reader {
        parser: Parser::from_reader(Box::new(input)),
        position: START,
        suspect_lines: Vec::new(),
        last_scalar: None,
    };
    let parsed = reader.stream(emit);
    let parsed = parsed.map(|()| reader.last_scalar);
    parsed.map_err(|problem| Problem {
        text: match reader.position {
            START => problem,
            Position { line, character } => format!("{problem}, at line {line} column {character}"),
        },
        lines: reader.suspect_lines,
    })
}

struct Reader<'a> {
    parser: Parser<'a>,
    /// Of the last event or error.
    position: Position,
    /// See [`Problem::lines`].
    suspect_lines: Vec<usize>,
    last_scalar: Option<Span>,
}

impl Reader<'_> {
    fn event(&mut self) -> Result<Kind, String> {
        let event = self.parser.event().map_err(|invalid| {
            self.position = invalid.place;
            // The mistake is often where the construct began, not where the parser gave up.
            let start = invalid.context.as_ref().map(|(_, start)| start.line);
            let line = invalid.place.line;
            self.suspect_lines = [start.unwrap_or(line), line - 1, line].into();

            let context = invalid
                .context
                .map(|(context, start)| format!(" {context} from line {}", start.line));
            format!(
                "invalid YAML: {}{}",
                invalid.problem,
                context.unwrap_or_default()
            )
        })?;
        self.position = event.start;
        if let Kind::Scalar { is_plain, .. } = event.kind {
            self.last_scalar = Some(Span {
                start: event.start,
                end: event.end,
                is_plain,
            });
        }

        // Aliases are refused, so an anchor can only be the first word of a text.
        if event.anchor.is_some() && matches!(event.kind, Kind::Scalar { .. }) {
            let why =
                "anchors and aliases are not supported; put text that begins with & in quotes";
            return Err(why.to_owned());
        }
        Ok(event.kind)
    }

    fn stream(&mut self, emit: Emit<'_>) -> Result<(), String> {
        let mut has_mapping = false;
        loop {
            match self.event()? {
                Kind::StreamEnd => return Ok(()),
                Kind::DocumentStart | Kind::Other => {}
                // An empty document, such as the one after a final `---`.
                Kind::Scalar { text, .. } if text.is_empty() => self.last_scalar = None,
                _ if has_mapping => return Err("expected only one document".to_owned()),
                Kind::MappingStart => {
                    has_mapping = true;
                    self.mapping(emit)?;
                }
                _ => {
                    self.suspect_lines.push(self.position.line);
                    return Err(format!("expected {MAPPING}"));
                }
            }
        }
    }

    fn mapping(&mut self, emit: Emit<'_>) -> Result<(), String> {
        loop {
            let event = self.event()?;
            if let Kind::Scalar { text, .. } = &event {
                check_name(text)?;
            }
            match event {
                Kind::Other => return Ok(()),
                // An indentation or a separator from a web page would become part of the name.
                Kind::Scalar { text, is_plain, .. }
                    if is_plain && hints::has_false_space(&text) =>
                {
                    self.suspect_lines.push(self.position.line);
                    return Err(format!("the name {text:?} needs quotes"));
                }
                Kind::Scalar { text, tag, .. }
                    if tag.as_deref().is_none_or(|tag| tag == STRING_TAG) =>
                {
                    emit(self.value(&text)?)?
                }
                _ => return Err("a name must be text; put it in quotes".to_owned()),
            }
        }
    }

    fn value(&mut self, name: &str) -> Result<Item, String> {
        let problem = match self.event()? {
            Kind::Scalar {
                text,
                tag,
                is_plain,
            } => match tag.as_deref() {
                None if is_plain && matches!(&*text, "" | "~" | "null" | "Null" | "NULL") => NULL,
                None | Some(STRING_TAG) => {
                    check_value(name, text.as_bytes())?;
                    return Ok(Item::text(name, text));
                }
                Some(BINARY_TAG) => return Item::encoded(name, &text),
                Some(_) => "has an unsupported tag; put text that begins with ! in quotes",
            },
            Kind::Alias => {
                "has an alias; repeat the value, or put text that begins with * in quotes"
            }
            Kind::MappingStart => {
                if matches!(self.event()?, Kind::Scalar { text, .. } if text == BASE64_FIELD)
                    && let Kind::Scalar { text, .. } = self.event()?
                    && matches!(self.event()?, Kind::Other)
                {
                    return Item::encoded(name, &text);
                }
                NESTED
            }
            _ => NESTED,
        };
        Err(format!("{name:?} {problem}"))
    }
}
