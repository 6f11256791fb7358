//! Serves the report's figures at `/metrics`, without any key name.

use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::request::Parts;
use http::{Response, StatusCode};
use transport::grpc::body::Body;
use transport::listen::{Listener, SocketOptions};
use transport::metrics::Page;
use transport::{Caller, Handler, Incoming, Protocols, ResponseFuture, Transport};

use crate::store::Store;
use crate::{Outcome, Report, report};

#[derive(Clone)]
pub(crate) struct Metrics {
    pub(crate) store: Arc<Store>,
    pub(crate) report: Arc<Mutex<Report>>,
}

impl Metrics {
    /// Serves until the runtime ends.
    pub(crate) async fn start(self, url: &client::Url) -> Result<(), String> {
        let listener = Listener::bind(url, SocketOptions::default()).await;
        let listener = listener.map_err(|why| why.explain("listen-metrics"))?;
        let limits = transport::Options {
            threads: 1,
            connections_max: 32,
            streams_max: 4,
            receive_window: 64 << 10,
            keepalive_interval: None,
            keepalive_timeout: Duration::from_secs(20),
            ping_gap_min: Duration::from_secs(5),
            header_timeout: Duration::from_secs(30),
        };
        let transport = Transport::start(&limits, move |_| (Rc::new(self.clone()), async {}));
        let transport = transport.map_err(|why| why.to_string())?;
        tracing::info!(address = listener.address(), "serving metrics");
        tokio::spawn(async move { transport.serve(&listener, Protocols::Metrics).await });
        Ok(())
    }
}

impl Handler for Metrics {
    fn handle(self: Rc<Self>, head: Rc<Parts>, _: Incoming, _: Rc<Caller>) -> ResponseFuture {
        let mut response = Response::builder();
        let body = if head.uri.path() == "/metrics" {
            let page = page(&report::current(&self.report, &self.store));
            let (headers, body) = page.into_response(std::iter::empty());
            for (name, value) in headers {
                response = response.header(*name, *value);
            }
            body
        } else {
            response = response.status(StatusCode::NOT_FOUND);
            b"a trial serves only /metrics\n".to_vec()
        };
        let response = response.body(Body::Full(Some(body.into())));
        Box::pin(std::future::ready(
            response.expect("the headers are constants"),
        ))
    }
}

fn page(report: &Report) -> Page {
    let mut page = Page::default();
    let mut add = |name: &str, value: f64, help| {
        let kind = if name.ends_with("_total") {
            "counter"
        } else {
            "gauge"
        };
        page.metric(&format!("quorate_{name}"), kind, help, |lines| {
            lines.put(&[], value)
        });
    };
    let differs = matches!(report.result, Outcome::Mismatch | Outcome::Diverged);
    add(
        "trial_revision",
        report.revision as f64,
        "Newest revision of the copy.",
    );
    add(
        "trial_source_revision",
        report.source_revision as f64,
        "Newest known revision of the source.",
    );
    add(
        "trial_verified_revision",
        report.verified_revision as f64,
        "Revision of the last successful comparison.",
    );
    add(
        "trial_lag_seconds",
        report.lag_seconds,
        "Time since the copy was last known to be complete, or 0.",
    );
    add(
        "trial_checks_total",
        report.checks as f64,
        "Successful comparisons.",
    );
    add(
        "trial_gaps_total",
        report.gaps as f64,
        "Snapshots that replaced the copy.",
    );
    add(
        "trial_mismatch",
        differs.into(),
        "Whether the last comparison found a difference.",
    );
    add(
        "trial_blockers",
        report.blockers.len() as f64,
        "Known obstacles to a migration.",
    );
    add(
        "trial_disk_bytes",
        report.disk_bytes as f64,
        "Size of the copy's files.",
    );
    if let Some(bytes) = report.source.disk_bytes {
        add(
            "trial_source_disk_bytes",
            bytes as f64,
            "Database size of the followed member.",
        );
    }
    if let Some(bytes) = report.memory_bytes {
        add(
            "trial_memory_bytes",
            bytes as f64,
            "Resident memory of the trial.",
        );
    }
    if let Some(bytes) = report.source.memory_bytes {
        add(
            "trial_source_memory_bytes",
            bytes as f64,
            "Resident memory of the followed member.",
        );
    }
    if let Some(backups) = &report.backups {
        add(
            "backup_restorable_revision",
            backups.restorable_revision.unwrap_or(0) as f64,
            "Newest restorable revision.",
        );
        add(
            "backup_restorable_age_seconds",
            backups.behind_seconds,
            "Age of the oldest change that may not be restorable.",
        );
        add(
            "backup_failures_total",
            backups.failures as f64,
            "Failed backup operations.",
        );
    }
    page
}
