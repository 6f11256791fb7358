//! Traces: spans of calls for an OpenTelemetry collector, with `--enable-distributed-tracing`.
//!
//! The library decides which traces are sampled, and sends their spans from a thread of its own. Its
//! queue is bounded: while the collector does not answer, further spans are dropped, and calls go
//! on. `spans` has the spans' content. Source: upstream `server/embed/config_tracing.go`.

mod collector;

use std::time::Duration;

use config::Tracing;
use contain::Boundary;
use http::HeaderMap;
use opentelemetry::propagation::{Extractor, TextMapPropagator as _};
use opentelemetry::trace::{
    Span as _, SpanBuilder, SpanKind, TraceContextExt as _, Tracer as _, TracerProvider as _,
};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::{OTelSdkError, OTelSdkResult};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{
    BatchSpanProcessor, Sampler, SdkTracer, SdkTracerProvider, SpanData, SpanExporter,
};

use collector::Collector;

/// Time that the last spans have to reach the collector when the member stops.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Names under which clients send the context of their trace. The second one is for the JSON
/// gateway.
const HEADERS: [[&str; 2]; 2] = [
    ["traceparent", "grpc-metadata-traceparent"],
    ["tracestate", "grpc-metadata-tracestate"],
];

/// Makes spans and sends them.
#[derive(Debug)]
pub struct Traces {
    provider: SdkTracerProvider,
    tracer: SdkTracer,
    /// Whether to sample calls whose clients send no trace context.
    samples_others: bool,
    boundary: Boundary,
}

/// Keeps the library's thread alive when an exporter panics.
#[derive(Debug)]
struct Contained<E>(E, Boundary);

impl<E: SpanExporter> SpanExporter for Contained<E> {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        // The library calls this on a thread that does nothing else.
        self.1.adopt_thread();
        let exported = self.1.run_async(self.0.export(batch)).await;
        exported.map_err(|why| OTelSdkError::InternalFailure(why.to_string()))?
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.0.set_resource(resource);
    }
}

impl Traces {
    /// Starts the thread that sends spans. `None` unless the options ask for it.
    ///
    /// # Errors
    /// The system has no resources left.
    pub fn start(options: &Tracing) -> Result<Option<Self>, String> {
        if !options.enabled {
            return Ok(None);
        }
        let collector = Collector::new(&options.address)
            .map_err(|why| format!("--enable-distributed-tracing: {why}"))?;

        tracing::info!(
            address = options.address,
            "service-name" = options.service_name,
            "service-instance-id" = options.instance_id,
            "sampling-rate" = options.sampling_per_million,
            "distributed tracing setup enabled"
        );
        Ok(Some(Traces::new(options, collector)))
    }

    fn new(options: &Tracing, exporter: impl SpanExporter + 'static) -> Self {
        let mut resource = Resource::builder().with_service_name(options.service_name.clone());
        if !options.instance_id.is_empty() {
            let id = KeyValue::new("service.instance.id", options.instance_id.clone());
            resource = resource.with_attribute(id);
        }

        let share = options.sampling_per_million as f64 / 1e6;
        let boundary = Boundary::new("tracing");
        let exporter = Contained(exporter, boundary.clone());
        let provider = SdkTracerProvider::builder()
            .with_resource(resource.build())
            .with_sampler(Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(
                share,
            ))))
            .with_span_processor(BatchSpanProcessor::builder(exporter).build())
            .build();
        Traces {
            tracer: provider.tracer("quorate"),
            provider,
            samples_others: share > 0.0,
            boundary,
        }
    }

    /// The panic boundary. All work on spans must run inside it, because most of that work runs on
    /// the core threads.
    pub(crate) fn boundary(&self) -> &Boundary {
        &self.boundary
    }

    /// Begins the span of a call with these headers. `None`: its trace is not sampled.
    pub(crate) fn begin(&self, name: &'static str, headers: &HeaderMap) -> Option<Context> {
        let has_parent = HEADERS[0].iter().any(|name| headers.contains_key(*name));
        let may_be_sampled = has_parent || self.samples_others;
        if !may_be_sampled || !self.boundary.backoff().is_zero() {
            return None;
        }
        self.boundary.run(|| self.sample(name, headers)).ok()?
    }

    fn sample(&self, name: &'static str, headers: &HeaderMap) -> Option<Context> {
        let propagator = TraceContextPropagator::new();
        let parent = propagator.extract_with_context(&Context::new(), &Headers(headers));
        let builder = SpanBuilder::from_name(name).with_kind(SpanKind::Server);
        let span = self.tracer.build_with_context(builder, &parent);
        span.is_recording().then(|| parent.with_span(span))
    }

    /// Adds a finished child span to the span of a call.
    pub(crate) fn add(&self, parent: &Context, builder: SpanBuilder, took: Duration) -> Context {
        let end = builder.start_time.map(|start| start + took);
        let span = self.tracer.build_with_context(builder, parent);
        let context = parent.with_span(span);
        if let Some(end) = end {
            context.span().end_with_timestamp(end);
        }
        context
    }

    /// Sends the queued spans. Takes at most a second.
    pub fn close(&self) {
        // The collector's failures are logged already.
        let shut_down = || self.provider.shutdown_with_timeout(CLOSE_TIMEOUT);
        let _ = self.boundary.run(shut_down);
    }
}

