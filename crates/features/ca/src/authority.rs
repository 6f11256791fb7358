//! The two CAs of a cluster, and the certificates that they sign.
//!
//! A rotation cross-signs each new CA with the old one, and every new certificate comes with that
//! cross-certificate. Holders of either CA then accept each other, so members and clients may learn
//! of the rotation in any order.

use std::net::Ipv4Addr;
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pki::x509::Certificate;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PKCS_RSA_SHA256, PublicKeyData, RevokedCertParams, SanType,
    SignatureAlgorithm,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::{Deserialize, Serialize};

use crate::agent::Identity;
use crate::{DAY, Error, fingerprint, hex, random, secret, unhex};

/// Version of the stored form; see `docs/internals/formats/pki.md`.
const FORMAT: u32 = 1;
/// Old CAs that an unfinished rotation may trust. Each adds a certificate to every chain.
const PREVIOUS_MAX: usize = 4;
const CA_LIFETIME: u64 = 20 * 365 * DAY;
/// Certificates are valid from this long ago, for machines whose clocks are behind.
pub(crate) const BACKDATE: u64 = 3600;

/// The CAs of a cluster, with their keys. It has no `Debug`, so that no key reaches a log.
#[derive(Clone, Serialize, Deserialize)]
pub struct Authority {
    format: u32,
    /// Random. A rotation keeps it.
    pub id: String,
    /// Grows at the start and at the end of a rotation.
    generation: u64,
    /// As of the creation of these CAs by a rotation. Older files may lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    created_after: Option<Departures>,
    /// Signs only the certificates of the peer port.
    pub peer: Ca,
    /// Signs the certificates of clients, and of the client port.
    pub client: Ca,
}

/// Changes whenever a machine stops being a member: by its removal, or by a recovery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departures {
    pub cluster_id: u64,
    /// The number of removed members.
    pub removed: usize,
}

/// Members converge on the [`Authority`] with the greatest version.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version(pub u64, pub String);

/// One CA. Certificates and the key are PEM.
#[derive(Clone, Serialize, Deserialize)]
pub struct Ca {
    /// Its common name, which has a random part.
    pub name: String,
    pub certificate: String,
    key: String,
    /// The same name and key, signed by the CA that this one has replaced. If that one was itself
    /// part of the rotation, its `cross` follows.
    cross: Option<String>,
    /// The replaced CAs, while they are still trusted.
    previous: Option<String>,
}

/// The names in a certificate. The issuer chooses all of them.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    /// Empty for a certificate that names no user.
    pub common_name: &'a str,
    /// Empty for a certificate that cannot serve.
    pub hosts: &'a [String],
}

impl Subject<'_> {
    /// The client port's IPv4 addresses are also DNS names, because OpenResty compares only those.
    pub(crate) fn aliases(&self) -> impl Iterator<Item = &String> {
        self.hosts
            .iter()
            .filter(|host| self.common_name.is_empty() && host.parse::<Ipv4Addr>().is_ok())
    }
}

/// The facts of a certificate in PEM.
#[derive(Debug)]
pub struct Issued {
    pub common_name: String,
    pub serial: String,
    pub issuer: String,
    pub not_before: u64,
    pub not_after: u64,
    /// Sorted.
    pub(crate) hosts: Vec<String>,
    key: Vec<u8>,
}

/// A private key: ECDSA on P-256, or RSA for clients that cannot load that.
pub struct Key(KeyPair);

