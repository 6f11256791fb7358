//! Authenticates callers: checks passwords, and keeps the tokens of users who have logged in.
//!
//! The replicated state has the users and their permissions ([`state::auth`]). Tokens are in the
//! memory of each member. Every login goes through the log, so all members know the same tokens. A
//! member that starts again reads the recent ones from its log; clients whose token is unknown log
//! in again. Source: upstream `server/auth/`.

mod es512;
mod jwt;
mod key_files;
pub mod passwords;
mod tokens;

use std::sync::Arc;
use std::time::Duration;

use proto::error::{self, RpcError};
use replica::Input;
use state::auth::{Caller, Store};
use state::{Fact, ReadView};
use tokio::sync::watch;
use transport::listen::Remote;

use key_files::Keys;
use passwords::Passwords;
use tokens::Tokens;

/// Settings of logins.
#[derive(Clone, Debug)]
pub struct Options {
    /// Kind of token.
    pub tokens: TokenKind,
    /// Cost of new password hashes, from 4 to 31.
    pub bcrypt_cost: u32,
    /// Whether the common name of a client's certificate is a user's name.
    pub client_cert_auth: bool,
    /// Memory for simple tokens.
    pub token_bytes: u64,
}

/// The tokens that this member issues and accepts.
#[derive(Clone, Debug)]
pub enum TokenKind {
    /// Random strings that the members remember, for this long after their last use.
    Simple(Duration),
    /// Signed tokens, which members need not store.
    Jwt(Arc<Keys>),
    /// None: only certificates count.
    None,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            tokens: TokenKind::Simple(TTL_DEFAULT),
            bcrypt_cost: passwords::COST_DEFAULT,
            client_cert_auth: false,
            token_bytes: 32 << 20,
        }
    }
}

/// Lifetime of simple tokens if the configured one is 0. Source: upstream `simpleTokenTTLDefault`.
const TTL_DEFAULT: Duration = Duration::from_secs(300);

impl TokenKind {
    /// Reads `--auth-token`, and the key files that it names. `ttl_s` is `--auth-token-ttl`.
    ///
    /// # Errors
    /// A missing or wrong key, or an unknown method. The texts are etcd's.
    pub fn read(option: &str, ttl_s: u64) -> Result<Self, String> {
        Ok(match option.split(',').next() {
            Some("jwt") => TokenKind::Jwt(Arc::new(Keys::follow(option)?)),
            Some("simple") if ttl_s == 0 => TokenKind::Simple(TTL_DEFAULT),
            Some("simple") => TokenKind::Simple(Duration::from_secs(ttl_s)),
            _ => TokenKind::None,
        })
    }
}

/// The user that makes a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    name: Arc<str>,
    /// Auth revision that a signed token contains. Other credentials are checked on each call, so
    /// they always have the newest revision.
    revision: Option<u64>,
}

impl User {
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The user as seen by the checks of permissions.
    pub fn at(&self, auth: &Store) -> Caller<'_> {
        Caller {
            user: &self.name,
            revision: self.revision.unwrap_or(auth.revision()),
        }
    }

    /// A copy that shares no memory. Threads that share a name would contend on its reference
    /// count.
    pub fn unshared(&self) -> User {
        User {
            name: Arc::from(&*self.name),
            revision: self.revision,
        }
    }

    #[cfg(any(test, feature = "testing"))]
    pub fn of(name: &str) -> User {
        User {
            name: name.into(),
            revision: None,
        }
    }

    /// The user without the revision of the token, for checks that outlive it.
    pub fn lasting(&self) -> User {
        User {
            name: self.name.clone(),
            revision: None,
        }
    }
}

/// Everything that this member knows about credentials.
pub struct Credentials {
    pub passwords: Arc<Passwords>,
    kind: TokenKind,
    tokens: Tokens,
    client_cert_auth: bool,
    /// Counts the changes of users and permissions that are visible in the published view.
    changes: watch::Sender<u64>,
}

impl Credentials {
    pub fn new(options: &Options) -> Self {
        let ttl = match options.tokens {
            TokenKind::Simple(ttl) => ttl,
            _ => TTL_DEFAULT,
        };
        Credentials {
            passwords: Arc::new(Passwords::new(options.bcrypt_cost)),
            kind: options.tokens.clone(),
            tokens: Tokens::new(ttl, options.token_bytes),
            client_cert_auth: options.client_cert_auth,
            changes: watch::Sender::new(0),
        }
    }

