//! Sends spans to an OpenTelemetry collector: OTLP over gRPC, without TLS, as etcd does.

use std::io;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::transform::common::tonic::ResourceAttributesWithSchema;
use opentelemetry_proto::transform::trace::tonic::group_spans_by_resource_and_scope;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::{OTelSdkError, OTelSdkResult};
use opentelemetry_sdk::trace::{SpanData, SpanExporter};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};
use transport::grpc::frame;
use transport::grpc::status::Status;

const PATH: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
/// Time for one batch. The default of Go's library.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A collector. Each batch of spans has a connection of its own: there are few of them, and between
/// them the connection would not be served.
#[derive(Debug)]
pub struct Collector {
    address: String,
    resource: ResourceAttributesWithSchema,
    runtime: Runtime,
    /// Spans lost since the collector took the last ones.
    lost: Mutex<usize>,
}

impl Collector {
    /// Connects only when there are spans.
    pub fn new(address: &str) -> io::Result<Self> {
        Ok(Collector {
            address: address.to_owned(),
            resource: ResourceAttributesWithSchema::default(),
            runtime: Builder::new_current_thread().enable_all().build()?,
            lost: Mutex::new(0),
        })
    }

    async fn send(&self, message: Bytes) -> Result<(), String> {
        let text = |why: &dyn std::error::Error| match why.source() {
            Some(cause) => format!("{why}: {cause}"),
            None => why.to_string(),
        };
        let addresses = transport::dns::addresses(&self.address).await?;
        let stream = TcpStream::connect(&addresses[..]).await;
        let stream = TokioIo::new(stream.map_err(|why| text(&why))?);
        let opened = http2::handshake(TokioExecutor::new(), stream).await;
        let (mut requests, connection) = opened.map_err(|why| text(&why))?;
        // It ends with its only request.
        tokio::spawn(connection);
        let request = Request::post(format!("http://{}{PATH}", self.address))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .header("user-agent", "quorate")
            .body(Full::new(message))
            .map_err(|why| text(&why))?;
        let answer = requests.send_request(request).await;
        let answer = answer.map_err(|why| text(&why))?;
        if answer.status() != StatusCode::OK {
            return Err(format!("HTTP status {}", answer.status()));
        }
        let outcome = match Status::read(answer.headers()) {
            Some(outcome) => outcome,
            None => {
                let rest = http_body_util::Limited::new(answer.into_body(), ANSWER_BYTES_MAX);
                let rest = rest.collect().await.map_err(|why| why.to_string())?;
                let outcome = rest.trailers().and_then(Status::read);
                outcome.ok_or("the answer has no gRPC status")?
            }
        };
        outcome.map_err(|status| format!("{}: {}", status.code.name(), status.message))
    }

    /// Logs the first failure, and the end of an outage.
    fn report(&self, spans: usize, outcome: &Result<(), String>) {
        let mut lost = self.lost.lock().expect("no thread panics while it counts");
        let address = &self.address;
        match outcome {
            Err(error) => {
                if *lost == 0 {
                    tracing::warn!(address, error, "cannot send traces; they are lost");
                }
                *lost += spans;
            }
            Ok(()) => {
                if *lost > 0 {
                    tracing::info!(address, lost = *lost, "the collector takes traces again");
                }
                *lost = 0;
            }
        }
    }
}

/// The answer says at most how many spans were rejected, and why.
const ANSWER_BYTES_MAX: usize = 64 << 10;

impl SpanExporter for Collector {
    /// The library calls it on a thread that does nothing else.
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let spans = batch.len();
        let request = ExportTraceServiceRequest {
            resource_spans: group_spans_by_resource_and_scope(batch, &self.resource),
        };
        let sent = async {
            let sent = tokio::time::timeout(TIMEOUT, self.send(frame::encode(&request))).await;
            sent.unwrap_or_else(|_| Err(format!("no answer within {TIMEOUT:?}")))
        };
        let outcome = self.runtime.block_on(sent);
        self.report(spans, &outcome);
        outcome.map_err(OTelSdkError::InternalFailure)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.resource = resource.into();
    }
}
