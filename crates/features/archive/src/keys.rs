//! The keys of age, as `age-keygen` writes them. Source: <https://age-encryption.org/v1>.

use std::path::Path;

use aws_lc_rs::agreement::{self, PrivateKey, UnparsedPublicKey, X25519};

use crate::read_text;

const PUBLIC: &str = "age";
const SECRET: &str = "age-secret-key-";

/// A public key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recipient(pub(crate) [u8; 32]);

/// A secret key.
pub struct Identity {
    key: PrivateKey,
    pub(crate) recipient: Recipient,
}

fn decode(text: &str, kind: &str) -> Option<[u8; 32]> {
    let (prefix, bytes) = bech32::decode(text).ok()?;
    bytes
        .try_into()
        .ok()
        .filter(|_| prefix.to_lowercase() == kind)
}

/// The lines that are no comments.
fn lines(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().map(str::trim);
    lines.filter(|line| !line.is_empty() && !line.starts_with('#'))
}

fn is_secret(text: &str) -> bool {
    text.to_ascii_lowercase().contains(SECRET)
}

impl Recipient {
    /// Reads keys, and paths of files with keys, between commas.
    ///
    /// # Errors
    /// The cause. It never repeats a key, which may be the secret one.
    pub fn read_all(list: &str) -> Result<Vec<Recipient>, String> {
        let mut recipients = Vec::new();
        for item in list.split(',').map(str::trim).filter(|i| !i.is_empty()) {
            let is_key = item.starts_with("ssh-") || is_secret(item) || !item.contains(['/', '.']);
            let text = match is_key {
                true => item.to_owned(),
                false => read_text(Path::new(item))?,
            };
            for key in lines(&text).flat_map(str::split_whitespace) {
                recipients.push(Recipient::parse(key)?);
            }
        }
        // An empty file must not turn encryption off.
        match recipients.is_empty() && !list.is_empty() {
            true => Err("no key found; create one with `age-keygen`".to_owned()),
            false => Ok(recipients),
        }
    }

    pub(crate) fn parse(text: &str) -> Result<Recipient, String> {
        let recipient = decode(text, PUBLIC).map(Recipient);
        let usable = recipient.filter(|other| Identity::generate().agree(other).is_some());
        usable.ok_or_else(|| {
            let why = if is_secret(text) {
                "this is the secret key, which members must not have; `age-keygen -y FILE` prints the public one"
            } else {
                "invalid age public key; expected 62 characters starting with age1"
            };
            why.to_owned()
        })
    }
}

impl std::fmt::Display for Recipient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let prefix = bech32::Hrp::parse_unchecked(PUBLIC);
        bech32::encode_to_fmt::<bech32::Bech32, _>(f, prefix, &self.0).map_err(|_| std::fmt::Error)
    }
}

impl Identity {
    /// A new key.
    #[must_use]
    pub fn generate() -> Identity {
        Identity::of(PrivateKey::generate(&X25519).expect("the system has random numbers"))
    }

    fn of(key: PrivateKey) -> Identity {
        let public = key.compute_public_key().expect("every key has one");
        let recipient = Recipient(public.as_ref().try_into().expect("32 bytes"));
        Identity { key, recipient }
    }

    /// Reads a file of `age-keygen`.
    ///
    /// # Errors
    /// The cause.
    pub fn read_all(path: &Path) -> Result<Vec<Identity>, String> {
        if is_secret(&path.to_string_lossy()) {
            return Err(
                "pass a key file instead, so that the key is not visible in the process list"
                    .to_owned(),
            );
        }
        let text = read_text(path)?;
        let keys: Vec<Identity> = lines(&text).filter_map(Identity::parse).collect();
        if keys.is_empty() {
            let path = path.display();
            if is_secret(&text) {
                return Err(format!(
                    "the key in {path} is truncated or mistyped; expected 74 characters on one line"
                ));
            }
            return Err(format!(
                "{path} has no age secret key (a line starting with AGE-SECRET-KEY-1); if the \
                 file has a passphrase, use <(age -d FILE)"
            ));
        }
        Ok(keys)
    }

    pub(crate) fn parse(text: &str) -> Option<Identity> {
        let key = PrivateKey::from_private_key(&X25519, &decode(text, SECRET)?);
        key.ok().map(Identity::of)
    }

    /// The shared secret. `None`: `other` would make it zero.
    pub(crate) fn agree(&self, other: &Recipient) -> Option<Vec<u8>> {
        let other = UnparsedPublicKey::new(&X25519, other.0);
        agreement::agree(&self.key, other, (), |secret| Ok(secret.to_vec())).ok()
    }
}
