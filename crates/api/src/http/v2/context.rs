//! A request of the v2 API with its context.

use std::cell::OnceCell;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Method, Version};
use member::Member;
use member::auth::passwords::Passwords;
use transport::Caller;

use crate::shard::Shard;

/// One request.
pub struct RequestContext<'a> {
    pub shard: &'a Rc<Shard>,
    pub caller: &'a Rc<Caller>,
    pub passwords: &'a Passwords,
    pub method: &'a Method,
    pub version: Version,
    /// Decoded and clean.
    pub path: &'a [u8],
    pub query: &'a str,
    pub headers: &'a HeaderMap,
    /// All of it.
    pub body: Bytes,
    /// The user whose password was right, for the audit log.
    pub user: OnceCell<String>,
}

impl RequestContext<'_> {
    pub fn member(&self) -> &Arc<Member> {
        &self.shard.member
    }

    /// Whether a read is asked for.
    pub fn is_read(&self) -> bool {
        matches!(*self.method, Method::GET | Method::HEAD)
    }
}
