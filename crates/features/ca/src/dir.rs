//! The files of a member with managed certificates. `docs/internals/formats/pki.md` lists them.
//!
//! Every change is one rename. The server's and the peer's key share a file with their certificate,
//! so each renewal can have a new key.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read as _};
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use machine::atomic_file;
use serde::de::DeserializeOwned;

use crate::authority::BACKDATE;
use crate::registry::Record;
use crate::{Authority, Ca, DAY, Error, Issued, Key, Subject};

const FILE_BYTES_MAX: u64 = 4 << 20;
const MEMBER: &str = "member-";

/// The directory of `--managed-dir`.
#[derive(Clone, Debug)]
pub struct Dir(pub PathBuf);

/// The member that certificates are issued for.
#[derive(Clone, Debug)]
pub struct Holder {
    pub binding: Binding,
    pub peer_hosts: Vec<String>,
    pub client_hosts: Vec<String>,
    /// Of each certificate. It is renewed after half of that.
    pub lifetime: u64,
}

/// The three files of a client.
#[derive(Clone, Debug)]
pub struct ClientFiles {
    pub ca: PathBuf,
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// The member that a peer certificate is bound to. Both ids are 0 for a tool, and for a member that
/// does not know them yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Binding {
    pub member_id: u64,
    pub cluster_id: u64,
}

impl Binding {
    pub fn common_name(self) -> String {
        format!("{MEMBER}{:x}@{:x}", self.member_id, self.cluster_id)
    }

    pub fn parse(common_name: &str) -> Option<Binding> {
        let (member, cluster) = common_name.strip_prefix(MEMBER)?.split_once('@')?;
        let id = |text| u64::from_str_radix(text, 16).ok();
        Some(Binding {
            member_id: id(member)?,
            cluster_id: id(cluster)?,
        })
    }
}

impl ClientFiles {
    pub fn at(dir: &Path) -> ClientFiles {
        ClientFiles {
            ca: dir.join("ca.crt"),
            certificate: dir.join("client.crt"),
            key: dir.join("client.key"),
        }
    }

    /// The certificate and the key, as far as they can be read.
    pub fn read(&self) -> (Option<Issued>, Option<Key>) {
        let text = |path| read(path).unwrap_or_default();
        (
            Issued::read(&text(&self.certificate)),
            Key::read(&text(&self.key)),
        )
    }
}

impl Dir {
    pub const AUTHORITY: &str = "authority.json";
    pub const PEER_CA: &str = "peer-ca.crt";
    pub const CLIENT_CA: &str = "client-ca.crt";
    pub const PEER: &str = "peer.pem";
    pub const SERVER: &str = "server.pem";
    pub const CRL: &str = "client.crl";
    const REVOKED: &str = "revoked.json";
    const RECORDS: &str = "records";

    /// The path of one of the names above.
    pub fn file(&self, name: &str) -> PathBuf {
        self.0.join("pki").join(name)
    }

    /// The files of the user root.
    pub fn admin(&self) -> ClientFiles {
        ClientFiles::at(&self.0.join("admin"))
    }

    pub fn load(&self) -> Result<Authority, Error> {
        let path = self.file(Dir::AUTHORITY);
        let authority: Authority = read_json(&path)?;
        authority.check().map_err(|why| Error::Corrupt(path, why))?;
        Ok(authority)
    }

    pub fn store(&self, authority: &Authority) -> Result<(), Error> {
        let json = serde_json::to_vec_pretty(authority).expect("texts and numbers");
        write_file(&self.file(Dir::AUTHORITY), json, 0o600)
    }

    /// The serial numbers that this member has seen revoked, with their expiry.
    pub fn load_revoked(&self) -> Result<BTreeMap<String, u64>, Error> {
        match read_json(&self.file(Dir::REVOKED)) {
            Err(Error::Read(_, why)) if why.kind() == io::ErrorKind::NotFound => {
                Ok(BTreeMap::new())
            }
            read => read,
        }
    }

    /// The records that this member has seen. Skips those of later releases.
    pub fn load_records(&self) -> Result<Vec<Record>, Error> {
        let path = self.file(Dir::RECORDS);
        match read(&path) {
            Ok(text) => Ok(text
                .lines()
                .filter_map(|line| Record::decode(line.as_bytes()))
                .collect()),
            Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(why) => Err(Error::Read(path, why)),
        }
    }

    pub fn store_records(&self, records: &[Record]) -> Result<(), Error> {
        let lines: Vec<_> = records.iter().map(Record::encode).collect();
        write_file(&self.file(Dir::RECORDS), lines.join(&b'\n'), 0o600)
    }

