//! Simple tokens: sixteen random letters, a dot, and the index of the log entry before the one that
//! assigned the token.
//!
//! Only the letters identify a token. etcd uses the index of the last entry that wrote to its
//! backend, which can be an earlier one.
//!
//! Each use of a token restarts its time to live. Source: upstream `server/auth/simple_token.go`.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::{Duration, Instant};

use state::Token;

const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
const PREFIX_LETTERS: usize = 16;
/// Memory of a token besides the name of its user.
const TOKEN_BYTES: u64 = 160;
/// Expired tokens are swept when the table has doubled since the last sweep, and has at least this
/// many bytes.
const SWEEP_BYTES_MIN: u64 = 1_000 * TOKEN_BYTES;

/// The valid tokens.
pub(crate) struct Tokens {
    ttl_ms: u64,
    clock: Instant,
    /// Locked for reading by every call with a token, and for writing by logins and logouts.
    table: RwLock<Table>,
}

#[derive(Default)]
struct Table {
    /// Keyed by the letters of each token.
    tokens: HashMap<String, Known>,
    /// Memory of the tokens at the last sweep, plus that of all tokens assigned since.
    bytes: u64,
    /// Above this size, the least recently used tokens are evicted, and their clients log in again.
    bytes_max: u64,
    /// Value of `bytes` that triggers the next sweep.
    sweep_at: u64,
}

impl Table {
    fn new(bytes_max: u64) -> Table {
        Table {
            bytes_max,
            ..Table::default()
        }
    }

    fn count_bytes(&mut self) -> u64 {
        self.bytes = self.tokens.values().map(Known::bytes).sum();
        self.bytes
    }
}

struct Known {
    user: Arc<str>,
    /// Last use, in milliseconds since `Tokens::clock`.
    used_ms: AtomicU64,
}

impl Known {
    fn bytes(&self) -> u64 {
        TOKEN_BYTES + self.user.len() as u64
    }
}

impl Tokens {
    pub(crate) fn new(ttl: Duration, bytes_max: u64) -> Self {
        Tokens {
            ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX),
            clock: Instant::now(),
            table: RwLock::new(Table::new(bytes_max)),
        }
    }

    /// Takes effect with the next login.
    pub(crate) fn resize(&self, bytes_max: u64) {
        let mut table = self.write();
        table.bytes_max = bytes_max;
        table.sweep_at = table.sweep_at.min(bytes_max);
    }

    /// The user that a token belongs to. `None` if it is unknown or has expired.
    pub(crate) fn user(&self, token: &str) -> Option<Arc<str>> {
        self.user_at(token, self.now_ms())
    }

    fn user_at(&self, token: &str, now_ms: u64) -> Option<Arc<str>> {
        let table = self.read();
        let known = table.tokens.get(letters(token))?;
        if self.is_expired(known, now_ms) {
            return None;
        }
        known.used_ms.fetch_max(now_ms, Ordering::Relaxed);
        Some(known.user.clone())
    }

    pub(crate) fn assign(&self, assigned: &Token) {
        self.assign_at(assigned, self.now_ms());
    }

    fn assign_at(&self, Token { user, token }: &Token, now_ms: u64) {
        let mut table = self.write();
        if table.bytes >= table.sweep_at {
            table
                .tokens
                .retain(|_, known| !self.is_expired(known, now_ms));
            // Leave room, so that not every login needs a sweep.
            while table.count_bytes() > table.bytes_max / 8 * 7 {
                forget_half(&mut table.tokens);
            }
            table.sweep_at = (2 * table.bytes).max(SWEEP_BYTES_MIN).min(table.bytes_max);
        }

        let known = Known {
            user: user.as_str().into(),
            used_ms: now_ms.into(),
        };
        table.bytes += known.bytes();
        table.tokens.insert(letters(token).to_owned(), known);
    }

    /// Revokes the tokens of a user, or all.
    pub(crate) fn revoke(&self, user: Option<&str>) {
        let mut table = self.write();
        match user {
            Some(user) => table.tokens.retain(|_, known| &*known.user != user),
            None => *table = Table::new(table.bytes_max),
        }
    }

    fn is_expired(&self, known: &Known, now_ms: u64) -> bool {
        let used_ms = known.used_ms.load(Ordering::Relaxed);
        now_ms.saturating_sub(used_ms) > self.ttl_ms
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.clock.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn read(&self) -> RwLockReadGuard<'_, Table> {
        let table = self.table.read();
        table.expect("no thread panics while it holds the tokens")
    }

    fn write(&self) -> RwLockWriteGuard<'_, Table> {
        let table = self.table.write();
        table.expect("no thread panics while it holds the tokens")
    }
}

