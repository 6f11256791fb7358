//! Files of age for X25519 keys, with the algorithms of AWS-LC. Source: <https://age-encryption.org/v1>.

use std::fmt::Write as _;

use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::{hkdf, hmac, rand};
use backup::Unreadable;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;

use crate::{Identity, Recipient};

const VERSION: &str = "age-encryption.org/v1\n";
const CHUNK_BYTES: usize = 64 << 10;
const TAG_BYTES: usize = 16;
const HEADER_BYTES_MAX: usize = 64 << 10;

fn derive<K: hkdf::KeyType, T: for<'a> From<hkdf::Okm<'a, K>>>(
    kind: K,
    secret: &[u8],
    salt: &[u8],
    purpose: &str,
) -> T {
    let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(secret);
    let purpose = [purpose.as_bytes()];
    T::from(extracted.expand(&purpose, kind).expect("32 bytes"))
}

fn cipher(secret: &[u8], salt: &[u8], purpose: &str) -> LessSafeKey {
    let key: UnboundKey = derive(&CHACHA20_POLY1305, secret, salt, purpose);
    LessSafeKey::new(key)
}

/// The cipher around the file's key.
fn wrapper(secret: &[u8], share: &Recipient, recipient: &Recipient) -> LessSafeKey {
    let salt = [share.0, recipient.0].concat();
    cipher(secret, &salt, "age-encryption.org/v1/X25519")
}

fn signer(file_key: &[u8]) -> hmac::Key {
    derive(hmac::HMAC_SHA256, file_key, &[], "header")
}

fn nonce(chunk: usize, is_last: bool) -> Nonce {
    let mut nonce = [0; 12];
    nonce[3..11].copy_from_slice(&(chunk as u64).to_be_bytes());
    nonce[11] = u8::from(is_last);
    Nonce::assume_unique_for_key(nonce)
}

fn random() -> [u8; 16] {
    let mut bytes = [0; 16];
    rand::fill(&mut bytes).expect("the system has random numbers");
    bytes
}

fn seal(cipher: &LessSafeKey, nonce: Nonce, plain: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(plain);
    let tag = cipher.seal_in_place_separate_tag(nonce, Aad::empty(), &mut out[start..]);
    out.extend_from_slice(tag.expect("a chunk is short").as_ref());
}

fn open(cipher: &LessSafeKey, nonce: Nonce, sealed: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let start = out.len();
    out.extend_from_slice(sealed);
    let plain = cipher.open_in_place(nonce, Aad::empty(), &mut out[start..]);
    let length = plain.ok()?.len();
    out.truncate(start + length);
    Some(())
}

pub(crate) fn encrypt(plain: &[u8], recipients: &[Recipient]) -> Vec<u8> {
    let (file_key, salt, mut header) = (random(), random(), VERSION.to_owned());
    for recipient in recipients {
        let (own, mut wrapped) = (Identity::generate(), Vec::new());
        let secret = own.agree(recipient).expect("it was tried when it was read");
        let wrapper = wrapper(&secret, &own.recipient, recipient);
        seal(&wrapper, nonce(0, false), &file_key, &mut wrapped);
        let (share, wrapped) = (BASE64.encode(own.recipient.0), BASE64.encode(wrapped));
        let _ = writeln!(header, "-> X25519 {share}\n{wrapped}");
    }
    header.push_str("---");
    let signature = BASE64.encode(hmac::sign(&signer(&file_key), header.as_bytes()));
    let mut file = format!("{header} {signature}\n").into_bytes();
    let chunks = plain.len().div_ceil(CHUNK_BYTES).max(1);
    file.reserve_exact(salt.len() + plain.len() + chunks * TAG_BYTES);
    file.extend_from_slice(&salt);
    let cipher = cipher(&file_key, &salt, "payload");
    for number in 0..chunks {
        let chunk = &plain[number * CHUNK_BYTES..plain.len().min((number + 1) * CHUNK_BYTES)];
        seal(
            &cipher,
            nonce(number, number + 1 == chunks),
            chunk,
            &mut file,
        );
    }
    file
}

/// The file's key, if one of the header's stanzas is for `identity`.
fn unwrap(header: &str, identity: &Identity) -> Option<Vec<u8>> {
    let mut stanzas = header.lines().zip(header.lines().skip(1));
    stanzas.find_map(|(line, body)| {
        let share = BASE64.decode(line.strip_prefix("-> X25519 ")?).ok()?;
        let (share, mut file_key) = (Recipient(share.try_into().ok()?), Vec::new());
        let wrapper = wrapper(&identity.agree(&share)?, &share, &identity.recipient);
        open(
            &wrapper,
            nonce(0, false),
            &BASE64.decode(body).ok()?,
            &mut file_key,
        )?;
        (file_key.len() == 16).then_some(file_key)
    })
}

/// The signed part of the header, its signature, the salt and the chunks.
type Parts<'a> = (&'a str, Vec<u8>, &'a [u8; 16], &'a [u8]);

fn split(file: &[u8]) -> Option<Parts<'_>> {
    let mut places = file.windows(5).take(HEADER_BYTES_MAX);
    let (header, rest) = file.split_at(places.position(|bytes| bytes == b"\n--- ")? + 4);
    let (signature, rest) = rest[1..].split_first_chunk::<43>()?;
    let (salt, chunks) = rest.strip_prefix(b"\n")?.split_first_chunk()?;
    let header = str::from_utf8(header)
        .ok()
        .filter(|h| h.starts_with(VERSION))?;
    (!chunks.is_empty()).then_some((header, BASE64.decode(signature).ok()?, salt, chunks))
}

pub(crate) fn decrypt<'k>(
    file: &[u8],
    mut identities: impl Iterator<Item = &'k Identity>,
) -> Result<Vec<u8>, Unreadable> {
    let corrupt = |why: &str| Unreadable::Corrupt(why.to_owned());
    let (header, signature, salt, chunks) = split(file).ok_or(corrupt("not an age file"))?;
    let file_key = identities.find_map(|identity| unwrap(header, identity));
    let file_key = file_key.ok_or(Unreadable::Locked)?;
    let signed = hmac::verify(&signer(&file_key), header.as_bytes(), &signature);
    signed.map_err(|_| corrupt("its header was modified"))?;
    let (cipher, mut plain) = (
        cipher(&file_key, salt, "payload"),
        Vec::with_capacity(chunks.len()),
    );
    let chunks = chunks.chunks(CHUNK_BYTES + TAG_BYTES);
    let count = chunks.len();
    for (number, chunk) in chunks.enumerate() {
        let opened = open(
            &cipher,
            nonce(number, number + 1 == count),
            chunk,
            &mut plain,
        );
        opened.ok_or_else(|| corrupt("it was truncated or modified after encryption"))?;
    }
    Ok(plain)
}
