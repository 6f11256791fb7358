//! Parses the extensions of a certificate.
//!
//! Source: Go `crypto/x509`, `parser.go`, `processExtensions`.

use core::net::IpAddr;
use std::collections::BTreeSet;

use x509_parser::asn1_rs::Oid;

use super::constraints::{self, NameConstraints};
use super::der::{INTEGER, OCTET_STRING, Reader, SEQUENCE, constructed, primitive};
use super::policy::Policies;
use go::quote;

/// Tags of the kinds of `GeneralName` that Go knows.
pub(crate) const EMAIL: u8 = primitive(1);
pub(crate) const DNS: u8 = primitive(2);
pub(crate) const URI: u8 = primitive(6);
pub(crate) const IP: u8 = primitive(7);

const AUTHORITY_INFO_ACCESS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 1];

/// The extensions that have an effect. The default is that of a certificate without any.
#[derive(Debug, Default)]
pub struct Extensions<'a> {
    /// Whether an extension is critical, and we don't understand it.
    pub(super) has_unhandled: bool,
    /// Whether the key usage names purposes, and signing certificates is not among them.
    pub(super) forbids_signing: bool,
    /// What the basic constraints say. `None` without them.
    pub(super) is_ca: Option<bool>,
    /// Limit of intermediates below this authority.
    pub(super) path_length: Option<usize>,
    /// The extended key usage. Empty: any purpose.
    pub(super) purposes: Vec<&'a [u8]>,
    pub(super) subject_key_id: &'a [u8],
    pub(super) authority_key_id: &'a [u8],
    pub names: AlternativeNames<'a>,
    pub(super) constraints: Option<NameConstraints<'a>>,
    pub(super) policies: Policies<'a>,
}

/// The subject's alternative names.
#[derive(Debug, Default)]
pub struct AlternativeNames<'a> {
    /// Empty if the extension is absent.
    pub der: &'a [u8],
    pub hosts: Vec<&'a str>,
    pub addresses: Vec<IpAddr>,
    pub(super) emails: Vec<&'a str>,
    pub(super) uris: Vec<&'a str>,
}

impl<'a> Extensions<'a> {
    pub(super) fn parse(der: &'a [u8]) -> Result<Self, String> {
        let all = Reader(der).list(|list| {
            let mut extension = list.enter(SEQUENCE)?;
            let (id, is_critical) = (extension.oid()?, extension.flag()?);
            Some((id, is_critical, extension.read(OCTET_STRING)?))
        });
        let (mut extensions, mut seen) = (Extensions::default(), BTreeSet::new());
        for (id, is_critical, value) in all.ok_or("x509: malformed extension")? {
            if !seen.insert(id) {
                let id = quote(Oid::new(id.into()).to_id_string());
                return Err(format!(
                    "x509: certificate contains duplicate extension with OID {id}"
                ));
            }
            let is_handled = extensions.add(id, is_critical, Reader(value))?;
            extensions.has_unhandled |= is_critical && !is_handled;
        }
        Ok(extensions)
    }

