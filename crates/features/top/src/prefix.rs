//! The prefixes under which a key is counted, and their names.

use std::fmt::{self, Write as _};

use serde::{Deserialize, Serialize};

/// A longer key counts as a prefix of this length.
pub(crate) const NAME_BYTES_MAX: usize = 160;
/// Most prefixes of one key.
const LEVELS_MAX: usize = 12;
/// Most prefixes that end before the first slash.
const STEMS_MAX: usize = 5;
/// The folders in which Kubernetes and OpenShift keep their resources.
const KUBERNETES_ROOTS: [&[u8]; 3] = [b"/registry/", b"/kubernetes.io/", b"/openshift.io/"];

/// The two APIs have separate keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Api {
    #[default]
    V3,
    V2,
}

/// A node of the tree of prefixes. The empty prefix is the root.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Node {
    pub api: Api,
    pub name: Vec<u8>,
    pub is_key: bool,
}

/// The subject of an operation: one key, or the prefix that the keys of a range share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keys<'a> {
    pub(crate) api: Api,
    pub(crate) name: &'a [u8],
    pub(crate) is_key: bool,
}

impl<'a> Keys<'a> {
    #[must_use]
    pub fn new(api: Api, name: &'a [u8], is_key: bool) -> Keys<'a> {
        Keys {
            api,
            name: &name[..name.len().min(NAME_BYTES_MAX)],
            is_key: is_key && name.len() <= NAME_BYTES_MAX,
        }
    }

    /// A range of the v3 API. Every page of a list by prefix has that prefix.
    #[must_use]
    pub fn range(key: &'a [u8], end: &[u8]) -> Keys<'a> {
        if end.is_empty() {
            return Keys::new(Api::V3, key, true);
        }
        let pairs = key.iter().zip(end).take(NAME_BYTES_MAX);
        let shared = pairs.take_while(|(a, b)| a == b).count();
        let length = match (&key[shared..], &end[shared..]) {
            _ if end == [0] => 0,
            ([next, ..], [last]) if next.checked_add(1) == Some(*last) => shared + 1,
            _ => shared,
        };
        Keys::new(Api::V3, &key[..length], false)
    }

    pub(crate) fn node(self) -> Node {
        Node {
            is_key: self.is_key,
            ..Node::prefix(self.api, self.name)
        }
    }
}

/// A copy of [`Keys`] that needs no allocation.
#[derive(Clone)]
pub struct StoredKeys {
    api: Api,
    is_key: bool,
    length: u8,
    name: [u8; NAME_BYTES_MAX],
}

impl Default for StoredKeys {
    fn default() -> StoredKeys {
        StoredKeys {
            api: Api::V3,
            is_key: false,
            length: 0,
            name: [0; _],
        }
    }
}

impl StoredKeys {
    pub fn set(&mut self, keys: Keys<'_>) {
        (self.api, self.is_key) = (keys.api, keys.is_key);
        self.length = keys.name.len() as u8;
        self.name[..keys.name.len()].copy_from_slice(keys.name);
    }

    #[must_use]
    pub fn get(&self) -> Keys<'_> {
        Keys::new(
            self.api,
            &self.name[..usize::from(self.length)],
            self.is_key,
        )
    }
}

/// The lengths of a key's prefixes, in ascending order.
#[derive(Default)]
pub(crate) struct Levels {
    ends: [u8; LEVELS_MAX],
    count: usize,
}

impl Levels {
    /// The root, the stems of the first path segment, and each folder.
    pub(crate) fn of(key: &[u8]) -> Levels {
        let key = &key[..key.len().min(NAME_BYTES_MAX - 1)];
        let mut levels = Levels::default();
        levels.push(0);
        let start = usize::from(key.starts_with(b"/"));
        if !key.starts_with(KUBERNETES_ROOTS[0]) {
            levels.push_stems(key, start);
        }
        for (at, byte) in key.iter().enumerate().skip(start) {
            if *byte == b'/' {
                levels.push(at + 1);
            }
        }
        levels
    }

    /// Stems group keys that share no folder: `session:`, `user` in `user17`, or the first bytes.
    fn push_stems(&mut self, key: &[u8], start: usize) {
        let mut is_first_word = true;
        for (at, byte) in key.iter().enumerate().skip(start) {
            match byte {
                _ if self.count > STEMS_MAX => return,
                b'/' => return,
                b':' | b'-' | b'_' | b'.' | b'|' | b'#' => {
                    is_first_word = false;
                    self.push(at + 1);
                }
                _ if !is_first_word => {}
                b'0'..=b'9' => {
                    is_first_word = false;
                    if at > start {
                        self.push(at);
                    }
                }
                _ if at == start + 3 || at < start + 2 && !byte.is_ascii_graphic() => {
                    self.push(at + 1);
                }
                _ => {}
            }
        }
    }

    fn push(&mut self, end: usize) {
        if self.count < LEVELS_MAX && self.ends().next_back() != Some(end) {
            self.ends[self.count] = end as u8;
            self.count += 1;
        }
    }

    pub(crate) fn ends(&self) -> impl DoubleEndedIterator<Item = usize> {
        self.ends[..self.count].iter().map(|end| usize::from(*end))
    }
}

impl Node {
    pub(crate) fn prefix(api: Api, name: &[u8]) -> Node {
        Node {
            api,
            name: name.to_vec(),
            is_key: false,
        }
    }

    /// The nearest node whose counts include this one's.
    pub(crate) fn parent(&self) -> Option<Node> {
        let levels = Levels::of(&self.name);
        let end = levels
            .ends()
            .rfind(|end| self.is_key || *end < self.name.len())?;
        Some(Node::prefix(self.api, &self.name[..end]))
    }

    pub(crate) fn is_folder(&self) -> bool {
        !self.is_key && self.name.ends_with(b"/")
    }

    /// Whether the subfolders are Kubernetes resources. Custom resources are below their API
    /// group, whose name has a dot.
    pub(crate) fn holds_resources(&self) -> bool {
        let mut roots = KUBERNETES_ROOTS.iter();
        match roots.find_map(|root| self.name.strip_prefix(*root)) {
            Some([]) => true,
            Some([group @ .., b'/']) => group.contains(&b'.') && !group.contains(&b'/'),
            _ => false,
        }
    }
}

/// The keys that a row covers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Scope {
    /// One key.
    Key,
    /// All keys with the prefix.
    #[default]
    Prefix,
    /// The keys with the prefix that no other row covers.
    Rest,
}

/// The name of a row.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Label {
    /// Backslashes, control characters and invalid UTF-8 appear as `\xNN`.
    pub prefix: String,
    pub scope: Scope,
    pub api: Api,
}

impl fmt::Display for Label {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scope = match self.scope {
            Scope::Key => "",
            Scope::Prefix => "*",
            Scope::Rest => "* (other)",
        };
        let api = if self.api == Api::V2 { " (v2)" } else { "" };
        write!(out, "{}{scope}{api}", self.prefix)
    }
}

/// Converts a name to text that cannot control a terminal or reorder a line.
pub(crate) fn escape(name: &[u8]) -> String {
    fn push_hex(text: &mut String, bytes: &[u8]) {
        for byte in bytes {
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    let mut text = String::new();
    for chunk in name.utf8_chunks() {
        for c in chunk.valid().chars() {
            if c.is_control()
                || matches!(c, '\\' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
            {
                push_hex(&mut text, c.encode_utf8(&mut [0; 4]).as_bytes());
            } else {
                text.push(c);
            }
        }
        push_hex(&mut text, chunk.invalid());
    }
    text
}
