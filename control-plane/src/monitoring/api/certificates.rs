//! `/v1/certificates`: processes report which TLS certificates they use.

use crate::{context::Context, http::extract::Body};
use axum::{Extension, extract::State};
use bulkhead_model::api::control_plane::{Process, ReportTlsCertificates};
use bulkhead_service::http::Peer;

pub async fn report(
    State(cx): State<Context>,
    peer: Option<Extension<Peer>>,
    Body(mut report): Body<ReportTlsCertificates>,
) {
    // A router that listens on all addresses does not know at which one it is called.
    if let (Process::Router { admin }, Some(Extension(Peer(from)))) = (&mut report.process, peer)
        && admin.ip().is_unspecified()
    {
        admin.set_ip(from.ip());
    }
    if let (Some(s3), Some(Extension(Peer(from)))) = (&mut report.s3, peer) {
        if s3.ip().is_unspecified() {
            s3.set_ip(from.ip());
        } else if s3.ip().is_loopback() && !from.ip().is_loopback() {
            // The router serves a proxy on its own machine, and cannot be probed from here.
            report.s3 = None;
        }
    }
    cx.expiries.take(report);
}
