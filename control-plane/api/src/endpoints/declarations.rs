//! Definitions of the API endpoints for the records of declarations.

use bulkhead_model::api::{
    declarations::{AppliedItems, DeclarationStatus, UpdateAppliedItems},
    typed_endpoint::Endpoint,
};

const SCOPE: &[(&str, &str)] = &[("account", "the id of the account; omit it for what is declared about the fleet")];

pub const SHOW: Endpoint<(), AppliedItems, 1> =
    Endpoint::get("/v1/declarations/{name}", "Get the digests of the items that a declaration has last applied.")
        .with_query_params(SCOPE)
        .require_admin();
pub const UPDATE: Endpoint<UpdateAppliedItems, (), 1> =
    Endpoint::post("/v1/declarations/{name}", "Record items that a declaration has applied.")
        .with_query_params(SCOPE)
        .require_admin()
        .with_status(204);
pub const SET_STATUS: Endpoint<DeclarationStatus, (), 1> =
    Endpoint::put("/v1/declarations/{name}/status", "Set what the health report says about a declaration.")
        .with_query_params(SCOPE)
        .require_admin()
        .with_status(204);