    pub fn store_revoked(
        &self,
        authority: &Authority,
        revoked: &BTreeMap<String, u64>,
        now: u64,
    ) -> Result<(), Error> {
        let crl = self.file(Dir::CRL);
        let issuer = authority.client.name.as_bytes();
        let has_issuer =
            fs::read(&crl).is_ok_and(|der| der.windows(issuer.len()).any(|part| part == issuer));
        if has_issuer && self.load_revoked().is_ok_and(|stored| stored == *revoked) {
            return Ok(());
        }
        write_file(
            &crl,
            authority.client.revocation_list(revoked.keys(), now)?,
            0o644,
        )?;
        let json = serde_json::to_vec(revoked).expect("texts and numbers");
        write_file(&self.file(Dir::REVOKED), json, 0o644)
    }

    /// Replaces each certificate that is missing, outdated or past half of its lifetime. Returns
    /// the time of the next renewal.
    pub fn renew(&self, authority: &Authority, holder: &Holder, now: u64) -> Result<u64, Error> {
        let (peer, client) = (&authority.peer, &authority.client);
        write_file(&self.file(Dir::PEER_CA), peer.trusted().concat(), 0o644)?;
        write_file(&self.file(Dir::CLIENT_CA), client.trusted().concat(), 0o644)?;
        let mut due = u64::MAX;
        for (file, ca, common_name, hosts) in [
            (
                Dir::PEER,
                peer,
                &*holder.binding.common_name(),
                &holder.peer_hosts,
            ),
            (Dir::SERVER, client, "", &holder.client_hosts),
        ] {
            let subject = Subject {
                common_name,
                hosts: &canonical(hosts),
            };
            due = due.min(renew(
                ca,
                subject,
                &self.file(file),
                None,
                now,
                holder.lifetime,
            )?);
        }
        Ok(due.min(self.renew_admin(authority, now, holder.lifetime)?))
    }

    /// The part of [`Dir::renew`] for the files of root.
    pub fn renew_admin(
        &self,
        authority: &Authority,
        now: u64,
        lifetime: u64,
    ) -> Result<u64, Error> {
        let (ca, admin) = (&authority.client, self.admin());
        write_file(&admin.ca, ca.trusted().concat(), 0o644)?;
        let root = Subject {
            common_name: "root",
            hosts: &[],
        };
        renew(
            ca,
            root,
            &admin.certificate,
            Some(&admin.key),
            now,
            lifetime,
        )
    }

    /// Writes a peer certificate without a member id, with which a tool can read the member list.
    pub fn probe(&self, authority: &Authority, now: u64) -> Result<PathBuf, Error> {
        let subject = Subject {
            common_name: &Binding::default().common_name(),
            hosts: &[],
        };
        let path = self.file("probe.pem");
        renew(&authority.peer, subject, &path, None, now, DAY)?;
        Ok(path)
    }

    /// Deletes all keys and certificates.
    pub fn erase(&self) -> Result<(), Error> {
        let dirs = ["pki", "admin"].map(|name| self.0.join(name));
        for dir in dirs.into_iter().filter(|dir| dir.exists()) {
            fs::remove_dir_all(&dir).map_err(|why| Error::Write(dir, why))?;
        }
        Ok(())
    }
}

/// Returns when the certificate is due again. A key in a file of its own is kept, because two files
/// cannot be replaced at once.
fn renew(
    ca: &Ca,
    subject: Subject<'_>,
    path: &Path,
    key_path: Option<&Path>,
    now: u64,
    lifetime: u64,
) -> Result<u64, Error> {
    let key = Key::read(&read(key_path.unwrap_or(path)).unwrap_or_default());
    let mut hosts: Vec<_> = subject
        .hosts
        .iter()
        .chain(subject.aliases())
        .cloned()
        .collect();
    hosts.sort();
    if let Some(old) = Issued::read(&read(path).unwrap_or_default())
        && key.as_ref().is_some_and(|key| old.is_for(key))
        && (&*old.common_name, &*old.hosts) == (subject.common_name, &*hosts)
        && old.issuer == ca.name
        && old.not_after == old.not_before + BACKDATE + lifetime
        && (old.not_before + BACKDATE..old.not_after - lifetime / 2).contains(&now)
    {
        return Ok(old.not_after - lifetime / 2);
    }
    let key = key
        .filter(|_| key_path.is_some())
        .map_or_else(Key::generate, Ok)?;
    let chain = ca.issue(subject, &key.public(), now, lifetime)?;
    match key_path {
        Some(key_path) => {
            write_file(key_path, key.pem(), 0o600)?;
            write_file(path, chain, 0o644)?;
        }
        None => write_file(path, key.pem() + &chain, 0o600)?,
    }
    Ok(now + lifetime.div_ceil(2))
}

