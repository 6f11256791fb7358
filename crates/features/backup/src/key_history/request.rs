//! The body of the console's call `history`, which a member and `quorate console` read alike.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::Value;

use super::Query;

const LIMIT: usize = 20;
const LIMIT_MAX: usize = 100;
const RESULT_BYTES: usize = 2 << 20;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    key: String,
    #[serde(default)]
    prefix: bool,
    #[serde(default)]
    revision: i64,
    limit: Option<usize>,
    #[serde(default, rename = "backups")]
    _backups: bool,
    /// The user accepts the cost of any watch of etcd.
    #[serde(default)]
    pub scan: bool,
}

impl Request {
    pub const BYTES_MAX: usize = 64 << 10;

    /// Whether a body asks for the backups, as every body does unless it has `"backups":false`.
    /// This decides about access, so it is known before the rest is validated.
    #[must_use]
    pub fn wants_backups(body: &[u8]) -> bool {
        let fields: Value = serde_json::from_slice(body).unwrap_or_default();
        fields["backups"] != false
    }

    /// # Errors
    /// The body is no such request.
    pub fn parse(body: &[u8]) -> Result<Request, String> {
        serde_json::from_slice(body).map_err(invalid)
    }

    /// The query for the first read, which finds the newest revision.
    ///
    /// # Errors
    /// As [`Request::query`].
    pub fn selection(&self) -> Result<Query, String> {
        self.query_at(0)
    }

    /// The query for a cluster whose newest revision is `newest`.
    ///
    /// # Errors
    /// A field is out of range.
    pub fn query(&self, newest: i64) -> Result<Query, String> {
        let query = self.query_at(match self.revision {
            0 => newest,
            revision => revision,
        })?;
        if !(1..=newest).contains(&query.revision) {
            return Err(invalid(format!("revision must be between 0 and {newest}")));
        }
        Ok(query)
    }

    fn query_at(&self, revision: i64) -> Result<Query, String> {
        let key = STANDARD.decode(&self.key);
        let key = key.map_err(|_| invalid("key must be in base64"))?;
        let limit = self.limit.unwrap_or(LIMIT);

        if key.is_empty() && !self.prefix {
            return Err(invalid("key must not be empty"));
        }
        if !(1..=LIMIT_MAX).contains(&limit) {
            return Err(invalid(format!("limit must be between 1 and {LIMIT_MAX}")));
        }

        Ok(Query {
            key: key.into(),
            is_prefix: self.prefix,
            revision,
            since_ms: 0,
            limit,
            bytes_max: RESULT_BYTES,
        })
    }
}

fn invalid(why: impl std::fmt::Display) -> String {
    format!("invalid request: {why}")
}
