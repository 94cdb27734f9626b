//! The endpoint from which nodes fetch delegations.

use bulkhead_model::api::{
    delegations::{DELEGATIONS_PATH, DelegationRequest, DelegationResponse},
    typed_endpoint::Endpoint,
};

pub const ISSUE: Endpoint<DelegationRequest, DelegationResponse> = Endpoint::post_with_read_access(
    DELEGATIONS_PATH,
    "Get the signed statements that allow a cell to vouch for its accounts.",
)
.allow_machine_token();
