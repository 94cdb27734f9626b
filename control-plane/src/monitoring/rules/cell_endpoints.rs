//! Detects problems of a node's cell endpoint, the listener to which clients connect directly.

use super::{DetectedProblem, warning};
use bulkhead_api::health::ProblemKind;
use bulkhead_model::api::endpoint::{EndpointStatus, PLACEHOLDER_CERTIFICATE_NAME};

/// Reports an endpoint that is not listening, cannot reach a router, or still waits for the certificate of account
/// names.
pub fn check_endpoint(status: &EndpointStatus) -> Option<DetectedProblem> {
    let (description, impact, remediation) = match (&status.problem, &status.relay_problem) {
        (Some(reason), _) => (
            format!("its endpoint is not listening: {reason}"),
            "clients that use this node's address cannot connect",
            "free the port, or correct the node's [endpoint] configuration and restart the node",
        ),
        (None, Some(reason)) => (
            format!("its endpoint cannot reach a router: {reason}"),
            "requests fail at this node if they involve another cell or an account with a standby",
            "allow the node to reach the routers' admin port",
        ),
        (None, None) if status.certificate_names.iter().flatten().any(|name| name == PLACEHOLDER_CERTIFICATE_NAME) => (
            "its endpoint has not received the certificate of account names from the routers".to_owned(),
            "HTTPS requests to account names fail at this node, unless another of its certificates covers them",
            "check that the routers have s3_tls.acme.account_zone, and look in their logs for a failed order",
        ),
        (None, None) => return None,
    };

    Some(warning(
        ProblemKind::EndpointFailing,
        &format!("node {}-{}", status.cell, status.node),
        description,
        impact,
        remediation,
    ))
}
