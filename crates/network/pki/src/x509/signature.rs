//! Public keys, and the algorithms with which certificates may be signed.
//!
//! Source: Go `crypto/x509`, `parsePublicKey`, `getSignatureAlgorithmFromAI`, `checkSignature`.

use rustls::pki_types::{AlgorithmIdentifier, SignatureVerificationAlgorithm, alg_id};

use super::certificate::Certificate;
use super::der::{INTEGER, NULL, OID, Reader, SEQUENCE, constructed};

/// Signature algorithms of the cryptographic library, each for one kind of key.
pub(crate) type Algorithms<'a> = &'a [&'a dyn SignatureVerificationAlgorithm];

/// The library verifies no signature of a shorter key. Go's limit is 1024.
const RSA_BITS_MIN: usize = 2048;

/// Object identifiers, and the beginnings of those that differ in their last arc.
const PKCS1: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1];
const ECDSA_WITH: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 4];
const SHA2: &[u8] = &[0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2];
const EC_KEY: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1];
const P224: &[u8] = &[OID, 5, 0x2b, 0x81, 4, 0, 0x21];

/// The key of a certificate's subject.
#[derive(Debug)]
pub struct PublicKey<'a> {
    /// The whole `SubjectPublicKeyInfo`.
    pub der: &'a [u8],
    /// Content of its `AlgorithmIdentifier`.
    algorithm: &'a [u8],
    bytes: &'a [u8],
    rsa_bits: Option<usize>,
}

impl<'a> PublicKey<'a> {
    /// A key of an unknown kind is no error. It verifies no signature.
    pub(super) fn parse(fields: &mut Reader<'a>) -> Result<Self, &'static str> {
        let mut read = || {
            let (der, mut inner) = fields.whole_sequence()?;
            Some((der, inner.read(SEQUENCE)?, inner.bits()?))
        };
        let (der, algorithm, bytes) = read().ok_or("x509: malformed spki")?;
        let mut parameters = Reader(algorithm);
        let kind = parameters.oid().ok_or("x509: malformed OID")?;
        let mut rsa_bits = None;
        if kind.strip_prefix(PKCS1) == Some(&[1]) {
            if parameters.0 != NULL {
                return Err("x509: RSA key missing NULL parameters");
            }
            rsa_bits = Some(modulus_bits(bytes).ok_or("x509: invalid RSA public key")?);
        } else if kind == EC_KEY {
            let curves = [alg_id::ECDSA_P256, alg_id::ECDSA_P384, alg_id::ECDSA_P521];
            if !parameters.is_at(OID) {
                return Err("x509: invalid ECDSA parameters");
            }
            if parameters.0 != P224 && !curves.iter().any(|curve| **curve == *algorithm) {
                return Err("x509: unsupported elliptic curve");
            }
            if bytes.first() != Some(&4) {
                return Err("ecdsa: invalid uncompressed public key");
            }
        }
        Ok(PublicKey {
            der,
            algorithm,
            bytes,
            rsa_bits,
        })
    }

    /// Verifies a signature with the first of `candidates` that is made for this kind of key.
    ///
    /// # Errors
    /// There is no such algorithm, or the signature is not this key's.
    pub fn verify<'b>(
        &self,
        candidates: impl IntoIterator<Item = &'b dyn SignatureVerificationAlgorithm>,
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), String> {
        if let Some(bits @ ..RSA_BITS_MIN) = self.rsa_bits {
            return Err(format!(
                "crypto/rsa: {bits}-bit keys are insecure: use at least {RSA_BITS_MIN} bits"
            ));
        }
        let algorithm = candidates
            .into_iter()
            .find(|candidate| *candidate.public_key_alg_id() == *self.algorithm)
            .ok_or("x509: cannot verify signature: algorithm unimplemented")?;
        let verified = algorithm.verify_signature(self.bytes, message, signature);
        let why = match self.rsa_bits {
            Some(_) => "crypto/rsa: verification error",
            None if *self.algorithm == *alg_id::ED25519 => "x509: Ed25519 verification failure",
            None => "x509: ECDSA verification failure",
        };
        verified.map_err(|_| why.to_owned())
    }
}

