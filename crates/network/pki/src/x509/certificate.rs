//! Parses a certificate. What Go's parser refuses is refused here, too.
//!
//! Source: Go `crypto/x509`, `parser.go`, `parseCertificate`.

use x509_parser::asn1_rs::{GeneralizedTime, UtcTime};

use super::der::{INTEGER, Reader, SEQUENCE, SET, constructed, primitive};
use super::extensions::Extensions;
use super::signature::PublicKey;

const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const ORGANIZATION: &[u8] = &[0x55, 4, 10];

/// The parts of a certificate that decide whether it is accepted.
#[derive(Debug)]
pub struct Certificate<'a> {
    pub(super) der: &'a [u8],
    /// The part that the issuer has signed.
    pub(super) signed: &'a [u8],
    /// Content of the signature's `AlgorithmIdentifier`.
    pub(super) algorithm: &'a [u8],
    pub(super) signature: &'a [u8],
    /// 1, 2 or 3.
    pub(super) version: i64,
    pub serial: &'a [u8],
    pub issuer: Name<'a>,
    pub subject: Name<'a>,
    /// Seconds since 1970.
    pub not_before: i64,
    pub not_after: i64,
    pub key: PublicKey<'a>,
    pub extensions: Extensions<'a>,
}

/// A distinguished name. Names are equal if their encodings are.
#[derive(Debug)]
pub struct Name<'a> {
    pub der: &'a [u8],
    /// The last one if there are several, empty if there is none.
    pub common_name: String,
    /// The first one.
    pub(super) organization: Option<String>,
}

impl<'a> Certificate<'a> {
    /// # Errors
    /// The certificate is malformed.
    pub fn parse(der: &'a [u8]) -> Result<Self, String> {
        let mut input = Reader(der);
        let mut outer = input.enter(SEQUENCE).ok_or("x509: malformed certificate")?;
        if !input.is_empty() {
            return Err("x509: trailing data".into());
        }
        let (signed, mut fields) = outer
            .whole_sequence()
            .ok_or("x509: malformed tbs certificate")?;
        let version = match version(&mut fields) {
            Some(number @ 0..=2) => number + 1,
            Some(3..) => return Err("x509: invalid version".into()),
            _ => return Err("x509: malformed version".into()),
        };
        let serial = fields.integer(INTEGER);
        let serial = serial.ok_or("x509: malformed serial number")?;
        if serial[0] >= 0x80 {
            return Err("x509: negative serial number".into());
        }
        let algorithm = fields.read(SEQUENCE);
        let algorithm = algorithm.ok_or("x509: malformed signature algorithm identifier")?;
        if outer.read(SEQUENCE) != Some(algorithm) {
            return Err("x509: inner and outer signature algorithm identifiers don't match".into());
        }
        let issuer = Name::parse(&mut fields)?;
        let mut validity = fields.enter(SEQUENCE).ok_or("x509: malformed validity")?;
        Ok(Certificate {
            der,
            signed,
            algorithm,
            version,
            serial,
            issuer,
            not_before: time(&mut validity)?,
            not_after: time(&mut validity)?,
            subject: Name::parse(&mut fields)?,
            key: PublicKey::parse(&mut fields)?,
            extensions: extensions(&mut fields, version)?,
            signature: outer.bits().ok_or("x509: malformed signature")?,
        })
    }
}

fn version(fields: &mut Reader<'_>) -> Option<i64> {
    match fields.optional(constructed(0))? {
        Some(version) => Reader(version).i64(INTEGER),
        None => Some(0),
    }
}

/// Extensions count only from version 3 on. Some libraries write them into version 1, too.
fn extensions<'a>(fields: &mut Reader<'a>, version: i64) -> Result<Extensions<'a>, String> {
    if version < 3 {
        return Ok(Extensions::default());
    }
    let mut find = || {
        // The unique ids of issuer and subject have no effect.
        fields.optional(primitive(1))?;
        fields.optional(primitive(2))?;
        fields.optional(constructed(3))
    };
    let found = find().ok_or("x509: malformed extensions")?;
    found.map_or(Ok(Extensions::default()), Extensions::parse)
}

fn time(validity: &mut Reader<'_>) -> Result<i64, &'static str> {
    let time = match validity.any() {
        Some((0x17, text)) => UtcTime::from_bytes(text)
            .and_then(|time| time.utc_adjusted_datetime())
            .map_err(|_| "x509: malformed UTCTime"),
        Some((0x18, text)) => GeneralizedTime::from_bytes(text)
            .and_then(|time| time.utc_datetime())
            .ok()
            // The library also reads fractions of seconds, and times without a zone.
            .filter(|_| matches!(text.get(14), Some(b'Z' | b'+' | b'-')))
            .ok_or("x509: malformed GeneralizedTime"),
        _ => Err("x509: unsupported time format"),
    };
    Ok(time?.unix_timestamp())
}

impl<'a> Name<'a> {
    fn parse(fields: &mut Reader<'a>) -> Result<Self, String> {
        let invalid = "x509: invalid RDNSequence";
        let (der, mut sets) = fields.whole_sequence().ok_or(invalid)?;
        let mut name = Name {
            der,
            common_name: String::new(),
            organization: None,
        };
        while !sets.is_empty() {
            let mut set = sets.enter(SET).ok_or(invalid)?;
            while !set.is_empty() {
                let mut attribute = set.enter(SEQUENCE).ok_or(invalid)?;
                let kind = attribute.oid().ok_or(invalid)?;
                let (tag, value) = attribute.any().ok_or(invalid)?;
                let value = string(tag, value)
                    .map_err(|why| format!("{invalid}: invalid attribute value: {why}"))?;
                match kind {
                    COMMON_NAME => name.common_name = value,
                    ORGANIZATION => _ = name.organization.get_or_insert(value),
                    _ => {}
                }
            }
        }
        Ok(name)
    }
}

fn string(tag: u8, bytes: &[u8]) -> Result<String, String> {
    let latin1 = |is_allowed: fn(&u8) -> bool| {
        let text = bytes.iter().copied().map(char::from);
        bytes.iter().all(is_allowed).then(|| text.collect())
    };
    let is_printable = |byte: &u8| byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte);
    let is_numeric = |byte: &u8| byte.is_ascii_digit() || *byte == b' ';
    let (kind, text) = match tag {
        0x0c => ("UTF-8 string", String::from_utf8(bytes.to_vec()).ok()),
        0x12 => ("NumericString", latin1(is_numeric)),
        0x13 => ("PrintableString", latin1(is_printable)),
        0x14 => ("T61String", latin1(|_| true)),
        0x16 => ("IA5String", latin1(u8::is_ascii)),
        0x1e => ("BMPString", ucs2(bytes)),
        _ => return Err(format!("unsupported string type: {tag}")),
    };
    text.ok_or_else(|| format!("invalid {kind}"))
}

fn ucs2(bytes: &[u8]) -> Option<String> {
    let (units, []) = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes).as_chunks() else {
        return None;
    };
    let character = |unit: &[u8; 2]| match u16::from_be_bytes(*unit) {
        0xfdd0..=0xfdef | 0xfffe.. => None,
        unit => char::from_u32(unit.into()),
    };
    units.iter().map(character).collect()
}