    /// Reads one extension. Returns whether we understand it.
    fn add(&mut self, id: &[u8], is_critical: bool, mut value: Reader<'a>) -> Result<bool, String> {
        let invalid = |name: &str| format!("x509: invalid {name}");
        let never_critical = |name: &str, found: Option<&'a [u8]>| match is_critical {
            true => Err(format!("x509: {name} incorrectly marked critical")),
            false => found.ok_or_else(|| invalid(name)),
        };
        let (name, read) = match id {
            [0x55, 0x1d, 14] => {
                let found = value.read(OCTET_STRING);
                self.subject_key_id = never_critical("subject key identifier", found)?;
                return Ok(true);
            }
            [0x55, 0x1d, 35] => {
                let found = value.enter(SEQUENCE);
                let found = found.and_then(|mut fields| fields.optional(primitive(0)));
                let found = found.map(Option::unwrap_or_default);
                self.authority_key_id = never_critical("authority key identifier", found)?;
                return Ok(true);
            }
            AUTHORITY_INFO_ACCESS => {
                let methods = value.list(|list| list.enter(SEQUENCE)?.oid());
                never_critical("authority info access", methods.map(|_| &[][..]))?;
                return Ok(true);
            }
            [0x55, 0x1d, 17] => {
                self.names = AlternativeNames::parse(value)?;
                return Ok(self.names.count() > 0);
            }
            [0x55, 0x1d, 30] => {
                let constraints = self.constraints.insert(NameConstraints::parse(value)?);
                return Ok(!constraints.has_unknown_kind);
            }
            [0x55, 0x1d, 15] => ("key usage", self.read_key_usage(value)),
            [0x55, 0x1d, 19] => ("basic constraints", self.read_basic_constraints(value)),
            [0x55, 0x1d, 31] => {
                let points = value.list(distribution_point);
                ("CRL distribution point", points.map(drop))
            }
            [0x55, 0x1d, 37] => {
                let purposes = value.list(Reader::oid);
                ("extended key usages", purposes.map(|p| self.purposes = p))
            }
            [0x55, 0x1d, 32] => ("certificate policies", self.policies.read_asserted(value)),
            [0x55, 0x1d, 33] => (
                "policy mappings extension",
                self.policies.read_mappings(value),
            ),
            [0x55, 0x1d, 36] => (
                "policy constraints extension",
                self.policies.read_constraints(value),
            ),
            [0x55, 0x1d, 54] => (
                "inhibit any policy extension",
                self.policies.read_inhibit_any(value),
            ),
            _ => return Ok(false),
        };
        read.map(|()| true).ok_or_else(|| invalid(name))
    }

    fn read_key_usage(&mut self, mut value: Reader<'_>) -> Option<()> {
        const KEY_CERT_SIGN: u8 = 0x04;
        let bits = value.bits()?;
        // Nine bits have a meaning.
        let (first, ninth) = (bits.first().unwrap_or(&0), bits.get(1).unwrap_or(&0) & 0x80);
        self.forbids_signing = first | ninth != 0 && first & KEY_CERT_SIGN == 0;
        Some(())
    }

    fn read_basic_constraints(&mut self, mut value: Reader<'_>) -> Option<()> {
        let mut fields = value.enter(SEQUENCE)?;
        self.is_ca = Some(fields.flag()?);
        if fields.is_at(INTEGER) {
            self.path_length = Some(fields.i64(INTEGER)?.try_into().ok()?);
        }
        Some(())
    }
}

/// Checks the form of a place where revocation lists are published. They are never fetched.
fn distribution_point(list: &mut Reader<'_>) -> Option<()> {
    match list.enter(SEQUENCE)?.optional(constructed(0))? {
        Some(name) => Reader(name).read(constructed(0)).map(drop),
        None => Some(()),
    }
}

impl<'a> AlternativeNames<'a> {
    fn parse(mut value: Reader<'a>) -> Result<Self, String> {
        let mut names = AlternativeNames {
            der: value.0,
            ..AlternativeNames::default()
        };
        let all = value.list(Reader::any);
        for (tag, name) in all.ok_or("x509: invalid subject alternative names")? {
            let text = |kind| ascii(name).ok_or_else(|| format!("x509: SAN {kind} is malformed"));
            match tag {
                EMAIL => names.emails.push(text("rfc822Name")?),
                DNS => names.hosts.push(text("dNSName")?),
                URI => {
                    let uri = text("uniformResourceIdentifier")?;
                    constraints::host_of(uri).ok_or_else(|| {
                        format!("x509: cannot parse URI {}: invalid domain", quote(uri))
                    })?;
                    names.uris.push(uri);
                }
                IP => names.addresses.push(address(name).ok_or_else(|| {
                    format!("x509: cannot parse IP address of length {}", name.len())
                })?),
                _ => {}
            }
        }
        Ok(names)
    }

    pub(super) fn count(&self) -> usize {
        self.hosts.len() + self.addresses.len() + self.emails.len() + self.uris.len()
    }
}

pub(crate) fn ascii(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| text.is_ascii())
}

pub(crate) fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or(<[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}
