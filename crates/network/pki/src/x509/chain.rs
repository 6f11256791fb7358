//! Finds the chains from a certificate to a trusted root, and checks them.
//!
//! A root is checked like every other certificate, except for its own signature.
//!
//! Source: Go `crypto/x509`, `verify.go`, `Verify`, `buildChains`, `isValid`.

use std::time::Duration;

use rustls::DistinguishedName;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::num_bigint::BigUint;

use super::certificate::Certificate;
use super::signature::{self, Algorithms};
use super::{constraints, policy};
use go::quote;

/// Limit of issuers that are tried for one certificate and its chains. It also limits the depth of
/// the search. Source: Go, `maxChainSignatureChecks`.
const SIGNATURES_MAX: usize = 100;

const ANY_PURPOSE: &[u8] = &[0x55, 0x1d, 37, 0];
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];

/// The role in which a certificate is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    Client,
    Server,
}

/// Why a certificate is not accepted. TLS has an alert for each variant.
#[derive(Debug)]
pub enum Invalid {
    UnknownAuthority(String),
    Expired(String),
    Other(String),
}

/// The certificates that may end a chain.
#[derive(Debug, Default)]
pub struct Roots {
    certificates: Vec<CertificateDer<'static>>,
    /// The subject of each.
    subjects: Vec<DistinguishedName>,
}

impl Roots {
    /// # Errors
    /// The certificate is malformed.
    pub fn add(&mut self, certificate: CertificateDer<'static>) -> Result<(), String> {
        let subject = Certificate::parse(&certificate)?.subject.der.to_vec();
        self.subjects.push(subject.into());
        self.certificates.push(certificate);
        Ok(())
    }

    pub fn subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    /// The roots that one of `certificates` names as its issuer.
    fn named_by(&self, certificates: &[&Certificate<'_>]) -> Vec<Certificate<'_>> {
        let is_named = |subject: &[u8]| certificates.iter().any(|c| c.issuer.der == subject);
        let all = self.certificates.iter().zip(&self.subjects);
        all.filter(|(_, subject)| is_named(subject.as_ref()))
            .filter_map(|(root, _)| Certificate::parse(root).ok())
            .collect()
    }
}

/// What a certificate is verified against.
#[derive(Clone, Copy)]
pub struct Options<'a> {
    pub roots: &'a Roots,
    pub usage: Usage,
    pub now: UnixTime,
    pub algorithms: Algorithms<'a>,
}

/// Checks that a valid chain leads from `leaf` to a root. `intermediates` may have any order, and
/// may contain certificates that no chain needs. The leaf's key usage has no effect.
///
/// # Errors
/// The leaf is invalid, or all chains are.
pub fn verify(
    leaf: &Certificate<'_>,
    intermediates: &[Certificate<'_>],
    options: Options<'_>,
) -> Result<(), Invalid> {
    check_alone(leaf, options.now)?;
    let mut trusted = options.roots.certificates.iter();
    if trusted.any(|root| **root == *leaf.der) {
        return check_chains(&[vec![leaf]], options.usage);
    }
    let mut sent = vec![leaf];
    for certificate in intermediates {
        if !sent.iter().any(|known| known.der == certificate.der) {
            sent.push(certificate);
        }
    }
    let roots = options.roots.named_by(&sent);
    let mut search = Search {
        roots: &roots.iter().collect::<Vec<_>>(),
        intermediates: &sent[1..],
        options,
        signatures_left: SIGNATURES_MAX,
        chains: Vec::new(),
    };
    search.extend(&[], leaf)?;
    check_chains(&search.chains, options.usage)
}

/// Certificates from the leaf on, each signed by the next.
type Chain<'a> = Vec<&'a Certificate<'a>>;

struct Search<'a> {
    roots: &'a [&'a Certificate<'a>],
    intermediates: &'a [&'a Certificate<'a>],
    options: Options<'a>,
    signatures_left: usize,
    /// Those found so far that end with a root.
    chains: Vec<Chain<'a>>,
}

impl<'a> Search<'a> {
    /// Adds all chains that begin with `below` and then `last`. Fails if there is none.
    fn extend(
        &mut self,
        below: &[&'a Certificate<'a>],
        last: &'a Certificate<'a>,
    ) -> Result<(), Invalid> {
        let chain = [below, &[last]].concat();
        let known = self.chains.len();
        let (mut failure, mut hint) = (None, None);
        for (issuer, is_root) in self.candidates(last) {
            if self.signatures_left == 0 {
                let why =
                    "signature check attempts limit reached while verifying certificate chain";
                failure = Some(other(why));
                break;
            }
            self.signatures_left -= 1;
            if chain.iter().any(|link| is_same_subject(link, issuer)) {
                continue;
            }
            if let Err(why) = signature::check(last, issuer, self.options.algorithms) {
                hint.get_or_insert((why, issuer));
                continue;
            }
            failure = self.follow(&chain, issuer, is_root).err();
        }
        if self.chains.len() > known {
            return Ok(());
        }
        Err(failure.unwrap_or_else(|| unknown_authority(hint)))
    }

