//! Certificates for tests: authorities, the certificates they sign, and their revocation lists. All
//! files are in the test's folder and are removed with it.

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams,
    SerialNumber,
};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// A certificate authority.
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    key: String,
    /// The intermediate certificates between this authority and the root. A holder of a certificate
    /// signed here must send them too.
    between: String,
}

/// The properties of a new certificate. The default is valid for 127.0.0.1, for clients and
/// servers, from yesterday for thirty days.
#[derive(Clone)]
pub struct CertSpec<'a> {
    pub common_name: &'a str,
    /// Host names and addresses.
    pub hosts: &'a [&'a str],
    pub serial: u64,
    /// Start of the validity period, in days from now.
    pub from: i64,
    pub until: i64,
    pub for_servers: bool,
    pub for_clients: bool,
}

impl Default for CertSpec<'_> {
    fn default() -> Self {
        CertSpec {
            common_name: "quorate",
            hosts: &["127.0.0.1", "localhost"],
            serial: 100,
            from: -1,
            until: 30,
            for_servers: true,
            for_clients: true,
        }
    }
}

/// A certificate and its key, as PEM.
#[derive(Clone)]
pub struct Issued {
    pub certificate: String,
    pub key: String,
}

impl Authority {
    /// A self-signed root.
    pub fn new(name: &str) -> Authority {
        let (params, key) = authority(name);
        let text = key.serialize_pem();
        Authority {
            issuer: CertifiedIssuer::self_signed(params, key).expect("a certificate"),
            key: text,
            between: String::new(),
        }
    }

    /// An intermediate authority, signed by this one.
    pub fn intermediate(&self, name: &str) -> Authority {
        let (params, key) = authority(name);
        let text = key.serialize_pem();
        let issuer = CertifiedIssuer::signed_by(params, key, &self.issuer).expect("a certificate");
        Authority {
            between: issuer.pem() + &self.between,
            issuer,
            key: text,
        }
    }

    /// Its own certificate.
    pub fn pem(&self) -> String {
        self.issuer.pem()
    }

    /// Its certificate with its key, for a client or server that uses it directly.
    pub fn itself(&self) -> Issued {
        Issued {
            certificate: self.pem(),
            key: self.key.clone(),
        }
    }

    /// Signs a certificate.
    pub fn issue(&self, spec: &CertSpec) -> Issued {
        let hosts: Vec<_> = spec.hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut params = CertificateParams::new(hosts).expect("names");
        let name = &mut params.distinguished_name;
        name.push(DnType::CommonName, spec.common_name);
        params.serial_number = Some(SerialNumber::from(spec.serial));
        params.not_before = in_days(spec.from).into();
        params.not_after = in_days(spec.until).into();
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        if spec.for_servers {
            params
                .extended_key_usages
                .push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        if spec.for_clients {
            params
                .extended_key_usages
                .push(ExtendedKeyUsagePurpose::ClientAuth);
        }
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        Issued {
            certificate: certificate.pem() + &self.between,
            key: key.serialize_pem(),
        }
    }

    /// A revocation list of these serial numbers, as DER.
    pub fn revoke(&self, serials: &[u64]) -> Vec<u8> {
        self.list(serials).der().to_vec()
    }

    /// The same list as PEM.
    pub fn revoke_pem(&self, serials: &[u64]) -> String {
        self.list(serials).pem().expect("text")
    }

    fn list(&self, serials: &[u64]) -> rcgen::CertificateRevocationList {
        let revoked = |serial: &u64| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: in_days(-1).into(),
            reason_code: None,
            invalidity_date: None,
        };
        CertificateRevocationListParams {
            this_update: in_days(-1).into(),
            next_update: in_days(1).into(),
            crl_number: SerialNumber::from(1u64),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        }
        .signed_by(&self.issuer)
        .expect("a list")
    }
}

/// A folder for the files that flags name.
pub struct Folder(tempfile::TempDir);

impl Default for Folder {
    fn default() -> Self {
        Folder(tempfile::tempdir().expect("a folder"))
    }
}

impl Folder {
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// The path as text.
    pub fn text(&self, name: &str) -> String {
        self.path(name).display().to_string()
    }

    /// Writes a file and renames it into place, as tools that renew certificates do.
    pub fn put(&self, name: &str, bytes: impl AsRef<[u8]>) -> String {
        let unfinished = self.path("unfinished");
        std::fs::write(&unfinished, bytes).expect("written");
        std::fs::rename(unfinished, self.path(name)).expect("renamed");
        self.text(name)
    }

    /// Writes `NAME.pem` and `NAME-key.pem`.
    pub fn put_pair(&self, name: &str, issued: &Issued) -> (String, String) {
        (
            self.put(&format!("{name}.pem"), &issued.certificate),
            self.put(&format!("{name}-key.pem"), &issued.key),
        )
    }
}

fn authority(name: &str) -> (CertificateParams, KeyPair) {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::CrlSign,
        KeyUsagePurpose::DigitalSignature,
    ];
    (
        params,
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"),
    )
}

fn in_days(days: i64) -> SystemTime {
    let span = DAY * u32::try_from(days.unsigned_abs()).expect("some days");
    match days {
        ..0 => SystemTime::now() - span,
        _ => SystemTime::now() + span,
    }
}