/// The headers of a call, for the library.
struct Headers<'a>(&'a HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        let names = HEADERS.iter().find(|names| names[0] == key)?;
        let value = names.iter().find_map(|name| self.0.get(*name))?;
        value.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        HEADERS.iter().map(|names| names[0]).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use http::HeaderValue;

    use super::*;

    /// Keeps all spans that were sent.
    #[derive(Clone, Debug, Default)]
    struct Sent(Arc<Mutex<Vec<SpanData>>>);

    impl SpanExporter for Sent {
        async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
            self.0.lock().expect("no panic").extend(batch);
            Ok(())
        }
    }

    impl Sent {
        /// Ends the traces, and returns their spans.
        fn end(&self, traces: &Traces) -> Vec<SpanData> {
            traces.close();
            std::mem::take(&mut self.0.lock().expect("no panic"))
        }
    }

    fn traces(sampling_per_million: i64) -> (Traces, Sent) {
        let options = Tracing {
            enabled: true,
            address: String::new(),
            service_name: "etcd".into(),
            instance_id: "a".into(),
            sampling_per_million,
        };
        let sent = Sent::default();
        (Traces::new(&options, sent.clone()), sent)
    }

    /// Headers of a client whose trace is sampled, or not.
    fn headers(name: &'static str, is_sampled: bool) -> HeaderMap {
        let trace = "0af7651916cd43dd8448eb211c80319c";
        let flags = u8::from(is_sampled);
        let value = format!("00-{trace}-b7ad6b7169203331-{flags:02x}");
        let value = HeaderValue::try_from(value).expect("a value");
        [(name.parse().expect("a name"), value)]
            .into_iter()
            .collect()
    }

    #[test]
    fn the_client_decides_about_its_trace_and_the_rate_about_all_others() {
        let parent = "traceparent";
        for (rate, is_none, is_sampled, is_not) in
            [(0, false, true, false), (1_000_000, true, true, false)]
        {
            let (traces, _) = traces(rate);
            let begins = |headers| traces.begin("a/b", &headers).is_some();
            assert_eq!(begins(HeaderMap::new()), is_none);
            assert_eq!(begins(headers(parent, true)), is_sampled);
            assert_eq!(begins(headers(parent, false)), is_not);
        }
    }

    #[test]
    fn the_span_of_a_call_belongs_to_its_clients_trace() {
        let (traces, sent) = traces(0);
        for name in HEADERS[0] {
            drop(traces.begin("a/b", &headers(name, true)));
        }
        // What is no trace does not hurt.
        let broken = [(
            "traceparent".parse().expect("a name"),
            HeaderValue::from_static("x"),
        )];
        assert!(traces.begin("a/b", &broken.into_iter().collect()).is_none());
        let spans = sent.end(&traces);
        assert_eq!(spans.len(), 2);
        for span in spans {
            let trace = span.span_context.trace_id().to_string();
            assert_eq!(trace, "0af7651916cd43dd8448eb211c80319c");
            assert_eq!(span.parent_span_id.to_string(), "b7ad6b7169203331");
        }
    }
}
