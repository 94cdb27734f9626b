//! Lists the quarantined request shapes, and lifts their quarantine. A shape is the fingerprint of a request. The node
//! blocks requests that have the same shape as one that was running when a process crashed.

use super::{AdminState, error::AdminError};
use bulkhead_cell_admission::quarantine::{EnforcementScope, QuarantinedShape};
use bulkhead_model::api::cell::{QuarantineScope, QuarantinedRequest};

pub(super) async fn list(admin: AdminState) -> Result<Vec<QuarantinedRequest>, AdminError> {
    Ok(admin.quarantine.quarantined_shapes().into_iter().map(to_api).collect())
}

/// Lifts the quarantine on this node immediately, and on the other nodes within seconds.
pub(super) async fn lift(admin: AdminState, shape: String) -> Result<(), AdminError> {
    let hash = u64::from_str_radix(&shape, 16)
        .map_err(|_| AdminError::InvalidRequest(format!("invalid request shape {shape:?}: expected 16 hex digits")))?;
    if admin.quarantine.lift(hash) { Ok(()) } else { Err(AdminError::NotQuarantined) }
}

fn to_api(shape: QuarantinedShape) -> QuarantinedRequest {
    QuarantinedRequest {
        fingerprint: format!("{:016x}", shape.hash),
        account: shape.account,
        operation: shape.operation,
        crashes: shape.crash_count,
        until: shape.expires_at,
        scope: match shape.scope {
            EnforcementScope::ThisNode => QuarantineScope::Node,
            EnforcementScope::OneAtATime => QuarantineScope::OneAtATime,
            EnforcementScope::Cell => QuarantineScope::Cell,
        },
    }
}