    /// Replaces [`Options::token_bytes`].
    pub fn limit_tokens(&self, bytes: u64) {
        self.tokens.resize(bytes);
    }

    /// Finds the user that a call names: by its token, or else by the verified certificate. `None`
    /// if it names no user.
    ///
    /// # Errors
    /// The token is unknown or expired. Then the certificate does not count, as in etcd.
    pub fn user(
        &self,
        token: Option<&[u8]>,
        remote: Option<&Remote>,
    ) -> Result<Option<User>, &'static RpcError> {
        if let Some(token) = token {
            let user = without_bearer(token).and_then(|token| self.user_of_token(token));
            return user.map(Some).ok_or(&error::INVALID_AUTH_TOKEN);
        }

        if !self.client_cert_auth {
            return Ok(None);
        }
        let certificate = remote.and_then(|remote| remote.certificate.as_ref());
        let name = certificate.map(|names| names.common_name.as_str());
        Ok(name.filter(|name| !name.is_empty()).map(|name| User {
            name: name.into(),
            revision: None,
        }))
    }

    fn user_of_token(&self, token: &str) -> Option<User> {
        match &self.kind {
            TokenKind::Simple(_) => self.tokens.user(token).map(|name| User {
                name,
                revision: None,
            }),
            TokenKind::Jwt(jwt) => jwt.load().verify(token).map(|(name, revision)| User {
                name,
                revision: Some(revision),
            }),
            TokenKind::None => None,
        }
    }

    /// Whether a token is newer than the state at the log entry `applied`, whose auth store is
    /// `auth`. If so, another member has issued it, or it is invalid. Permissions could not be
    /// checked against it, now or after later changes.
    pub fn is_newer(&self, token: Option<&[u8]>, applied: u64, auth: &Store) -> bool {
        let Some(token) = token.and_then(without_bearer) else {
            return false;
        };
        match &self.kind {
            // The login is the entry after the token's index.
            TokenKind::Simple(_) => tokens::index_of(token).is_some_and(|index| index >= applied),
            TokenKind::Jwt(jwt) => jwt
                .load()
                .verify(token)
                .is_some_and(|(_, revision)| revision > auth.revision()),
            TokenKind::None => false,
        }
    }

    /// The part of a new token that goes through the log. Empty for signed tokens.
    ///
    /// # Errors
    /// This member issues no tokens.
    pub fn begin_token(&self) -> Result<String, &'static RpcError> {
        match &self.kind {
            TokenKind::Simple(_) => Ok(tokens::draw_prefix()),
            TokenKind::Jwt(jwt) if jwt.load().can_sign() => Ok(String::new()),
            TokenKind::Jwt(_) => Err(&error::VERIFY_ONLY),
            TokenKind::None => Err(&error::AUTH_FAILED),
        }
    }

    /// The token for a user whose login was applied. `assigned` is the state's answer.
    ///
    /// # Errors
    /// A token could not be signed.
    pub fn finish_token(
        &self,
        assigned: String,
        user: &str,
        revision: u64,
    ) -> Result<String, &'static RpcError> {
        match &self.kind {
            TokenKind::Jwt(jwt) => jwt.load().sign(user, revision),
            _ => Ok(assigned),
        }
    }

    /// Learns of logins and logouts. Call this before the view with these entries is published, so
    /// that a client can use its token wherever the entry is applied.
    pub fn learn(&self, report: &Input) {
        let facts = match report {
            Input::Applied(done) => &done.facts,
            // A snapshot skips entries, which may have revoked any token.
            Input::Installed(_) => return self.tokens.revoke(None),
            _ => return,
        };
        for fact in facts {
            match fact {
                Fact::TokenAssigned(assigned) => self.tokens.assign(assigned),
                Fact::TokensRevoked { user } => self.tokens.revoke(user.as_deref()),
                _ => {}
            }
        }
    }

    /// Notifies subscribers of a change of permissions. Call it after `after` is published.
    pub fn published(&self, before: &ReadView, after: &ReadView) {
        if version(before.auth()) != version(after.auth()) {
            self.changes.send_modify(|count| *count += 1);
        }
    }

    /// Reports changes of users and permissions.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }
}

/// Changes whenever permissions may have changed. Enabling authentication leaves the revision as it
/// is.
pub fn version(auth: &Store) -> (bool, u64) {
    (auth.is_enabled(), auth.revision())
}

