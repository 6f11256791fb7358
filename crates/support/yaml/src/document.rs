//! Parses YAML into a tree with positions, and resolves its anchors and merge keys.
//!
//! [`parse`] follows Go's library, as etcd does, and [`parse_untyped`] leaves the types of scalars
//! to its caller. Source: `go.yaml.in/yaml/v2`, `decode.go` and `resolve.go`; `sigs.k8s.io/yaml`,
//! which passes the result on as JSON.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use base64::Engine as _;
use go::{read_int, read_uint};

use crate::events::{Invalid, Kind, Parser, Position, Problem};

const TAG_PREFIX: &str = "tag:yaml.org,2002:";

/// The bounds of a document after its aliases are expanded.
#[derive(Clone, Copy)]
pub struct Limits {
    pub depth: usize,
    /// The number of bytes and nodes.
    pub size: usize,
}

/// Options need four levels.
const FILE_LIMITS: Limits = Limits {
    depth: 64,
    size: 2 << 20,
};

#[derive(Clone, Copy, PartialEq)]
enum Dialect {
    /// The scalars of YAML 1.1. The last of equal keys wins, even if a merge key supplies it.
    Go,
    /// Scalars are text. Equal keys are an error, and a mapping's own keys win over merged ones.
    Untyped,
}

/// A value. An alias is the node of its anchor.
#[derive(Debug)]
pub struct Node {
    pub place: Position,
    pub content: Content,
    /// Whether an alias names this node.
    pub is_aliased: Cell<bool>,
    size: usize,
    depth: usize,
}

#[derive(Debug)]
pub enum Content {
    Scalar(Scalar),
    Sequence(Vec<Rc<Node>>),
    /// The entries in the order in which they replace each other, with those of merge keys.
    Mapping(Vec<Entry>),
}

#[derive(Debug)]
pub struct Scalar {
    pub text: String,
    pub meaning: ScalarType,
    /// Whether it has neither quotes nor a tag, so that its text decides its type.
    pub is_implicit: bool,
    /// Whether it has a tag such as `!` or `!name`, which is not part of the text.
    pub has_local_tag: bool,
    /// Position of the first character, if the text appears verbatim on one line of the file.
    pub verbatim: Option<Position>,
}

/// The resolved type of a YAML scalar.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ScalarType {
    Null,
    Bool(bool),
    /// Also a number with a point or an exponent whose value is whole: JSON does not tell them apart.
    Integer(i128),
    /// The key `<<`.
    Merge,
    Text,
}

#[derive(Clone, Debug)]
pub struct Entry {
    pub key: String,
    /// Position of the key.
    pub place: Position,
    pub value: Rc<Node>,
    /// Whether it comes from a merge key.
    pub is_merged: bool,
}

/// The documents of a text. Only the first must be valid, because etcd reads no other. U+FFFD,
/// which stands for invalid bytes, is accepted only in comments.
pub fn parse(text: &str) -> Result<Vec<Rc<Node>>, Invalid> {
    match parse_all(text) {
        (documents, Some(invalid)) if documents.is_empty() => Err(invalid),
        (documents, _) => Ok(documents),
    }
}

/// The documents of a text, all of which must be valid. Scalars are text, whatever their tags, equal
/// keys are an error, and a mapping's own keys win over merged ones.
pub fn parse_untyped(text: &str, limits: Limits) -> Result<Vec<Rc<Node>>, Invalid> {
    let (documents, invalid) = parse_strictly(text, Dialect::Untyped, limits);
    invalid.map_or(Ok(documents), Err)
}

/// The documents of a text up to the first that is not valid.
pub(crate) fn parse_all(text: &str) -> (Vec<Rc<Node>>, Option<Invalid>) {
    /// Maximum number of rewrites, each of which parses the text again.
    const REWRITES_MAX: usize = 64;

    let mut text = text.to_owned();
    for _ in 0..REWRITES_MAX {
        let parsed = parse_strictly(&text, Dialect::Go, FILE_LIMITS);
        match parsed.1.as_ref().and_then(|why| rewrite(&text, why)) {
            Some(rewritten) => text = rewritten,
            None => return parsed,
        }
    }
    parse_strictly(&text, Dialect::Go, FILE_LIMITS)
}

/// Replaces a form that etcd accepts and libyaml refuses: `\'` in double quotes, or a plain scalar
/// that ends with a colon, as in `[a:]`. `None`: the error has another cause.
fn rewrite(text: &str, invalid: &Invalid) -> Option<String> {
    let offset = |place: Position| {
        let earlier_lines = text.split_inclusive('\n').take(place.line - 1);
        let start: usize = earlier_lines.map(str::len).sum();
        Some(start + text[start..].char_indices().nth(place.character - 1)?.0)
    };
    let (before, rest) = text.split_at(offset(invalid.place)?);

    match invalid.problem.to_string().as_str() {
        "found unknown escape character" => Some(format!("{before}'{}", rest.strip_prefix("\\'")?)),
        "found unexpected ':'" => {
            let (before, scalar) = before.split_at_checked(offset(invalid.context.as_ref()?.1)?)?;
            let scalar = scalar.replace('\'', "''");
            Some(format!("{before}'{scalar}:'{}", rest.strip_prefix(':')?))
        }
        _ => None,
    }
}