/// Evicts the least recently used half of the tokens.
fn forget_half(tokens: &mut HashMap<String, Known>) {
    let used = |known: &Known| known.used_ms.load(Ordering::Relaxed);
    let mut times: Vec<u64> = tokens.values().map(used).collect();
    let half = times.len() / 2;
    let (_, median, _) = times.select_nth_unstable(half);
    let median = *median;

    // Many tokens may have the median time, so limit by count how many of those stay.
    let mut left = half;
    tokens.retain(|_, known| {
        let stays = used(known) > median || left > 0 && used(known) == median;
        left -= usize::from(stays && left > 0);
        stays
    });
}

fn letters(token: &str) -> &str {
    token.split_once('.').map_or(token, |(letters, _)| letters)
}

/// Index of the entry before the one that assigned a token. `None` if it is not a simple token.
pub(crate) fn index_of(token: &str) -> Option<u64> {
    let (prefix, index) = token.split_once('.')?;
    let is_number = index.bytes().all(|byte| byte.is_ascii_digit());
    (!prefix.is_empty() && is_number)
        .then(|| index.parse().ok())
        .flatten()
}

/// Draws the random part of a token.
pub(crate) fn draw_prefix() -> String {
    let mut prefix = String::with_capacity(PREFIX_LETTERS);
    while prefix.len() < PREFIX_LETTERS {
        let bytes: [u8; 2 * PREFIX_LETTERS] = machine::host::random();
        // 208 is four times 52: larger bytes would make some letters more likely.
        let fair = bytes.iter().filter(|byte| **byte < 208);
        let letters = fair.map(|byte| char::from(LETTERS[usize::from(*byte) % 52]));
        prefix.extend(letters.take(PREFIX_LETTERS - prefix.len()));
    }
    prefix
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(user: &str, token: &str) -> Token {
        Token {
            user: user.into(),
            token: token.into(),
        }
    }

    #[test]
    fn a_token_lasts_as_long_as_it_is_used() {
        let tokens = Tokens::new(Duration::from_secs(10), u64::MAX);
        tokens.assign_at(&token("ann", "a.1"), 0);
        for now_ms in [9_000, 18_000, 28_000] {
            assert_eq!(tokens.user_at("a.1", now_ms).as_deref(), Some("ann"));
        }
        assert_eq!(tokens.user_at("a.1", 38_001), None);
        assert_eq!(tokens.user_at("b.1", 0), None);
    }

    #[test]
    fn a_logout_concerns_one_user_or_all() {
        let tokens = Tokens::new(Duration::from_secs(10), u64::MAX);
        for (user, text) in [("ann", "a.1"), ("ann", "c.2"), ("bob", "b.3")] {
            tokens.assign(&token(user, text));
        }
        tokens.revoke(Some("ann"));
        let users = |tokens: &Tokens| ["a.1", "c.2", "b.3"].map(|text| tokens.user(text).is_some());
        assert_eq!(users(&tokens), [false, false, true]);
        tokens.revoke(None);
        assert_eq!(users(&tokens), [false; 3]);
    }

    #[test]
    fn the_number_of_tokens_is_bounded_and_the_idle_ones_go_first() {
        let tokens = Tokens::new(Duration::from_secs(10), 2_000 * (TOKEN_BYTES + 3));
        for number in 0..5_000 {
            tokens.assign_at(&token("ann", &format!("a{number}.1")), number / 10);
            assert!(tokens.read().tokens.len() <= 2_000);
        }
        assert!(tokens.user_at("a4999.1", 500).is_some());
        assert!(tokens.user_at("a0.1", 500).is_none());
        // Expired ones need no room.
        tokens.assign_at(&token("ann", "a5000.1"), 60_000);
        tokens.write().sweep_at = 0;
        tokens.assign_at(&token("ann", "a5001.1"), 60_000);
        assert_eq!(tokens.read().tokens.len(), 2);
    }

    #[test]
    fn a_prefix_has_sixteen_letters_and_differs_each_time() {
        let (one, other) = (draw_prefix(), draw_prefix());
        assert_eq!(one.len(), 16);
        assert!(one.bytes().all(|byte| byte.is_ascii_alphabetic()), "{one}");
        assert_ne!(one, other);
    }

    #[test]
    fn the_index_follows_the_dot() {
        assert_eq!(index_of("abc.17"), Some(17));
        for wrong in [
            "abc",
            "abc.",
            ".17",
            "abc.+1",
            "a.1.2",
            "abc.99999999999999999999",
        ] {
            assert_eq!(index_of(wrong), None, "{wrong}");
        }
    }
}
