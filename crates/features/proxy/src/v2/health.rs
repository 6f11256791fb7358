//! The v2 proxy's probe of a member.

use std::sync::Arc;

use client::failover::Members;
use transport::BoxFuture;
use transport::url::Url;

use super::endpoints::Endpoints;
use super::upstream::Upstream;
use crate::bypass::HEALTH_PATH;

const RESPONSE_BYTES_MAX: usize = 4 << 10;

pub(crate) struct Health {
    pub upstream: Upstream,
    pub endpoints: Arc<Endpoints>,
}

impl Members for Health {
    type Address = Url;

    fn addresses(&self) -> Vec<Url> {
        self.endpoints.all()
    }

    fn probe<'a>(&'a self, member: &'a Url) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let response = self.upstream.get(member, HEALTH_PATH, RESPONSE_BYTES_MAX);
            // A host whitelist may reject the probe, which still shows that the member runs.
            response.await.is_ok_and(|(status, _)| status < 500)
        })
    }
}
