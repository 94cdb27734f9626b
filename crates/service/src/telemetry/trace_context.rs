//! Propagates W3C trace context (`traceparent` and `tracestate`) between Bulkhead's processes.
//!
//! Without an exporter, spans have no trace, and no headers are written or read.

use http::HeaderMap;
use opentelemetry::{propagation::TextMapPropagator as _, trace::TraceContextExt as _};
use opentelemetry_http::{HeaderExtractor, HeaderInjector};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt as _;

/// Writes the context of `span` into the headers of a request to another process.
pub fn inject(span: &Span, headers: &mut HeaderMap) {
    if span.is_disabled() {
        return;
    }
    let context = span.context();
    if context.span().span_context().is_valid() {
        TraceContextPropagator::new().inject_context(&context, &mut HeaderInjector(headers));
    }
}

/// Makes `span` a child of the context in the headers of a request, if there is one. Call this before the span is
/// entered.
pub fn set_parent(span: &Span, headers: &HeaderMap) {
    if span.is_disabled() || !headers.contains_key("traceparent") {
        return;
    }
    let context = TraceContextPropagator::new().extract(&HeaderExtractor(headers));
    if let Err(error) = span.set_parent(context) {
        tracing::debug!(%error, "a span could not join its caller's trace");
    }
}

/// Adds an attribute to `span` that is sent only to the collector. This is cheaper than a span field, which would also
/// be formatted for each log line.
pub fn set_attribute(span: &Span, name: &'static str, value: &'static str) {
    span.set_attribute(name, value);
}

/// Returns the trace id of `span` in hex, for log lines, or `None` if the span belongs to no trace.
pub fn trace_id(span: &Span) -> Option<String> {
    let context = span.context();
    let context = context.span().span_context().clone();
    context.is_valid().then(|| context.trace_id().to_string())
}
