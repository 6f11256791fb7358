//! Client URLs of the members, and which of them rest after a failure.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use transport::url::Url;

/// The client URLs as they are known now. All connection threads share them.
#[derive(Debug)]
pub(crate) struct Endpoints {
    failure_wait: Duration,
    /// Locked only to read or change it.
    known: Mutex<Vec<Endpoint>>,
}

#[derive(Clone, Debug)]
struct Endpoint {
    url: Url,
    rests_until: Option<Instant>,
}

impl Endpoints {
    pub(crate) fn new(failure_wait: Duration) -> Self {
        Endpoints {
            failure_wait,
            known: Mutex::default(),
        }
    }

    /// All endpoints, including those that have failed.
    pub(crate) fn all(&self) -> Vec<Url> {
        self.lock().iter().map(|known| known.url.clone()).collect()
    }

    /// Endpoints to try, in this order.
    pub(crate) fn available(&self, now: Instant) -> Vec<Url> {
        let mut known = self.lock();
        for endpoint in known.iter_mut() {
            if endpoint.rests_until.is_some_and(|until| until <= now) {
                endpoint.rests_until = None;
                tracing::info!(
                    "marked endpoint {} available, to retest connectivity",
                    endpoint.url
                );
            }
        }
        let available = known
            .iter()
            .filter(|endpoint| endpoint.rests_until.is_none());
        available.map(|endpoint| endpoint.url.clone()).collect()
    }

    /// An endpoint gave no answer: it rests.
    pub(crate) fn failed(&self, url: &Url, now: Instant) {
        let mut known = self.lock();
        let known = known.iter_mut().find(|endpoint| endpoint.url == *url);
        if let Some(endpoint) = known.filter(|endpoint| endpoint.rests_until.is_none()) {
            endpoint.rests_until = Some(now + self.failure_wait);
            tracing::warn!("marked endpoint {url} unavailable");
        }
    }

    /// Replaces the URLs. Those that were known keep their rest.
    ///
    /// `start` changes from one refresh to the next and between proxies, so that clients spread over
    /// the members.
    pub(crate) fn replace(&self, mut urls: Vec<Url>, start: u64) {
        urls.sort();
        urls.dedup();
        let count = urls.len().max(1) as u64;
        urls.rotate_left((start % count) as usize);
        let mut known = self.lock();
        let before = std::mem::take(&mut *known);
        if before.is_empty() && !urls.is_empty() {
            tracing::info!(endpoints = ?urls, "endpoints found");
        }
        let rest_of = |url: &Url| {
            before
                .iter()
                .find(|endpoint| endpoint.url == *url)?
                .rests_until
        };
        known.extend(urls.into_iter().map(|url| Endpoint {
            rests_until: rest_of(&url),
            url,
        }));
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<Endpoint>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_that_failed_rests_also_over_a_refresh() {
        let [a, b] = ["http://a:1", "http://b:1"].map(|url| Url::parse(url).expect("a URL"));
        let endpoints = Endpoints::new(Duration::from_secs(5));
        let now = Instant::now();
        assert_eq!(endpoints.available(now), []);
        endpoints.replace(vec![a.clone(), b.clone()], 1);
        assert_eq!(endpoints.available(now), [b.clone(), a.clone()]);
        endpoints.failed(&b, now);
        endpoints.replace(vec![a.clone(), b.clone()], 2);
        assert_eq!(endpoints.available(now), std::slice::from_ref(&a));
        assert_eq!(endpoints.available(now + Duration::from_secs(5)), [a, b]);
    }
}