/// An uncompressed point on P-256, or an `RSAPublicKey` of PKCS #1.
struct PublicKey(Vec<u8>, &'static SignatureAlgorithm);

impl Authority {
    /// Two new CAs.
    pub fn new(now: u64) -> Result<Authority, Error> {
        Ok(Authority {
            format: FORMAT,
            id: secret(),
            generation: 1,
            created_after: None,
            peer: Ca::new("peer", None, now)?,
            client: Ca::new("client", None, now)?,
        })
    }

    /// Checks one that was read from a file or from another member.
    pub fn check(&self) -> Result<(), String> {
        if self.format != FORMAT {
            return Err(format!("format {} needs a later release", self.format));
        }
        for ca in [&self.peer, &self.client] {
            let own = Issued::read(&ca.certificate).filter(|own| own.common_name == ca.name);
            let pair = own.zip(Key::read(&ca.key));
            let mut others = ca.cross.iter().chain(&ca.previous);
            if !pair.is_some_and(|(own, key)| own.is_for(&key))
                || others.any(|other| Issued::read(other).is_none())
            {
                return Err("a CA certificate is invalid or does not match its key".into());
            }
        }
        Ok(())
    }

    pub fn version(&self) -> Version {
        Version(self.generation, fingerprint(&self.peer.certificate))
    }

    /// Whether the replaced CAs are still trusted.
    pub fn is_rotating(&self) -> bool {
        self.peer.previous.is_some()
    }

    /// Whether a machine that is no longer a member may have the keys of the unfinished rotation.
    pub fn is_exposed(&self, departures: Departures) -> bool {
        self.is_rotating()
            && self
                .created_after
                .map_or(departures.removed > 0, |then| then != departures)
    }

    /// Whether one more old CA can be trusted.
    pub fn can_rotate(&self) -> bool {
        let previous = self.peer.previous.as_deref().unwrap_or_default();
        CertificateDer::pem_slice_iter(previous.as_bytes()).count() < PREVIOUS_MAX
    }

    /// Replaces both CAs. All old ones stay trusted, and their keys are dropped.
    pub fn rotated(&self, departures: Departures, now: u64) -> Result<Authority, Error> {
        assert!(self.can_rotate(), "too many old CAs");
        Ok(Authority {
            created_after: Some(departures),
            generation: self.generation + 1,
            peer: Ca::new("peer", Some(&self.peer), now)?,
            client: Ca::new("client", Some(&self.client), now)?,
            ..self.clone()
        })
    }

    /// Stops trusting the replaced CAs.
    pub fn finished(&self) -> Authority {
        let mut next = self.clone();
        next.generation += 1;
        (next.peer.previous, next.client.previous) = (None, None);
        next
    }
}

impl Ca {
    fn new(purpose: &str, replaced: Option<&Ca>, now: u64) -> Result<Ca, Error> {
        let name = format!("Quorate {purpose} CA {}", &secret()[..16]);
        let key = Key::generate()?;
        let cross = replaced.map(|old| {
            let mut params = ca_params(&name, now);
            params.use_authority_key_identifier_extension = true;
            let earlier = old.cross.as_deref().filter(|_| old.previous.is_some());
            let cross = params.signed_by(&key.0, &old.issuer()?);
            cross.map(|cross| cross.pem() + earlier.unwrap_or_default())
        });
        Ok(Ca {
            certificate: ca_params(&name, now).self_signed(&key.0)?.pem(),
            cross: cross.transpose()?,
            previous: replaced.map(|old| old.trusted().concat()),
            key: key.pem(),
            name,
        })
    }

    /// The certificates to trust.
    pub fn trusted(&self) -> Vec<String> {
        let all = std::iter::once(&self.certificate).chain(&self.previous);
        let each = all.flat_map(|pem| pem.split_inclusive("-----END CERTIFICATE-----\n"));
        each.map(str::to_owned).collect()
    }

    /// Signs [`Key::public`]. Returns the chain in PEM.
    pub fn issue(
        &self,
        subject: Subject<'_>,
        public_key: &str,
        now: u64,
        lifetime: u64,
    ) -> Result<String, Error> {
        let params = params(subject.common_name, now, lifetime);
        self.sign(params, subject, public_key)
    }

    /// The same for an agent, whose serial number is part of its identity.
    pub fn issue_to_agent(
        &self,
        identity: Identity<'_>,
        public_key: &str,
        now: u64,
        lifetime: u64,
    ) -> Result<String, Error> {
        let subject = Subject {
            common_name: identity.user,
            hosts: &[],
        };
        let mut params = params(identity.user, now, lifetime);
        params.serial_number = Some(identity.serial().into());
        self.sign(params, subject, public_key)
    }

    fn sign(
        &self,
        mut params: CertificateParams,
        subject: Subject<'_>,
        public_key: &str,
    ) -> Result<String, Error> {
        let key = PublicKey::parse(public_key).ok_or(rcgen::Error::CouldNotParseKeyPair)?;
        params.subject_alt_names = CertificateParams::new(subject.hosts)?.subject_alt_names;
        for alias in subject.aliases() {
            params
                .subject_alt_names
                .push(SanType::DnsName(alias.as_str().try_into()?));
        }
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // Also for servers: after a rollback, etcd's gateway is a client of its own member.
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if !subject.hosts.is_empty() {
            (params.extended_key_usages).push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let leaf = params.signed_by(&key, &self.issuer()?)?.pem();
        Ok(leaf + self.cross.as_deref().unwrap_or_default())
    }

    /// A revocation list in DER, which every release of etcd reads.
    pub(crate) fn revocation_list<'a>(
        &self,
        serials: impl Iterator<Item = &'a String>,
        now: u64,
    ) -> Result<Vec<u8>, Error> {
        let entry = |serial: &String| RevokedCertParams {
            serial_number: unhex(serial).into(),
            revocation_time: time(now).into(),
            reason_code: None,
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update: time(now).into(),
            next_update: time(now + CA_LIFETIME).into(),
            crl_number: now.into(),
            issuing_distribution_point: None,
            revoked_certs: serials.map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        Ok(params.signed_by(&self.issuer()?)?.der().to_vec())
    }

    fn issuer(&self) -> Result<Issuer<'static, KeyPair>, rcgen::Error> {
        let key = KeyPair::from_pem(&self.key)?;
        Ok(Issuer::new(ca_params(&self.name, 0), key))
    }
}

fn ca_params(name: &str, now: u64) -> CertificateParams {
    let mut params = params(name, now, CA_LIFETIME);
    // A CA is not renewed, so it must outlast the correction of a clock that was ahead.
    params.not_before = time(now.saturating_sub(365 * DAY)).into();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn params(common_name: &str, now: u64, lifetime: u64) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    (params.distinguished_name).push(DnType::OrganizationName, "Quorate");
    if !common_name.is_empty() {
        (params.distinguished_name).push(DnType::CommonName, common_name);
    }
    params.not_before = time(now.saturating_sub(BACKDATE)).into();
    params.not_after = time(now + lifetime.min(CA_LIFETIME)).into();
    // Positive and without a leading zero, so that its encoding is these bytes.
    let mut serial = random();
    serial[0] = serial[0] & 0x3f | 0x40;
    params.serial_number = Some(serial.to_vec().into());
    params
}

fn time(seconds: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
}

impl Issued {
    /// Reads the first certificate, without verifying it.
    pub fn read(pem: &str) -> Option<Issued> {
        let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
        let parsed = Certificate::parse(&der).ok()?;
        let names = &parsed.extensions.names;
        let mut hosts: Vec<_> = names.hosts.iter().map(ToString::to_string).collect();
        hosts.extend(names.addresses.iter().map(ToString::to_string));
        hosts.sort();
        Some(Issued {
            serial: hex(parsed.serial),
            not_before: parsed.not_before.try_into().ok()?,
            not_after: parsed.not_after.try_into().ok()?,
            key: parsed.key.der.to_vec(),
            common_name: parsed.subject.common_name,
            issuer: parsed.issuer.common_name,
            hosts,
        })
    }

    pub fn is_for(&self, key: &Key) -> bool {
        self.key == key.0.subject_public_key_info()
    }
}

impl Key {
    pub fn generate() -> Result<Key, Error> {
        Ok(Key(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?))
    }

    /// Of 2,048 bits.
    pub fn generate_rsa() -> Result<Key, Error> {
        Ok(Key(KeyPair::generate_for(&PKCS_RSA_SHA256)?))
    }

    /// Reads the first section of `pem`.
    pub fn read(pem: &str) -> Option<Key> {
        let key = Key(KeyPair::from_pem(pem).ok()?);
        PublicKey::parse(&key.public()).map(|_| key)
    }

    pub fn is_rsa(&self) -> bool {
        self.0.is_compatible(&PKCS_RSA_SHA256)
    }

    /// Of a generated key. An RSA key is in PKCS #1, which old releases of NSS need.
    pub fn pem(&self) -> String {
        // The headers, version and algorithm with which PKCS #8 precedes an RSA key.
        const WRAPPER_BYTES: usize = 26;
        if !self.is_rsa() {
            return self.0.serialize_pem();
        }
        let lines = self.0.serialized_der()[WRAPPER_BYTES..].chunks(48);
        let body: String = lines.map(|line| STANDARD.encode(line) + "\n").collect();
        let label = "RSA PRIVATE KEY";
        format!("-----BEGIN {label}-----\n{body}-----END {label}-----\n")
    }

    /// The public key, in hexadecimal.
    pub fn public(&self) -> String {
        hex(self.0.der_bytes())
    }
}

impl PublicKey {
    fn parse(text: &str) -> Option<PublicKey> {
        let bytes = Some(unhex(text)).filter(|bytes| hex(bytes) == text)?;
        let algorithm = match (bytes.len(), &bytes[..]) {
            (65, [4, ..]) => &PKCS_ECDSA_P256_SHA256,
            // 2,048, 3,072 or 4,096 bits, with the exponent 65,537.
            (270 | 398 | 526, [0x30, 0x82, .., 2, 3, 1, 0, 1]) => &PKCS_RSA_SHA256,
            _ => return None,
        };
        Some(PublicKey(bytes, algorithm))
    }
}

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.1
    }
}