/// Whether a certificate can have this IP address or DNS name. The first label may be `*`.
pub fn is_host(text: &str) -> bool {
    let name = text.strip_prefix("*.").unwrap_or(text);
    text.parse::<IpAddr>().is_ok() || rustls::pki_types::DnsName::try_from(name).is_ok()
}

/// Hosts as [`Issued`] has them, without wildcard addresses.
fn canonical(hosts: &[String]) -> Vec<String> {
    let canonical = |host: &String| match host.parse::<IpAddr>() {
        Ok(address) => (!address.is_unspecified()).then(|| address.to_string()),
        Err(_) => (!host.is_empty()).then(|| host.trim_end_matches('.').to_lowercase()),
    };
    let mut hosts: Vec<_> = hosts.iter().filter_map(canonical).collect();
    hosts.sort();
    hosts.dedup();
    hosts
}

fn read(path: &Path) -> io::Result<String> {
    io::read_to_string(File::open(path)?.take(FILE_BYTES_MAX))
}

fn read_json<T: DeserializeOwned>(path: &Path) -> Result<T, Error> {
    let text = read(path).map_err(|why| Error::Read(path.into(), why))?;
    // The parser's own text could quote a key.
    serde_json::from_str(&text)
        .map_err(|why| Error::Corrupt(path.into(), format!("invalid JSON in line {}", why.line())))
}

/// Replaces a file atomically and durably, unless it has this content. Creates its directory.
pub fn write_file(path: &Path, content: impl AsRef<[u8]>, mode: u32) -> Result<(), Error> {
    let content = content.as_ref();
    if read(path).is_ok_and(|old| old.as_bytes() == content) {
        return Ok(());
    }
    // A tool may write the same file as the running member.
    let temporary = path.with_extension(format!("{}.tmp", &crate::secret()[..8]));
    let write = || {
        let path = std::path::absolute(path)?;
        let dir = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
        if !dir.exists() {
            DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
            File::open(dir.join(".."))?.sync_all()?;
        }
        atomic_file::write(&path, &temporary, content, mode)
    };
    write().map_err(|why| Error::Write(path.into(), why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_replaced_exactly_when_it_is_outdated() {
        const NOW: u64 = 1_800_000_000;
        let authority = Authority::new(NOW).unwrap();
        let rotated = authority.rotated(Default::default(), NOW).unwrap();
        let holder = Holder {
            binding: Binding::default(),
            peer_hosts: ["One.Example.", "0:0::1", "0.0.0.0"]
                .map(String::from)
                .into(),
            client_hosts: vec!["localhost".into()],
            lifetime: 100,
        };
        let with = |change: fn(&mut Holder)| {
            let mut holder = holder.clone();
            change(&mut holder);
            holder
        };
        for (case, later, holder_later, now, is_replaced) in [
            ("young", &authority, holder.clone(), NOW + 49, false),
            (
                "half of its life",
                &authority,
                holder.clone(),
                NOW + 50,
                true,
            ),
            (
                "long expired",
                &authority,
                holder.clone(),
                NOW + 400 * DAY,
                true,
            ),
            (
                "clock set back",
                &authority,
                holder.clone(),
                NOW - DAY,
                true,
            ),
            ("new CA", &rotated, holder.clone(), NOW, true),
            (
                "new id",
                &authority,
                with(|h| h.binding.member_id = 8),
                NOW,
                true,
            ),
            (
                "new address",
                &authority,
                with(|h| h.peer_hosts.truncate(1)),
                NOW,
                true,
            ),
            (
                "new lifetime",
                &authority,
                with(|h| h.lifetime = 60),
                NOW,
                true,
            ),
        ] {
            let temporary = tempfile::tempdir().unwrap();
            let dir = Dir(temporary.path().into());
            let key = || {
                Key::read(&read(&dir.file(Dir::PEER)).unwrap())
                    .unwrap()
                    .public()
            };
            assert_eq!(dir.renew(&authority, &holder, NOW).unwrap(), NOW + 50);
            let first = key();
            assert!(
                dir.renew(later, &holder_later, now).unwrap() > now,
                "{case}"
            );
            assert_eq!(key() != first, is_replaced, "{case}");
        }
    }
}
