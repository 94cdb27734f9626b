//! Tests that spans reach an OpenTelemetry collector and that a trace propagates across a call. This is a single test
//! because a process has only one `tracing` subscriber.

use axum::{Router, body::Bytes, http::HeaderMap, routing::post};
use bulkhead_service::{
    Env,
    client::Client,
    http::{ListenerOptions, serve},
    telemetry::{self, LogFormat, ProcessIdentity, TelemetryConfig, trace_context},
};
use http::Method;
use std::{sync::Arc, time::Duration};
use tokio::sync::Mutex;
use tracing::Instrument as _;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns whether `needle` occurs in `haystack`. This suffices because protobuf stores the names and ids of spans
/// verbatim.
fn contains_bytes(haystack: &[u8], needle: &[u8]) -> bool {
    haystack.windows(needle.len()).any(|window| window == needle)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trace_propagates_across_a_call_and_both_spans_are_exported() {
    let env = Env::for_tests(1);
    let exported = Arc::new(Mutex::new(Vec::<u8>::new()));
    let collector_buffer = Arc::clone(&exported);
    let collector = post(move |body: Bytes| async move { collector_buffer.lock().await.extend_from_slice(&body) });
    let callee = post(|headers: HeaderMap| async move {
        let span = tracing::info_span!("server side");
        trace_context::set_parent(&span, &headers);
        axum::Json(trace_context::trace_id(&span))
    });

    let routes = Router::new().route("/v1/traces", collector).route("/hop", callee);
    let any_port = "127.0.0.1:0".parse().expect("an address");
    let server = serve(&env, any_port, ListenerOptions::new("test"), routes).await.expect("a free port");

    let config = TelemetryConfig {
        otlp_endpoint: Some(format!("http://{}", server.address)),
        log: "warn".into(),
        format: LogFormat::Text,
        ..TelemetryConfig::default()
    };

    let identity = ProcessIdentity { service: "bulkhead-test", labels: vec![("cell", "c1".into())] };
    let telemetry = telemetry::init(&env, &config, &identity).expect("telemetry is not yet initialized");
    metrics::counter!("things").increment(3);
    assert!(telemetry.metrics().render().contains("things{service=\"bulkhead-test\",cell=\"c1\"} 3"));

    let span = tracing::info_span!("client side");
    let trace_id = trace_context::trace_id(&span).expect("a trace");
    let client = Client::new(None, None);
    let call = client.call_json::<(), String>(Method::POST, server.address, "/hop", None, TIMEOUT);
    assert_eq!(call.instrument(span).await.expect("an answer"), trace_id, "the same trace on both sides");

    telemetry.shutdown().await;
    let exported = exported.lock().await;
    for expected in ["client side", "server side", "bulkhead-test", "bulkhead.cell"] {
        assert!(contains_bytes(&exported, expected.as_bytes()), "{expected} was not exported");
    }
    assert!(contains_bytes(&exported, &hex::decode(trace_id).expect("hex")), "the trace id was not exported");
}