#[cfg(test)]
mod tests {
    use pki::x509::{self, Options, Roots, Usage};
    use rustls::pki_types::UnixTime;

    use super::*;

    const NOW: u64 = 1_800_000_000;

    fn accepts(verifier: &Ca, issuer: &Ca, usage: Usage) -> bool {
        let subject = Subject {
            common_name: "shop",
            hosts: &[],
        };
        let key = Key::generate().unwrap().public();
        let chain = issuer.issue(subject, &key, NOW, 60).unwrap();
        let chain: Vec<_> = CertificateDer::pem_slice_iter(chain.as_bytes())
            .flatten()
            .collect();
        let chain: Vec<_> = chain
            .iter()
            .map(|der| Certificate::parse(der).unwrap())
            .collect();
        let mut roots = Roots::default();
        for root in verifier.trusted() {
            roots
                .add(CertificateDer::from_pem_slice(root.as_bytes()).unwrap())
                .unwrap();
        }
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let options = Options {
            roots: &roots,
            usage,
            now: UnixTime::since_unix_epoch(Duration::from_secs(NOW)),
            algorithms: provider.signature_verification_algorithms.all,
        };
        x509::verify(&chain[0], &chain[1..], options).is_ok()
    }

    #[test]
    fn neighbouring_stages_of_a_rotation_accept_each_other() {
        let old = Authority::new(NOW).unwrap();
        let [new, rival] = [(); 2].map(|()| old.rotated(Departures::default(), NOW).unwrap());
        let finished = new.finished();
        for (a, b) in [(&old, &new), (&new, &rival), (&new, &finished)] {
            assert!(accepts(&a.peer, &b.peer, Usage::Client));
            assert!(accepts(&b.peer, &a.peer, Usage::Client));
            assert_ne!(a.version(), b.version());
            assert_eq!(b.check(), Ok(()));
        }
        assert!(!accepts(&finished.peer, &old.peer, Usage::Client));
        assert!(old.version() < new.version() && rival.version() < finished.version());
    }

    #[test]
    fn a_rotation_that_begins_again_trusts_all_old_cas_until_it_ends() {
        let mut stages = vec![Authority::new(NOW).unwrap()];
        let after = |cluster_id, removed| Departures {
            cluster_id,
            removed,
        };
        for removed in 0..PREVIOUS_MAX {
            let new = stages[removed].rotated(after(1, removed), NOW).unwrap();
            assert!(!new.is_exposed(after(1, removed)));
            assert!(new.is_exposed(after(1, removed + 1)) && new.is_exposed(after(2, removed)));
            for old in &stages {
                assert!(accepts(&old.client, &new.client, Usage::Client));
                assert!(accepts(&new.client, &old.client, Usage::Client));
                assert!(!accepts(&new.finished().client, &old.client, Usage::Client));
            }
            stages.push(new);
        }
        assert!(!stages[PREVIOUS_MAX].can_rotate());
    }

    #[test]
    fn a_client_certificate_can_neither_serve_nor_pass_as_a_peer() {
        let Authority { peer, client, .. } = Authority::new(NOW).unwrap();
        assert!(accepts(&client, &client, Usage::Client));
        assert!(!accepts(&client, &client, Usage::Server));
        assert!(!accepts(&peer, &client, Usage::Client));
    }
}