/// Removes the prefix that HTTP clients add. `None` if the token is not UTF-8.
fn without_bearer(token: &[u8]) -> Option<&str> {
    let token = str::from_utf8(token).ok()?;
    Some(token.strip_prefix("Bearer ").unwrap_or(token))
}

#[cfg(test)]
mod tests {
    use super::*;
    use state::Token;
    use transport::tls::Names;

    fn remote(common_name: &str) -> Remote {
        Remote {
            certificate: Some(Names {
                common_name: common_name.into(),
                ..Names::default()
            }),
            ..Remote::default()
        }
    }

    fn name(user: Result<Option<User>, &'static RpcError>) -> Option<String> {
        user.expect("good credentials")
            .map(|user| user.name.to_string())
    }

    #[test]
    fn a_certificate_names_a_user_only_if_it_may_and_there_is_no_token() {
        let by_certificate = Credentials::new(&Options {
            client_cert_auth: true,
            ..Options::default()
        });
        let ann = remote("ann");
        assert_eq!(
            name(by_certificate.user(None, Some(&ann))).as_deref(),
            Some("ann")
        );
        assert_eq!(name(by_certificate.user(None, Some(&remote("")))), None);
        assert_eq!(name(by_certificate.user(None, None)), None);
        let refused = by_certificate.user(Some(b"unknown.1"), Some(&ann));
        assert_eq!(refused, Err(&error::INVALID_AUTH_TOKEN));
        let by_token = Credentials::new(&Options::default());
        assert_eq!(name(by_token.user(None, Some(&ann))), None);
    }

    #[test]
    fn a_token_is_accepted_as_http_clients_send_it() {
        let credentials = Credentials::new(&Options::default());
        credentials.tokens.assign(&Token {
            user: "ann".into(),
            token: "abc.7".into(),
        });
        for token in ["abc.7", "Bearer abc.7"] {
            let user = credentials.user(Some(token.as_bytes()), None);
            assert_eq!(name(user).as_deref(), Some("ann"), "{token}");
            let is_newer =
                |applied| credentials.is_newer(Some(token.as_bytes()), applied, &Store::default());
            assert!(is_newer(7) && !is_newer(8));
        }
        for wrong in ["bearer abc.7", "abd.7", "", "ab"] {
            let user = credentials.user(Some(wrong.as_bytes()), None);
            assert_eq!(user, Err(&error::INVALID_AUTH_TOKEN), "{wrong}");
        }
    }

    #[test]
    fn changed_tokens_never_panic_or_name_another_user() {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P521_SHA512).expect("a key");
        for (name, method) in [("jwt-hs256", "HS256"), ("jwt-es512", "ES512")] {
            let option = format!("jwt,sign-method={method},priv-key=file");
            let file = |_: &str| match method {
                "HS256" => Ok(b"key".to_vec()),
                _ => Ok(key.serialize_pem().into_bytes()),
            };
            let jwt = jwt::Jwt::read_with(&option, file).expect("a key");
            let token = jwt.sign("ann", 7).expect("a token");
            fuzz::target(name, &[token.as_bytes()], |changed| {
                let user = jwt.verify(&String::from_utf8_lossy(changed));
                assert!(user.is_none_or(|user| user == ("ann".into(), 7)));
            });
        }
    }

    #[test]
    fn a_signed_token_from_a_later_revision_is_newer_than_the_state() {
        let jwt = Arc::new(jwt::tests::secret(b"key"));
        let credentials = Credentials::new(&Options {
            tokens: TokenKind::Jwt(Arc::new(Keys::fixed(jwt.clone()))),
            ..Options::default()
        });
        let auth = Store::default();
        let is_newer = |revision| {
            let token = jwt.sign("ann", revision).expect("a token");
            credentials.is_newer(Some(token.as_bytes()), 99, &auth)
        };
        assert!(is_newer(auth.revision() + 1) && !is_newer(auth.revision()));
        assert!(!credentials.is_newer(Some(b"nonsense"), 0, &auth));
    }

    #[test]
    fn without_tokens_nobody_can_log_in() {
        let credentials = Credentials::new(&Options {
            tokens: TokenKind::read("", 300).expect("no token"),
            ..Options::default()
        });
        assert_eq!(credentials.begin_token(), Err(&error::AUTH_FAILED));
        let refused = credentials.user(Some(b"abc.7"), None);
        assert_eq!(refused, Err(&error::INVALID_AUTH_TOKEN));
    }
}
