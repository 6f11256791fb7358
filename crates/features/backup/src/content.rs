//! The contents of objects: entries with their times, rows and hashes, each in frames of zstd.

use std::io::{self, BufRead, BufReader, Read, Write as _};

use bytes::Bytes;
use prost::Message as _;
use prost::encoding::encode_varint;
use proto::raftpb::Entry;
use serde::{Deserialize, Serialize};
use state::{ReadError, ReadView};
use storage::fault::Fault;

const LEVEL: i32 = 1;
/// A record of the store has at most 1 GiB.
const FIELD_BYTES_MAX: u64 = (1 << 30) + 64;
const HASHES_BYTES_MAX: u64 = 4 << 10;

/// One frame with all these bytes.
pub(crate) fn compress(segments: &[impl AsRef<[u8]>]) -> Bytes {
    let size = segments.iter().map(|segment| segment.as_ref().len()).sum();
    let frame = || {
        let mut encoder = zstd::Encoder::new(Vec::with_capacity(size), LEVEL)?;
        encoder.set_pledged_src_size(Some(size as u64))?;
        for segment in segments {
            encoder.write_all(segment.as_ref())?;
        }
        encoder.finish()
    };
    let mut frame = frame().expect("zstd writes to memory");
    frame.shrink_to_fit();
    frame.into()
}

pub(crate) fn put_entry(out: &mut Vec<u8>, time_ms: u64, entry: &Entry) {
    encode_varint(time_ms, out);
    let fits = entry.encode_length_delimited(out);
    fits.expect("a vector grows");
}

/// A field after those of `raftpb.Entry`, which its decoder skips.
#[derive(prost::Message)]
struct Extension {
    /// The entry may have been acknowledged before its recorded time.
    #[prost(bool, tag = "1000")]
    is_late: bool,
}

/// Whether [`put_late_entry`] has written this encoded entry.
pub(crate) fn is_late(encoded: &[u8]) -> io::Result<bool> {
    Ok(Extension::decode(encoded)?.is_late)
}

/// As [`put_entry`], if `time_ms` is only an upper bound.
pub(crate) fn put_late_entry(out: &mut Vec<u8>, time_ms: u64, entry: &Entry) {
    let extension = Extension { is_late: true };
    encode_varint(time_ms, out);
    encode_varint((entry.encoded_len() + extension.encoded_len()) as u64, out);
    entry.encode(out).expect("a vector grows");
    extension.encode(out).expect("a vector grows");
}

pub(crate) fn put_row(out: &mut Vec<u8>, bucket: &str, key: &[u8], value: &[u8]) {
    for field in [bucket.as_bytes(), key, value] {
        encode_varint(field.len() as u64, out);
        out.extend_from_slice(field);
    }
}

/// Reads entries or rows, one at a time.
pub(crate) struct Reader<R>(pub(crate) R);

/// The reader for the content of an object.
pub(crate) fn open(content: &[u8]) -> io::Result<Reader<impl BufRead>> {
    let decoder = zstd::Decoder::with_buffer(content)?;
    Ok(Reader(BufReader::with_capacity(128 << 10, decoder)))
}

impl<R: BufRead> Reader<R> {
    /// The next entry and its time.
    pub(crate) fn entry(&mut self) -> io::Result<Option<(u64, Entry)>> {
        let Some((time_ms, bytes)) = self.encoded_entry()? else {
            return Ok(None);
        };
        Ok(Some((time_ms, Entry::decode(bytes)?)))
    }

    /// The same, and whether the time is only an upper bound.
    pub(crate) fn flagged_entry(&mut self) -> io::Result<Option<(u64, Entry, bool)>> {
        let Some((time_ms, bytes)) = self.encoded_entry()? else {
            return Ok(None);
        };
        let is_late = is_late(&bytes)?;
        Ok(Some((time_ms, Entry::decode(bytes)?, is_late)))
    }