    /// The certificates with the name of this one's issuer, and whether each is a root. Roots come
    /// first, and within both groups those whose key id fits.
    fn candidates(&self, certificate: &Certificate<'_>) -> Vec<(&'a Certificate<'a>, bool)> {
        let roots = self.roots.iter().map(|root| (*root, true));
        let all = roots.chain(self.intermediates.iter().map(|sent| (*sent, false)));
        let named = all.filter(|(issuer, _)| issuer.subject.der == certificate.issuer.der);
        let mut named: Vec<_> = named.collect();
        let wanted = certificate.extensions.authority_key_id;
        named.sort_by_key(|(issuer, is_root)| {
            let id = issuer.extensions.subject_key_id;
            (!is_root, id != wanted, id.is_empty() == wanted.is_empty())
        });
        named
    }

    /// Goes on with an issuer that has signed the end of `chain`.
    fn follow(
        &mut self,
        chain: &[&'a Certificate<'a>],
        issuer: &'a Certificate<'a>,
        is_root: bool,
    ) -> Result<(), Invalid> {
        check_alone(issuer, self.options.now)?;
        if !is_root && issuer.extensions.is_ca != Some(true) {
            return Err(other(
                "certificate is not authorized to sign other certificates",
            ));
        }
        let is_exceeded = |most| chain.len() - 1 > most;
        if issuer.extensions.path_length.is_some_and(is_exceeded) {
            return Err(other("too many intermediates for path length constraint"));
        }
        if !is_root {
            return self.extend(chain, issuer);
        }
        self.chains.push([chain, &[issuer]].concat());
        Ok(())
    }
}

/// Authorities that sign each other would otherwise make a loop.
fn is_same_subject(one: &Certificate<'_>, other: &Certificate<'_>) -> bool {
    one.subject.der == other.subject.der
        && one.key.der == other.key.der
        && one.extensions.names.der == other.extensions.names.der
}

/// The checks that need no other certificate.
///
/// # Errors
/// It is not valid now, or has a critical extension that we don't understand.
pub fn check_alone(certificate: &Certificate<'_>, now: UnixTime) -> Result<(), Invalid> {
    if certificate.extensions.has_unhandled {
        return Err(other("unhandled critical extension"));
    }
    let (relation, limit) = match i64::try_from(now.as_secs()).unwrap_or(i64::MAX) {
        now if now < certificate.not_before => ("before", certificate.not_before),
        now if now > certificate.not_after => ("after", certificate.not_after),
        _ => return Ok(()),
    };
    let [now, limit] = [now.as_secs(), limit.try_into().unwrap_or(0)]
        .map(|seconds| go::rfc3339::seconds(Duration::from_secs(seconds)));
    Err(Invalid::Expired(format!(
        "x509: certificate has expired or is not yet valid: current time {now} is {relation} {limit}"
    )))
}

/// The checks that need a whole chain. One chain that passes them is enough.
fn check_chains(chains: &[Chain<'_>], usage: Usage) -> Result<(), Invalid> {
    let purpose = match usage {
        Usage::Client => CLIENT_AUTH,
        Usage::Server => SERVER_AUTH,
    };
    let allows_purpose = |certificate: &&Certificate<'_>| {
        let purposes = &certificate.extensions.purposes;
        purposes.is_empty() || purposes.contains(&purpose) || purposes.contains(&ANY_PURPOSE)
    };
    let (mut bad_policies, mut bad_name) = (0, None);
    let mut comparisons_left = constraints::COMPARISONS_MAX;
    for chain in chains {
        if !policy::is_valid(chain) {
            bad_policies += 1;
        } else if chain.iter().all(allows_purpose) {
            match constraints::check(chain, &mut comparisons_left) {
                Ok(()) => return Ok(()),
                Err(why) => _ = bad_name.get_or_insert(why),
            }
        }
    }
    Err(other(&match (bad_name, bad_policies) {
        (Some(why), _) => format!(
            "a root or intermediate certificate is not authorized to sign for this name: {why}"
        ),
        (None, 0) => "certificate specifies an incompatible key usage".to_owned(),
        (None, count) => {
            format!("no valid chains built: {count} candidate chains with invalid policies")
        }
    }))
}

/// `hint` is the first issuer with the right name, and why its signature does not count.
fn unknown_authority(hint: Option<(String, &Certificate<'_>)>) -> Invalid {
    let mut text = "x509: certificate signed by unknown authority".to_owned();
    if let Some((why, issuer)) = hint {
        let name = match (&issuer.subject.common_name, &issuer.subject.organization) {
            (name, _) if !name.is_empty() => name.clone(),
            (_, Some(organization)) => organization.clone(),
            // RFC 5280 allows 20 bytes, and printing a longer number takes quadratic time.
            _ => {
                let serial = issuer.serial.get(..21).unwrap_or(issuer.serial);
                format!("serial:{}", BigUint::from_bytes_be(serial))
            }
        };
        let (why, name) = (quote(&why), quote(&name));
        text += &format!(
            " (possibly because of {why} while trying to verify candidate authority certificate {name})"
        );
    }
    Invalid::UnknownAuthority(text)
}

fn other(why: &str) -> Invalid {
    Invalid::Other(format!("x509: {why}"))
}
