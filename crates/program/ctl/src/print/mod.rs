//! Results in the formats of etcd's tools: `simple`, `fields`, `json`, `table` and `protobuf`.
//!
//! Each kind of result implements [`Printable`], beside its siblings: `kv`, `lease`,
//! `cluster`, `auth`.
//! [`columns`] prints the results of the offline tools, which are one row each. Source: upstream
//! `etcdctl/ctlv3/command/printer*.go`.

mod auth;
mod cluster;
pub(crate) mod columns;
pub(crate) mod json;
mod kv;
mod lease;
mod table;

use cli::CommandError;
use proto::etcdserverpb::ResponseHeader;

pub(crate) use auth::{AuthChanged, RoleOf, UserOf};
pub(crate) use cluster::{Downgraded, HashOf, Health, LeaderMoved, MemberChanged, StatusOf};
pub(crate) use lease::Revoked;

/// The formats of `--write-out`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Simple,
    Fields,
    Json,
    Table,
    Protobuf,
}

/// Prints answers in one format.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Printer {
    pub(crate) format: Format,
    /// Keys, values and ids in hexadecimal.
    pub(crate) is_hex: bool,
    /// Leaves out the keys, in the simple format.
    pub(crate) values_only: bool,
}

/// Text and bytes on their way to standard output.
#[derive(Debug, Default)]
pub(crate) struct Out(Vec<u8>);

/// Adds a line, with `format!`'s arguments.
macro_rules! line {
    ($out:expr, $($text:tt)*) => { $out.line(format!($($text)*).as_bytes()) };
}
use line;

impl Out {
    pub(crate) fn line(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
        self.0.push(b'\n');
    }
}

/// A result that can be printed. The formats without a method of the result are not supported.
pub(crate) trait Printable {
    fn simple(&self, printer: Printer, out: &mut Out);

    /// Returns whether the format is supported.
    fn fields(&self, _printer: Printer, _out: &mut Out) -> bool {
        false
    }

    fn json(&self, _printer: Printer) -> Option<String> {
        None
    }

    fn table(&self) -> Option<String> {
        None
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        None
    }
}

impl Printer {
    /// The printer of `--write-out` and `--hex`.
    pub(crate) fn new(format: &str, is_hex: bool) -> Result<Printer, CommandError> {
        let format = match format {
            "simple" => Format::Simple,
            "fields" => Format::Fields,
            "json" => Format::Json,
            "table" => Format::Table,
            "protobuf" => Format::Protobuf,
            _ => return Err(CommandError::bad_feature("unsupported output format")),
        };
        Ok(Printer {
            format,
            is_hex,
            values_only: false,
        })
    }

    /// Prints an answer.
    pub(crate) fn print(self, answer: &impl Printable) -> Result<(), CommandError> {
        cli::output::write_bytes(&self.text(answer)?);
        Ok(())
    }

    fn text(self, answer: &impl Printable) -> Result<Vec<u8>, CommandError> {
        let mut out = Out::default();
        let line = |text: String| text.into_bytes().into_iter().chain(*b"\n").collect();
        let (name, text) = match self.format {
            Format::Simple => {
                answer.simple(self, &mut out);
                return Ok(out.0);
            }
            Format::Fields => {
                let is_supported = answer.fields(self, &mut out);
                ("fields", is_supported.then_some(out.0))
            }
            Format::Json => ("json", answer.json(self).map(line)),
            Format::Table => ("table", answer.table().map(line)),
            Format::Protobuf => ("protobuf", answer.protobuf().map(without_leader_id)),
        };
        text.ok_or_else(|| {
            CommandError::bad_feature(format!("{name} not supported as output format"))
        })
    }

    /// An id of a member or cluster in `fields`.
    fn id(self, id: u64) -> String {
        if self.is_hex {
            format!("{id:x}")
        } else {
            id.to_string()
        }
    }

    /// An id of a lease in `fields`.
    fn lease(self, id: i64) -> String {
        if self.is_hex {
            format!("{id:016x}")
        } else {
            id.to_string()
        }
    }

    fn header(self, header: Option<&ResponseHeader>, out: &mut Out) {
        let header = header.cloned().unwrap_or_default();
        line!(out, "\"ClusterID\" : {}", self.id(header.cluster_id));
        line!(out, "\"MemberID\" : {}", self.id(header.member_id));
        // Answers about members have none.
        if header.revision > 0 {
            line!(out, "\"Revision\" : {}", header.revision);
        }
        line!(out, "\"RaftTerm\" : {}", header.raft_term);
    }
}

/// Bytes as `\x61\x62`.
fn hex(bytes: &[u8]) -> Vec<u8> {
    let escaped: String = bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect();
    escaped.into_bytes()
}

fn quoted(text: &str) -> String {
    go::quote(text.as_bytes())
}

/// Removes the header field that etcd 3.8 added. The header is the first field of every response.
fn without_leader_id(response: Vec<u8>) -> Vec<u8> {
    use prost::Message as _;
    const HEADER_TAG: u8 = 0x0a;
    let Some(mut rest) = response.strip_prefix(&[HEADER_TAG]) else {
        return response;
    };
    let Ok(mut header) = proto::etcdserverpb::ResponseHeader::decode_length_delimited(&mut rest)
    else {
        return response;
    };
    header.leader_id = 0;
    [
        &[HEADER_TAG][..],
        &header.encode_length_delimited_to_vec(),
        rest,
    ]
    .concat()
}
