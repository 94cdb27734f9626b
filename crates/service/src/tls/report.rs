//! Tells the control plane that a process runs and which certificates it uses, so that `bulkhead health` can warn.

use crate::{
    Env,
    client::Endpoints,
    limits::{CERTIFICATE_REPORT_INTERVAL, CERTIFICATE_REPORT_RETRY, CERTIFICATE_REPORT_TIMEOUT, PRESENCE_INTERVAL},
};
use bulkhead_model::api::control_plane::{Process, ReportTlsCertificates, TlsCertificate};
use http::Method;

/// Reports `process` and its certificates until it stops. Every node of the control plane is told, because each answers from its own memory. Nodes of cells are
/// asked by the control plane anyway, so they report nothing without certificates, and seldom unless these change. `s3` is where a router serves clients.
pub async fn report(
    process: Process,
    s3: Option<std::net::SocketAddr>,
    in_use: impl Fn() -> Vec<TlsCertificate> + Send,
    control_plane: Endpoints,
    env: Env,
) {
    let stopping = env.tasks.stopping();
    let is_asked = matches!(process, Process::Node { .. });
    let every = if is_asked { CERTIFICATE_REPORT_INTERVAL } else { PRESENCE_INTERVAL };
    let mut pause = CERTIFICATE_REPORT_RETRY.min(every);
    loop {
        let certificates = in_use();
        if certificates.is_empty() && is_asked {
            return;
        }
        let report = ReportTlsCertificates { process: process.clone(), certificates, s3 };
        let sent = control_plane.to_each(Method::PUT, "/v1/certificates", &report, CERTIFICATE_REPORT_TIMEOUT);
        let Some(failed) = stopping.run_until_cancelled(sent).await else { return };
        for (node, error) in &failed {
            // A node that is down or of an older build takes no report.
            tracing::debug!(%node, %error, "the certificates of this process were not reported");
        }
        // In a new fleet, the control plane may start last.
        pause = if failed.is_empty() { every } else { every.min(pause * 2) };
        // Jitter: processes that started together must not report together.
        let mut left = pause / 2 + env.rng.jitter(pause);
        while !left.is_zero() && in_use() == report.certificates {
            let step = left.min(PRESENCE_INTERVAL);
            if stopping.run_until_cancelled(env.clock.pause(step)).await.is_none() {
                return;
            }
            left -= step;
        }
    }
}
