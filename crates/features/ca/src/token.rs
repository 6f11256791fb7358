//! The text of a join token: Bech32m, so that it is one word and has a checksum.

use std::fmt;

use bech32::{Bech32m, Hrp};

use crate::{hex, unhex};

const PREFIX: &str = "quorate";
/// Bech32m has at most 1,023 characters.
const ADDRESS_BYTES_MAX: usize = 560;
const TEXT_BYTES_MAX: usize = 1023;
/// A text is searched for a token at this many places.
const STARTS_MAX: usize = 8;
const ADDRESSES_MAX: usize = 3;

/// The token's first byte. The cluster goes by its own record instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// Adds one member, through the peer port.
    Member = 1,
    /// Enrolls any number of agents, through the client port.
    Agent = 2,
}

/// Lets a machine join a cluster. It has no `Debug`, so that the secret reaches no log.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    pub kind: TokenKind,
    /// [`crate::fingerprint`] of the certificate of that port's CA.
    pub pin: String,
    pub secret: String,
    /// `host:port` of some members.
    pub addresses: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error(
        "this is not a join token: a token begins with {PREFIX}1. `quorate token create` prints one"
    )]
    NotAToken,
    #[error("the token is truncated or mistyped: its checksum is wrong. Copy it again")]
    Checksum,
    #[error("the token has an unknown format; install the release that the cluster runs")]
    Format,
    #[error("there are several different tokens; keep only one")]
    Several,
}

impl Token {
    /// A token with a new secret, and with as many of the first addresses as fit.
    pub fn new(kind: TokenKind, pin: String, mut addresses: Vec<String>) -> Token {
        addresses.truncate(ADDRESSES_MAX);
        while addresses.join(",").len() > ADDRESS_BYTES_MAX {
            addresses.pop();
        }
        Token {
            kind,
            pin,
            secret: crate::secret(),
            addresses,
        }
    }

    /// Ignores what copying adds: line breaks, spaces, quotes, and text before or after the token.
    pub fn parse(text: &str) -> Result<Token, TokenError> {
        // A token may be wrapped, so only its checksum shows with which word it ends.
        let (mut joined, mut ends) = (String::new(), Vec::new());
        for word in text.split(|c: char| !c.is_alphanumeric()) {
            joined += &word.to_lowercase();
            ends.push(joined.len());
        }
        ends.dedup();

        let prefix = format!("{PREFIX}1");
        let starts = Vec::from_iter(joined.match_indices(&prefix).take(STARTS_MAX));
        if starts.is_empty() {
            return Err(TokenError::NotAToken);
        }
        let mut found = starts.into_iter().filter_map(|(start, _)| {
            let possible = start + 1..=start + TEXT_BYTES_MAX;
            let mut ends = ends.iter().rev().filter(|end| possible.contains(end));
            ends.find_map(|end| Some(bech32::decode(&joined[start..*end]).ok()?.1))
        });
        let bytes = found.next().ok_or(TokenError::Checksum)?;
        if found.any(|other| other != bytes) {
            return Err(TokenError::Several);
        }
        Token::from_bytes(&bytes).ok_or(TokenError::Format)
    }

    fn from_bytes(bytes: &[u8]) -> Option<Token> {
        let (first, rest) = bytes.split_first()?;
        let mut kinds = [TokenKind::Member, TokenKind::Agent].into_iter();
        let kind = kinds.find(|kind| *kind as u8 == *first)?;
        let (pin, rest) = rest.split_at_checked(32)?;
        let (secret, addresses) = rest.split_at_checked(16)?;
        let is_valid = addresses.iter().all(u8::is_ascii_graphic)
            && (1..=ADDRESS_BYTES_MAX).contains(&addresses.len());
        let addresses = str::from_utf8(addresses).ok().filter(|_| is_valid)?;
        Some(Token {
            kind,
            pin: hex(pin),
            secret: hex(secret),
            addresses: addresses
                .split(',')
                .take(ADDRESSES_MAX)
                .map(str::to_owned)
                .collect(),
        })
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses = self.addresses.join(",").into_bytes();
        let bytes = [
            vec![self.kind as u8],
            unhex(&self.pin),
            unhex(&self.secret),
            addresses,
        ]
        .concat();
        bech32::encode_to_fmt::<Bech32m, _>(f, Hrp::parse_unchecked(PREFIX), &bytes)
            .map_err(|_| fmt::Error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> Token {
        Token {
            kind: TokenKind::Member,
            pin: crate::fingerprint("ca"),
            secret: "ab".repeat(16),
            addresses: vec!["10.0.0.1:2380".into(), "[::1]:2380".into()],
        }
    }

    #[test]
    fn a_token_survives_copying_and_no_part_of_it_is_a_token() {
        let text = token().to_string();
        let (a, b) = text.split_at(70);
        for copied in [
            format!("\u{feff}{text}\r\n"),
            format!("“{a}\n  {b}”"),
            format!("{a}\\\n{b}"),
            format!("sudo quorate join {text}"),
            format!("{a}\n{b}\nPass this token to `quorate join`. It works once, until 12:00.\n"),
            format!("root@quorate1:~# quorate token create\n{text}\nroot@quorate1:~#"),
            text.to_uppercase(),
        ] {
            assert!(Token::parse(&copied) == Ok(token()), "{copied}");
        }
        for end in 8..text.len() {
            assert_eq!(Token::parse(&text[..end]).err(), Some(TokenError::Checksum));
        }
        assert_eq!(Token::parse(b).err(), Some(TokenError::NotAToken));

        let other = Token::new(TokenKind::Agent, token().pin, token().addresses);
        let both = Token::parse(&format!("{text}\n{other}\n"));
        assert_eq!(both.err(), Some(TokenError::Several));
    }

    #[test]
    fn the_longest_host_names_fit() {
        let token = Token::new(
            TokenKind::Agent,
            token().pin,
            vec!["a".repeat(253) + ":65535"; 9],
        );
        assert_eq!(Token::parse(&token.to_string()).unwrap().addresses.len(), 2);
    }

    #[test]
    fn changed_tokens_are_read_or_rejected() {
        let text = token().to_string();
        let (_, bytes) = bech32::decode(&text).unwrap();
        fuzz::target("join-token", &[text.as_bytes(), &bytes], |bytes| {
            let parsed = Token::parse(&String::from_utf8_lossy(bytes)).ok();
            if let Some(token) = parsed.or(Token::from_bytes(bytes)) {
                assert!(Token::parse(&token.to_string()) == Ok(token));
            }
        });
    }
}
