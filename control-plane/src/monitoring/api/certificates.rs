//! `/v1/certificates`: processes report which TLS certificates they use.

use crate::{
    context::Context,
    http::{error::HttpError, extract::JsonBody, machines},
};
use axum::{Extension, extract::State};
use bulkhead_model::api::control_plane::{FleetProcess, ReportTlsCertificates};
use bulkhead_service::{access::Role, http::ClientAddress};

pub async fn record_certificate_report(
    State(cx): State<Context>,
    peer: Option<Extension<ClientAddress>>,
    JsonBody(mut report): JsonBody<ReportTlsCertificates>,
) -> Result<(), HttpError> {
    machines::require_role(&match &report.process {
        FleetProcess::Node { cell, .. } => Role::Node(cell.clone()),
        FleetProcess::ControlPlane { .. } => Role::ControlPlane,
        FleetProcess::Router { .. } => Role::Router,
    })?;

    // A router that listens on all interfaces does not know its own IP address, so use the source address of this
    // connection.
    if let (FleetProcess::Router { admin_address }, Some(Extension(ClientAddress(peer_address)))) =
        (&mut report.process, peer)
        && admin_address.ip().is_unspecified()
    {
        admin_address.set_ip(peer_address.ip());
    }

    if let (Some(s3_address), Some(Extension(ClientAddress(peer_address)))) = (&mut report.s3_address, peer) {
        if s3_address.ip().is_unspecified() {
            s3_address.set_ip(peer_address.ip());
        } else if s3_address.ip().is_loopback() && !peer_address.ip().is_loopback() {
            // The router listens only for a proxy on its own machine, so it cannot be probed from here.
            report.s3_address = None;
        }
    }

    cx.process_reports.record_report(report);
    Ok(())
}
