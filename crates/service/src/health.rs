//! The `/livez`, `/readyz`, `/metrics` and `/reload` endpoints. They need no token, and are exempt from load shedding.
//!
//! A process that is ready can be sent work. A process that is not ready lists the conditions that it is waiting for.

use crate::{
    Env, limits, listed,
    reload::{self, RELOAD_PATH},
    telemetry::Metrics,
};
use axum::{
    Router,
    http::StatusCode,
    response::IntoResponse,
    routing::{get, post},
};
use bulkhead_model::api::error::ApiError;
use http::header;
use sd_notify::NotifyState;
use serde::Serialize;
use std::sync::Arc;

/// Returns the conditions that the process is still waiting for; empty means ready. It is evaluated for every request.
pub type ReadinessCheck = Arc<dyn Fn() -> Vec<String> + Send + Sync>;

#[derive(Serialize)]
struct Readiness {
    ready: bool,
    #[serde(rename = "waits_for")]
    unmet_conditions: Vec<String>,
}

/// Reports the unmet conditions to systemd until the process is ready, and then reports readiness. Returns at once if
/// systemd does not expect notifications.
pub async fn notify_systemd(readiness_check: ReadinessCheck) {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }

    let mut last_reported = None;
    loop {
        let unmet_conditions = readiness_check();
        if last_reported.as_ref() != Some(&unmet_conditions) {
            let status = format!("waiting for {}", unmet_conditions.join(" and for "));
            let result = match unmet_conditions.is_empty() {
                true => sd_notify::notify(&[NotifyState::Ready, NotifyState::Status("ready")]),
                false => sd_notify::notify(&[NotifyState::Status(&status)]),
            };
            if let Err(error) = result {
                tracing::warn!(%error, "systemd cannot be told whether this process is ready");
            }
        }

        if unmet_conditions.is_empty() {
            return;
        }

        last_reported = Some(unmet_conditions);
        tokio::time::sleep(limits::READINESS_POLL_INTERVAL).await;
    }
}

/// Returns the routes for `/livez`, `/readyz`, `/metrics` and `/reload`.
pub fn routes(metrics: Metrics, readiness_check: ReadinessCheck) -> Router {
    Router::new()
        .route(listed!("/livez"), get(|| async { "alive\n" }))
        .route(listed!("/readyz"), get(move || std::future::ready(readiness_response(readiness_check()))))
        .route(listed!("/metrics"), get(move || std::future::ready(metrics_response(&metrics))))
        .route(listed!(RELOAD_PATH), post(reload_files))
}

async fn reload_files() -> Result<StatusCode, (StatusCode, axum::Json<ApiError>)> {
    let result = Env::system().tasks.run_blocking_work(reload::reload_all).await;
    match result.unwrap_or_else(|error| Err(error.to_string())) {
        Ok(()) => Ok(StatusCode::NO_CONTENT),
        Err(reason) => Err((StatusCode::CONFLICT, axum::Json(ApiError::new("invalid_file", reason)))),
    }
}

fn readiness_response(unmet_conditions: Vec<String>) -> impl IntoResponse {
    let ready = unmet_conditions.is_empty();
    let status = if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, axum::Json(Readiness { ready, unmet_conditions }))
}

fn metrics_response(metrics: &Metrics) -> impl IntoResponse + use<> {
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], metrics.render())
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt as _;
    use tower::ServiceExt as _;

    async fn get_path(path: &str, unmet_conditions: &'static [&'static str]) -> (StatusCode, String) {
        let readiness_check: ReadinessCheck = Arc::new(|| unmet_conditions.iter().map(ToString::to_string).collect());
        let request = http::Request::get(path).body(axum::body::Body::empty()).expect("a request");
        let response =
            routes(Metrics::without_global_recorder(), readiness_check).oneshot(request).await.expect("infallible");
        let status = response.status();
        let body = response.into_body().collect().await.expect("a body").to_bytes();
        (status, String::from_utf8(body.to_vec()).expect("text"))
    }

    #[tokio::test]
    async fn readiness_lists_unmet_conditions() {
        let (status, body) = get_path("/readyz", &["a leader"]).await;
        assert_eq!(
            (status, body.as_str()),
            (StatusCode::SERVICE_UNAVAILABLE, r#"{"ready":false,"waits_for":["a leader"]}"#)
        );
        assert_eq!(get_path("/readyz", &[]).await.0, StatusCode::OK);
    }

    #[tokio::test]
    async fn unready_process_is_still_alive() {
        assert_eq!(get_path("/livez", &["a leader"]).await.0, StatusCode::OK);
    }
}
