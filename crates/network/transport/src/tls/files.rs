//! Certificate files: reads them with a size limit, detects changes, and parses them.
//!
//! PEM files may have other sections between the wanted ones. They are skipped, as in Go. A
//! revocation list may be PEM or DER: etcd 3.5 reads both, 3.7 only DER.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use sha2::{Digest as _, Sha256};

/// Limit for a file with certificates or a key; real ones are far smaller.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// Limit for revocation lists. They need about 40 bytes for each certificate, and large authorities
/// revoke many.
const LIST_BYTES_MAX: u64 = 64 << 20;

/// Purpose of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// Certificate to serve with.
    Certificate,
    /// Key of that certificate.
    Key,
    /// Certificate to connect with, if it is not the same.
    ClientCertificate,
    /// Key of that certificate.
    ClientKey,
    /// Authorities that may sign the other end's certificate.
    Authorities,
    /// Revocation lists.
    Revoked,
}

impl Kind {
    /// Name in messages and metrics.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::Certificate => "certificate",
            Kind::Key => "key",
            Kind::ClientCertificate => "client-certificate",
            Kind::ClientKey => "client-key",
            Kind::Authorities => "ca",
            Kind::Revoked => "crl",
        }
    }

    fn bytes_max(self) -> u64 {
        match self {
            Kind::Revoked => LIST_BYTES_MAX,
            _ => FILE_BYTES_MAX,
        }
    }
}

/// Paths of the files of one identity, each [`Kind`] at most once.
#[derive(Clone, Debug, Default)]
pub(crate) struct Files(pub Vec<(Kind, PathBuf)>);

/// Metadata that changes when a file is replaced or written: device, inode, length, time of
/// modification and time of change. `None`: it cannot be read.
pub(crate) type Stamp = Option<(u64, u64, u64, i128, i128)>;

/// Content of all files, read at one time.
#[derive(Clone, Debug)]
pub(crate) struct Contents {
    files: Vec<(Kind, PathBuf, Vec<u8>)>,
}

impl Files {
    /// Metadata of the files, to detect changes cheaply: one system call per file.
    pub(crate) fn stamps(&self) -> Vec<Stamp> {
        self.0.iter().map(|(_, path)| stamp(path)).collect()
    }

    /// Reads all files.
    ///
    /// # Errors
    /// A file cannot be read, with Go's text: `open FILE: no such file or directory`.
    pub(crate) fn read(&self) -> Result<Contents, String> {
        let mut files = Vec::with_capacity(self.0.len());
        for (kind, path) in &self.0 {
            let bytes = read_bounded(path, kind.bytes_max())
                .map_err(|why| format!("open {}: {}", path.display(), in_gos_words(&why)))?;
            files.push((*kind, path.clone(), bytes));
        }
        Ok(Contents { files })
    }

    /// Path of the file of a kind.
    pub(crate) fn path(&self, kind: Kind) -> Option<&Path> {
        let found = self.0.iter().find(|(known, _)| *known == kind);
        found.map(|(_, path)| path.as_path())
    }
}

impl Contents {
    /// Hash of all files, to detect changes of their content.
    pub(crate) fn digest(&self) -> [u8; 32] {
        let mut hash = Sha256::new();
        for (kind, _, bytes) in &self.files {
            hash.update([*kind as u8]);
            hash.update((bytes.len() as u64).to_le_bytes());
            hash.update(bytes);
        }
        hash.finalize().into()
    }