fn parse_strictly(
    text: &str,
    dialect: Dialect,
    limits: Limits,
) -> (Vec<Rc<Node>>, Option<Invalid>) {
    if let Err(invalid) = refuse_controls(text) {
        return (Vec::new(), Some(invalid));
    }
    let mut builder = Builder {
        parser: Parser::new(text),
        dialect,
        limits,
        anchors: BTreeMap::new(),
    };
    let mut documents = Vec::new();
    loop {
        match builder.document() {
            Ok(Some(root)) => documents.push(root),
            end => return (documents, end.err()),
        }
    }
}

/// Refuses control characters. libyaml does too, but does not report their position.
fn refuse_controls(text: &str) -> Result<(), Invalid> {
    let is_refused = |c: char| c.is_control() && !matches!(c, '\t' | '\r' | '\u{85}');
    for (line, letters) in (1..).zip(text.lines()) {
        if let Some(at) = letters.chars().position(is_refused) {
            let character = at + 1;
            let problem = Problem::Other("control characters are not allowed".to_owned());
            return Err(invalid(Position { line, character }, problem));
        }
    }
    Ok(())
}

fn invalid(place: Position, problem: Problem) -> Invalid {
    Invalid {
        place,
        problem,
        context: None,
    }
}

struct Builder<'a> {
    parser: Parser<'a>,
    dialect: Dialect,
    limits: Limits,
    anchors: BTreeMap<String, Rc<Node>>,
}

impl Builder<'_> {
    fn document(&mut self) -> Result<Option<Rc<Node>>, Invalid> {
        loop {
            match self.parser.event()?.kind {
                Kind::StreamEnd => return Ok(None),
                Kind::DocumentStart => break,
                _ => {}
            }
        }
        let root = self.node(0)?;
        self.parser.event()?;
        Ok(root)
    }

    /// Reads a value. `None`: the enclosing sequence or mapping has ended.
    fn node(&mut self, level: usize) -> Result<Option<Rc<Node>>, Invalid> {
        let event = self.parser.event()?;
        let (place, end) = (event.start, event.end);
        let depth_max = self.limits.depth;
        let too_deep = || invalid(place, Problem::TooDeep(depth_max));
        let content = match event.kind {
            Kind::Other | Kind::DocumentStart | Kind::StreamEnd => return Ok(None),
            _ if level > depth_max => return Err(too_deep()),
            Kind::Alias => {
                let anchor = event.anchor.unwrap_or_default();
                let unknown = || invalid(place, Problem::UnknownAnchor(anchor.clone()));
                let node = self.anchors.get(&anchor).ok_or_else(unknown)?;
                node.is_aliased.set(true);
                return Ok(Some(node.clone()));
            }
            Kind::Scalar {
                text,
                tag,
                is_plain,
            } => {
                let scalar = scalar(text, tag.as_deref(), is_plain, (place, end), self.dialect);
                Content::Scalar(scalar.map_err(|why| invalid(place, Problem::Other(why)))?)
            }
            Kind::SequenceStart => Content::Sequence(self.children(level, place)?),
            Kind::MappingStart => {
                Content::Mapping(entries(&self.children(level, place)?, self.dialect)?)
            }
        };

        let node = Rc::new(Node::new(place, content));
        if node.depth > depth_max {
            return Err(too_deep());
        }
        self.anchors
            .extend(event.anchor.map(|name| (name, node.clone())));
        Ok(Some(node))
    }

    fn children(&mut self, level: usize, place: Position) -> Result<Vec<Rc<Node>>, Invalid> {
        let (mut children, mut size) = (Vec::new(), 0);
        while let Some(child) = self.node(level + 1)? {
            size += child.size;
            if size > self.limits.size {
                let why = "document is too large, or contains excessive aliasing";
                return Err(invalid(place, Problem::Other(why.to_owned())));
            }
            children.push(child);
        }
        Ok(children)
    }
}

impl Node {
    fn new(place: Position, content: Content) -> Node {
        let add = |(size, depth): (usize, usize), (more, child): (usize, &Node)| {
            (size + more + child.size, depth.max(child.depth + 1))
        };
        let (size, depth) = match &content {
            Content::Scalar(scalar) => (1 + scalar.text.len(), 0),
            Content::Sequence(items) => items.iter().map(|item| (0, &**item)).fold((1, 0), add),
            Content::Mapping(entries) => {
                // An entry takes more memory than its text, and merge keys copy it.
                let each = entries.iter().map(|one| (16 + one.key.len(), &*one.value));
                each.fold((1, 0), add)
            }
        };
        Node {
            place,
            content,
            is_aliased: Cell::new(false),
            size,
            depth,
        }
    }

    pub fn scalar(&self) -> Option<&Scalar> {
        match &self.content {
            Content::Scalar(scalar) => Some(scalar),
            _ => None,
        }
    }

