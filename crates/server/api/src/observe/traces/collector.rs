//! Sends spans to an OpenTelemetry collector: OTLP over gRPC, without TLS, as etcd does.

use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use client::{Channel, Endpoint, Options};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::transform::common::tonic::ResourceAttributesWithSchema;
use opentelemetry_proto::transform::trace::tonic::group_spans_by_resource_and_scope;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::{OTelSdkError, OTelSdkResult};
use opentelemetry_sdk::trace::{SpanData, SpanExporter};
use tokio::runtime::{Builder, Runtime};
use tokio::time::Instant;
use transport::url::Url;

const PATH: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
/// Time for one batch. The default of Go's library.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The answer says at most how many spans were rejected, and why.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// An exporter to a collector. Each batch of spans opens its own connection: batches are rare, and
/// nothing would drive the connection between them.
#[derive(Debug)]
pub(crate) struct Collector {
    address: String,
    resource: ResourceAttributesWithSchema,
    runtime: Runtime,
    /// Spans lost since the last successful export.
    lost: Mutex<usize>,
}

impl Collector {
    /// Connects only when there are spans.
    pub(crate) fn new(address: &str) -> io::Result<Self> {
        Ok(Collector {
            address: address.to_owned(),
            resource: ResourceAttributesWithSchema::default(),
            runtime: Builder::new_current_thread().enable_all().build()?,
            lost: Mutex::new(0),
        })
    }

    async fn send(&self, request: &ExportTraceServiceRequest) -> Result<(), String> {
        // Parse it as a URL first, which requires a port. An endpoint would default to etcd's port.
        let url = Url::parse(&format!("http://{}", self.address))?;
        let channel = Channel::new(Options {
            message_bytes_max: (usize::MAX, ANSWER_BYTES_MAX),
            ..Options::to(vec![Endpoint::parse(&url.to_string())?])
        })?;
        let sent = channel.unary_once(PATH, request, Some(Instant::now() + TIMEOUT));
        let _: ExportTraceServiceResponse = sent.await.map_err(|why| why.to_string())?;
        Ok(())
    }

    /// Logs the first failure, and the end of an outage.
    fn report(&self, spans: usize, outcome: &Result<(), String>) {
        let mut lost = self.lost.lock().unwrap_or_else(PoisonError::into_inner);
        let address = &self.address;
        match outcome {
            Err(error) => {
                if *lost == 0 {
                    tracing::warn!(address, error, "cannot send traces; dropping them");
                }
                *lost += spans;
            }
            Ok(()) => {
                if *lost > 0 {
                    tracing::info!(address, lost = *lost, "resumed sending traces");
                }
                *lost = 0;
            }
        }
    }
}

impl SpanExporter for Collector {
    /// The library calls it on a thread that does nothing else.
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let spans = batch.len();
        let request = ExportTraceServiceRequest {
            resource_spans: group_spans_by_resource_and_scope(batch, &self.resource),
        };
        let outcome = self.runtime.block_on(self.send(&request));
        self.report(spans, &outcome);
        outcome.map_err(OTelSdkError::InternalFailure)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.resource = resource.into();
    }
}