    /// A certificate with its intermediates, and its key. `None` if one of the two files is not
    /// configured.
    pub(crate) fn pair(&self, certificate: Kind, key: Kind) -> Result<Option<Pair>, String> {
        let (Some((path, chain_bytes)), Some((key_path, key))) =
            (self.get(certificate), self.get(key))
        else {
            return Ok(None);
        };
        let chain = certificates(path, chain_bytes)?;
        if chain.is_empty() {
            return Err(missing(path, chain_bytes, "certificate"));
        }
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|why| match why {
            _ if is_encrypted(key) => format!(
                "{0}: the key is encrypted, which is not supported: decrypt it (openssl pkey -in \
                 {0} -out NEW_FILE) and restrict the file's permissions",
                key_path.display()
            ),
            pem::Error::NoItemsFound => missing(key_path, key, "key"),
            why => corrupt(key_path, &why),
        })?;
        Ok(Some((chain, key)))
    }

    /// Certificates of the trusted authorities, at least one. `None` if no such file is configured.
    pub(crate) fn authorities(&self) -> Result<Option<Vec<CertificateDer<'static>>>, String> {
        let Some((path, bytes)) = self.get(Kind::Authorities) else {
            return Ok(None);
        };
        let found = certificates(path, bytes)?;
        if found.is_empty() {
            return Err(format!(
                "{}: the file contains no certificate; expected CA certificates in PEM format",
                path.display()
            ));
        }
        Ok(Some(found))
    }

    /// The revocation lists. `None` if no such file is configured.
    pub(crate) fn lists(
        &self,
    ) -> Result<Option<Vec<CertificateRevocationListDer<'static>>>, String> {
        let Some((path, bytes)) = self.get(Kind::Revoked) else {
            return Ok(None);
        };
        let lists: Vec<_> = CertificateRevocationListDer::pem_slice_iter(bytes)
            .collect::<Result<_, _>>()
            .map_err(|why| corrupt(path, &why))?;
        if lists.is_empty() {
            return Ok(Some(vec![bytes.to_vec().into()]));
        }
        Ok(Some(lists))
    }

    /// Path of the file of a kind, for messages about it.
    pub(crate) fn path(&self, kind: Kind) -> String {
        self.get(kind)
            .map_or(String::new(), |(path, _)| path.display().to_string())
    }

    fn get(&self, kind: Kind) -> Option<(&Path, &[u8])> {
        let found = self.files.iter().find(|(known, ..)| *known == kind);
        let (_, path, bytes) = found?;
        // Editors of Windows put a byte order mark first. It would hide the first section.
        Some((
            path,
            bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes),
        ))
    }

    /// Content that is in no file.
    pub(crate) fn of(files: &[(Kind, &[u8])]) -> Self {
        let file = |(kind, bytes): &(Kind, &[u8])| (*kind, PathBuf::from("/f"), bytes.to_vec());
        Contents {
            files: files.iter().map(file).collect(),
        }
    }
}

/// Whether a key needs a password: in PKCS #8 or in the older format.
fn is_encrypted(key: &[u8]) -> bool {
    has(key, "BEGIN ENCRYPTED PRIVATE KEY") || has(key, "Proc-Type: 4,ENCRYPTED")
}

fn has(bytes: &[u8], text: &str) -> bool {
    let mut windows = bytes.windows(text.len());
    windows.any(|window| window == text.as_bytes())
}

/// Error for a file without a certificate or key (`wanted`): the likely reason, and what to do.
fn missing(path: &Path, bytes: &[u8], wanted: &str) -> String {
    let path = path.display();
    let why = if has(bytes, "-----BEGIN CERTIFICATE-----") {
        "it contains a certificate: are the certificate and key files swapped?"
    } else if has(bytes, "PRIVATE KEY-----") {
        "it contains a key: are the certificate and key files swapped?"
    } else if bytes.is_empty() {
        "the file is empty"
    } else if bytes[0] == 0x30 {
        "it looks like DER: convert it (openssl x509 or openssl pkey, with -inform DER)"
    } else {
        "expected a PEM block starting with -----BEGIN"
    };
    format!("{path}: tls: failed to find any PEM data in {wanted} input: {why}")
}

/// A certificate with its intermediates, and its key.
pub(crate) type Pair = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

fn certificates(path: &Path, bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    CertificateDer::pem_slice_iter(bytes)
        .collect::<Result<_, _>>()
        .map_err(|why| corrupt(path, &why))
}

fn corrupt(path: &Path, why: &pem::Error) -> String {
    let path = path.display();
    match why {
        pem::Error::MissingSectionEnd { .. } => {
            format!("{path}: a PEM block has no -----END line: is the file truncated?")
        }
        why => format!("{path}: {why}"),
    }
}

fn stamp(path: &Path) -> Stamp {
    let found = fs::metadata(path).ok()?;
    let time = |seconds: i64, ns: i64| i128::from(seconds) * 1_000_000_000 + i128::from(ns);
    Some((
        found.dev(),
        found.ino(),
        found.size(),
        time(found.mtime(), found.mtime_nsec()),
        time(found.ctime(), found.ctime_nsec()),
    ))
}

fn read_bounded(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(bytes_max + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        return Err(io::Error::other(format!(
            "larger than {} MiB",
            bytes_max >> 20
        )));
    }
    Ok(bytes)
}

fn in_gos_words(why: &io::Error) -> String {
    match why.kind() {
        io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
        io::ErrorKind::IsADirectory => "is a directory".to_owned(),
        _ => why.to_string(),
    }
}
