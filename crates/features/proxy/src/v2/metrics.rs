//! Metrics of the proxy, with etcd's names and help texts.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use transport::metrics::Histogram;
use transport::metrics::Page;

/// Requests that were not passed on, by reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Dropped {
    ZeroEndpoints,
    FailedSending,
    FailedGettingResponse,
}

/// Counters by method. The lock is held only to count.
#[derive(Debug, Default)]
pub(crate) struct Metrics(Mutex<Counts>);

#[derive(Debug, Default)]
struct Counts {
    incoming: BTreeMap<&'static str, u64>,
    handled: BTreeMap<(&'static str, u16), u64>,
    dropped: BTreeMap<(&'static str, Dropped), u64>,
    took: BTreeMap<&'static str, Histogram>,
}

impl Metrics {
    pub(crate) fn incoming(&self, method: &str) {
        *self.lock().incoming.entry(name(method)).or_default() += 1;
    }

    pub(crate) fn handled(&self, method: &str, status: u16, took: Duration) {
        let (mut counts, method) = (self.lock(), name(method));
        *counts.handled.entry((method, status)).or_default() += 1;
        let histogram = counts
            .took
            .entry(method)
            .or_insert_with(|| Histogram::new(0.0005, 13));
        histogram.observe(took);
    }

    pub(crate) fn dropped(&self, method: &str, why: Dropped) {
        *self.lock().dropped.entry((name(method), why)).or_default() += 1;
    }

    /// All metrics with their current values.
    pub(crate) fn page(&self) -> Page {
        let (counts, mut page) = (self.lock(), Page::naming_all());
        let help = "Counter of requests dropped on the proxy.";
        page.metric("etcd_proxy_dropped_total", "counter", help, |lines| {
            for ((method, why), count) in &counts.dropped {
                let why = match why {
                    Dropped::ZeroEndpoints => "zero_endpoints",
                    Dropped::FailedSending => "failed_sending_request",
                    Dropped::FailedGettingResponse => "failed_getting_response",
                };
                lines.put(&[("method", method), ("proxying_error", why)], count);
            }
        });
        let help = "Counter of requests fully handled (by authoratitave servers)";
        page.metric("etcd_proxy_handled_total", "counter", help, |lines| {
            for ((method, code), count) in &counts.handled {
                lines.put(&[("code", &code.to_string()), ("method", method)], count);
            }
        });
        let name = "etcd_proxy_handling_duration_seconds";
        let help = "Bucketed histogram of handling time of successful events (non-watches), by method (GET/PUT etc.).";
        page.metric(name, "histogram", help, |lines| {
            for (method, took) in &counts.took {
                lines.buckets(&[("method", method)], took);
            }
        });
        let help = "Counter requests incoming by method.";
        page.metric("etcd_proxy_requests_total", "counter", help, |lines| {
            for (method, count) in &counts.incoming {
                lines.put(&[("method", method)], count);
            }
        });
        page
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Clients may invent methods; each would be a metric of its own.
fn name(method: &str) -> &'static str {
    const KNOWN: [&str; 7] = ["GET", "PUT", "POST", "DELETE", "HEAD", "OPTIONS", "PATCH"];
    let known = KNOWN.into_iter().find(|known| *known == method);
    known.unwrap_or("other")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_counted_by_method() {
        let metrics = Metrics::default();
        metrics.incoming("GET");
        metrics.incoming("INVENTED");
        metrics.handled("GET", 200, Duration::from_millis(3));
        metrics.dropped("PUT", Dropped::ZeroEndpoints);
        let page = metrics.page();
        let page = page.text();
        for line in [
            "etcd_proxy_requests_total{method=\"GET\"} 1",
            "etcd_proxy_requests_total{method=\"other\"} 1",
            "etcd_proxy_handled_total{code=\"200\",method=\"GET\"} 1",
            "etcd_proxy_dropped_total{method=\"PUT\",proxying_error=\"zero_endpoints\"} 1",
            "etcd_proxy_handling_duration_seconds_bucket{method=\"GET\",le=\"0.002\"} 0",
            "etcd_proxy_handling_duration_seconds_bucket{method=\"GET\",le=\"0.004\"} 1",
        ] {
            assert!(page.lines().any(|found| found == line), "{line}\n{page}");
        }
    }
}
