//! Reports to the control plane that a process is running and which certificates it uses, so that `bulkhead health` can
//! warn before they expire.

use crate::{
    Env,
    client::FailoverClient,
    limits::{
        CERTIFICATE_REPORT_INTERVAL, CERTIFICATE_REPORT_RETRY_DELAY, CERTIFICATE_REPORT_TIMEOUT,
        LIVENESS_REPORT_INTERVAL,
    },
};
use bulkhead_model::api::control_plane::{FleetProcess, ReportTlsCertificates, TlsCertificateInfo};
use http::Method;

/// Reports `process` and its certificates until the process stops. The report goes to every control-plane node, because
/// each keeps reports only in its own memory. `s3_address` is the address on which a router serves clients.
///
/// The control plane polls cell nodes anyway, so they need not report that they are running. They send no report if
/// they have no certificates, and otherwise report only rarely or when the certificates change.
pub async fn report_certificates_until_stopped(
    process: FleetProcess,
    s3_address: Option<std::net::SocketAddr>,
    active_certificates: impl Fn() -> Vec<TlsCertificateInfo> + Send,
    control_plane: FailoverClient,
    env: Env,
) {
    report_with_token_user(process, s3_address, active_certificates, || None, control_plane, env).await;
}

/// Like [`report_certificates_until_stopped`], for a control plane node, which also reports who needs the machine
/// token.
pub async fn report_with_token_user(
    process: FleetProcess,
    s3_address: Option<std::net::SocketAddr>,
    active_certificates: impl Fn() -> Vec<TlsCertificateInfo> + Send,
    machine_token_user: impl Fn() -> Option<std::net::IpAddr> + Send,
    control_plane: FailoverClient,
    env: Env,
) {
    let stop_token = env.tasks.stop_token();
    let is_cell_node = matches!(process, FleetProcess::Node { .. });
    let interval = if is_cell_node { CERTIFICATE_REPORT_INTERVAL } else { LIVENESS_REPORT_INTERVAL };
    let mut report_delay = CERTIFICATE_REPORT_RETRY_DELAY.min(interval);
    loop {
        let certificates = active_certificates();
        if certificates.is_empty() && is_cell_node {
            return;
        }

        let report = ReportTlsCertificates {
            process: process.clone(),
            certificates,
            s3_address,
            supports_signed_vouchers: true,
            machine_token_user: machine_token_user(),
        };
        let broadcast = control_plane.broadcast(Method::PUT, "/v1/certificates", &report, CERTIFICATE_REPORT_TIMEOUT);
        let Some(failures) = stop_token.run_until_cancelled(broadcast).await else { return };
        for (node, error) in &failures {
            // A node that is down does not accept the report.
            tracing::debug!(%node, %error, "the certificates of this process were not reported");
        }

        // After a failure, retry soon and back off exponentially, because in a new fleet the control plane may start
        // last.
        report_delay = if failures.is_empty() { interval } else { interval.min(report_delay * 2) };

        // Jitter keeps processes that started together from reporting at the same time.
        let mut remaining = report_delay / 2 + env.rng.jitter(report_delay);
        while !remaining.is_zero() && active_certificates() == report.certificates {
            let sleep_duration = remaining.min(LIVENESS_REPORT_INTERVAL);
            if stop_token.run_until_cancelled(env.clock.sleep_coarse(sleep_duration)).await.is_none() {
                return;
            }
            remaining -= sleep_duration;
        }
    }
}