    pub(crate) fn encoded_entry(&mut self) -> io::Result<Option<(u64, Bytes)>> {
        if self.0.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let (time_ms, mut bytes) = (self.number()?, Vec::new());
        self.field(&mut bytes)?;
        Ok(Some((time_ms, bytes.into())))
    }

    /// The value of the next row. Its bucket and its key replace the arguments.
    pub(crate) fn row(
        &mut self,
        bucket: &mut Vec<u8>,
        key: &mut Vec<u8>,
    ) -> io::Result<Option<Bytes>> {
        if self.0.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let mut value = Vec::new();
        for field in [bucket, key, &mut value] {
            self.field(field)?;
        }
        Ok(Some(value.into()))
    }

    fn number(&mut self) -> io::Result<u64> {
        let mut number = 0;
        for shift in (0..63).step_by(7) {
            let mut byte = [0];
            self.0.read_exact(&mut byte)?;
            number |= u64::from(byte[0] & 0x7f) << shift;
            if byte[0] < 0x80 {
                return Ok(number);
            }
        }
        Err(io::Error::other("a number is too long"))
    }

    /// Memory grows only with the bytes that are there.
    fn field(&mut self, into: &mut Vec<u8>) -> io::Result<()> {
        let length = self.number()?;
        if length > FIELD_BYTES_MAX {
            return Err(io::Error::other(format!("a field has {length} bytes")));
        }
        into.clear();
        while into.len() < length as usize {
            let buffer = self.0.fill_buf()?;
            let taken = buffer.len().min(length as usize - into.len());
            if taken == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            into.extend_from_slice(&buffer[..taken]);
            self.0.consume(taken);
        }
        Ok(())
    }
}

/// Hashes of the data at one index. They are stored, so those of given data must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hashes {
    revision: i64,
    /// As `etcdctl endpoint hashkv` shows it.
    keys: u32,
    v2: u64,
    users: u32,
    leases: u32,
    members: u32,
}

impl Hashes {
    /// Reads the index of the view, but no value of v3.
    ///
    /// # Errors
    /// A fault of the view's files.
    pub fn of(view: &ReadView) -> Result<Hashes, Fault> {
        let keys = view.hash_kv(0).map_err(|error| match error {
            ReadError::Fault(fault) => fault,
            ReadError::Rejected(why) => unreachable!("the newest revision has a hash: {why}"),
        })?;
        let digest = view.mark().digest();
        Ok(Hashes {
            revision: view.revision(),
            keys: keys.hash,
            v2: digest.v2,
            users: digest.users,
            leases: digest.leases,
            members: digest.members,
        })
    }

    /// The first part of the data that differs.
    pub(crate) fn difference(&self, other: &Hashes) -> Option<&'static str> {
        let parts = [
            ("revisions", self.revision == other.revision),
            ("keys", self.keys == other.keys),
            ("v2 keys", self.v2 == other.v2),
            ("users and roles", self.users == other.users),
            ("leases", self.leases == other.leases),
            ("members", self.members == other.members),
        ];
        let differs = parts.into_iter().find(|(_, is_equal)| !is_equal);
        differs.map(|(part, _)| part)
    }
}

/// The content of a full backup's head or of a hash object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    #[serde(flatten)]
    pub(crate) hashes: Hashes,
    /// The member whose data it describes. Older releases did not record it.
    #[serde(default)]
    pub(crate) member: Option<u64>,
    /// A majority of the voters had the same data.
    #[serde(default, rename = "agreed")]
    pub(crate) is_agreed: bool,
}

impl Record {
    pub(crate) fn to_content(self) -> Bytes {
        compress(&[serde_json::to_vec(&self).expect("only numbers")])
    }

    pub(crate) fn from_content(content: &[u8]) -> io::Result<Record> {
        let text = open(content)?.0.take(HASHES_BYTES_MAX);
        Ok(serde_json::from_reader(text)?)
    }
}