fn modulus_bits(key: &[u8]) -> Option<usize> {
    let modulus = Reader(key).enter(SEQUENCE)?.integer(INTEGER)?;
    (modulus[0] < 0x80).then(|| modulus.len() * 8 - modulus[0].leading_zeros() as usize)
}

/// Checks that `issuer` may sign certificates, and has signed this one.
pub(crate) fn check(
    certificate: &Certificate<'_>,
    issuer: &Certificate<'_>,
    algorithms: Algorithms<'_>,
) -> Result<(), String> {
    // Before version 3 a certificate cannot say that it is an authority's.
    let is_ca = issuer.extensions.is_ca.unwrap_or(issuer.version < 3);
    if !is_ca || issuer.extensions.forbids_signing {
        let why = "parent certificate cannot sign this kind of certificate";
        return Err(format!("x509: invalid signature: {why}"));
    }
    let usual = usual_form(certificate.algorithm)
        .map_err(|name| format!("x509: cannot verify signature: insecure algorithm {name}"))?;
    let id = usual.as_deref().unwrap_or(certificate.algorithm);
    let candidates = algorithms.iter().copied();
    let candidates = candidates.filter(|candidate| *candidate.signature_alg_id() == *id);
    let key = &issuer.key;
    key.verify(candidates, certificate.signed, certificate.signature)
}

/// The library's encoding of an algorithm that authorities encode in several ways. The error is the
/// name of an insecure algorithm.
fn usual_form(algorithm: &[u8]) -> Result<Option<AlgorithmIdentifier>, &'static str> {
    let mut parameters = Reader(algorithm);
    let id = parameters.oid().unwrap_or_default();
    Ok(
        match (id.strip_prefix(PKCS1), id.strip_prefix(ECDSA_WITH)) {
            (Some([4]), _) => return Err("MD5-RSA"),
            (Some([5]), _) => return Err("SHA1-RSA"),
            (_, Some([1])) => return Err("ECDSA-SHA1"),
            (Some([10]), _) => pss(parameters),
            (Some([11]), _) => Some(alg_id::RSA_PKCS1_SHA256),
            (Some([12]), _) => Some(alg_id::RSA_PKCS1_SHA384),
            (Some([13]), _) => Some(alg_id::RSA_PKCS1_SHA512),
            (_, Some([3, 2])) => Some(alg_id::ECDSA_SHA256),
            (_, Some([3, 3])) => Some(alg_id::ECDSA_SHA384),
            (_, Some([3, 4])) => Some(alg_id::ECDSA_SHA512),
            _ => None,
        },
    )
}

/// RSA-PSS counts if message and mask have the same hash, and the salt is as long as that hash.
fn pss(mut parameters: Reader<'_>) -> Option<AlgorithmIdentifier> {
    let mut fields = parameters.enter(SEQUENCE)?;
    let hash = sha2(fields.enter(constructed(0))?)?;
    let mut mask = fields.enter(constructed(1))?.enter(SEQUENCE)?;
    let is_mgf1 = mask.oid()?.strip_prefix(PKCS1) == Some(&[8]);
    let salt = fields.enter(constructed(2))?.i64(INTEGER)?;
    let has_usual_trailer = matches!(fields.optional(constructed(3))?, None | Some([2, 1, 1]));
    if !is_mgf1 || sha2(mask)? != hash || !has_usual_trailer {
        return None;
    }
    match (hash, salt) {
        ([1], 32) => Some(alg_id::RSA_PSS_SHA256),
        ([2], 48) => Some(alg_id::RSA_PSS_SHA384),
        ([3], 64) => Some(alg_id::RSA_PSS_SHA512),
        _ => None,
    }
}

/// The last arc of a hash of the SHA-2 family.
fn sha2(mut algorithm: Reader<'_>) -> Option<&[u8]> {
    let mut fields = algorithm.enter(SEQUENCE)?;
    let arc = fields.oid()?.strip_prefix(SHA2)?;
    matches!(fields.0, [] | NULL).then_some(arc)
}
