//! Problems of a node's cell endpoint.

use super::{Found, warning};
use bulkhead_api::health::Kind;
use bulkhead_model::api::endpoint::EndpointStatus;

/// Reports an endpoint that is not listening or cannot reach a router.
pub fn of_endpoint(status: &EndpointStatus) -> Option<Found> {
    let (what, tenants, help) = match (&status.problem, &status.relay_problem) {
        (Some(why), _) => (
            format!("its endpoint is not listening: {why}"),
            "clients that use this node's address cannot connect",
            "free the port, or correct the node's [endpoint] configuration and restart the node",
        ),
        (None, Some(why)) => (
            format!("its endpoint cannot reach a router: {why}"),
            "requests fail at this node if they involve another cell or an account with a standby",
            "allow the node to reach the routers' admin port",
        ),
        (None, None) => return None,
    };
    Some(warning(Kind::EndpointFails, &format!("node {}-{}", status.cell, status.node), what, tenants, help))
}