    pub fn meaning(&self) -> Option<ScalarType> {
        self.scalar().map(|scalar| scalar.meaning)
    }

    pub fn is_null(&self) -> bool {
        self.meaning() == Some(ScalarType::Null)
    }
}

/// Pairs keys and values. The first of the mappings of one merge key wins.
fn entries(children: &[Rc<Node>], dialect: Dialect) -> Result<Vec<Entry>, Invalid> {
    let mut pairs = Vec::from_iter(children.as_chunks::<2>().0);
    if dialect == Dialect::Untyped {
        // A later entry replaces an earlier one, so the mapping's own keys go last.
        let is_merge = |pair: &&[Rc<Node>; 2]| pair[0].meaning() == Some(ScalarType::Merge);
        let (merges, own): (Vec<_>, Vec<_>) = pairs.into_iter().partition(is_merge);
        pairs = merges.into_iter().rev().chain(own).collect();
    }

    let mut entries = Vec::new();
    let mut keys = BTreeSet::new();
    for pair in pairs {
        let (place, value) = (pair[0].place, &pair[1]);
        let key = pair[0].scalar();
        let key = key.ok_or_else(|| invalid(place, Problem::KeyNotScalar))?;
        if key.meaning != ScalarType::Merge {
            if dialect == Dialect::Untyped && !keys.insert(&key.text) {
                return Err(invalid(place, Problem::Other("duplicate key".to_owned())));
            }
            entries.push(Entry {
                key: key.text.clone(),
                place,
                value: value.clone(),
                is_merged: false,
            });
            continue;
        }

        let mappings = match &value.content {
            Content::Sequence(items) => items.as_slice(),
            _ => std::slice::from_ref(value),
        };
        for mapping in mappings.iter().rev() {
            let Content::Mapping(merged) = &mapping.content else {
                return Err(invalid(place, Problem::MergeNotMapping));
            };
            entries.extend(merged.iter().map(|entry| Entry {
                is_merged: true,
                ..entry.clone()
            }));
        }
    }
    Ok(entries)
}

fn scalar(
    mut text: String,
    tag: Option<&str>,
    is_plain: bool,
    (start, end): (Position, Position),
    dialect: Dialect,
) -> Result<Scalar, String> {
    let quotes = usize::from(!is_plain);
    let character = start.character + quotes;
    let is_verbatim =
        start.line == end.line && character + text.chars().count() + quotes == end.character;

    let meaning = match dialect {
        Dialect::Go => decode(&mut text, tag, is_plain)?,
        Dialect::Untyped if is_plain && text == "<<" => ScalarType::Merge,
        Dialect::Untyped => ScalarType::Text,
    };
    Ok(Scalar {
        text,
        meaning,
        is_implicit: is_plain && tag.is_none(),
        has_local_tag: tag.is_some_and(|tag| tag.starts_with('!')),
        verbatim: is_verbatim.then_some(Position { character, ..start }),
    })
}

/// The type that Go gives a scalar. Replaces the text of a `!!binary` with its content.
fn decode(text: &mut String, tag: Option<&str>, is_plain: bool) -> Result<ScalarType, String> {
    if text.contains(char::REPLACEMENT_CHARACTER) {
        return Err("invalid UTF-8; save the file as UTF-8".to_owned());
    }

    let tag = tag.map(|tag| tag.strip_prefix(TAG_PREFIX).unwrap_or(tag));
    Ok(match tag {
        None if is_plain => resolve(text),
        Some("binary") => {
            let letters: String = text.split_whitespace().collect();
            let bytes = base64::engine::general_purpose::STANDARD.decode(letters);
            let bytes = bytes.map_err(|_| "!!binary value contains invalid base64 data")?;
            *text = String::from_utf8_lossy(&bytes).into_owned();
            ScalarType::Text
        }
        Some(tag @ ("null" | "bool" | "int" | "float" | "merge")) => match (tag, resolve(text)) {
            ("null", found @ ScalarType::Null)
            | ("bool", found @ ScalarType::Bool(_))
            | ("int" | "float", found @ ScalarType::Integer(_))
            | ("float", found @ ScalarType::Text)
            | ("merge", found) => found,
            _ => return Err(format!("cannot decode the value as a !!{tag}")),
        },
        _ => ScalarType::Text,
    })
}

/// The type of a scalar without quotes.
fn resolve(text: &str) -> ScalarType {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => ScalarType::Null,
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => {
            ScalarType::Bool(true)
        }
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
            ScalarType::Bool(false)
        }
        "<<" => ScalarType::Merge,
        _ if text.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c)) => {
            integer(&text.replace('_', "")).map_or(ScalarType::Text, ScalarType::Integer)
        }
        _ => ScalarType::Text,
    }
}

fn integer(text: &str) -> Option<i128> {
    let signed = read_int(text, 0).map(i128::from);
    let whole = signed.or_else(|_| read_uint(text, 0).map(i128::from));
    // Go writes a float with the fewest digits that identify it, and reads these as the integer.
    let float = || text.parse::<f64>().ok()?.to_string().parse().ok();
    whole.ok().or_else(float)
}
