//! Definitions of the API endpoints for recovering a cell.

use crate::{CellRecovery, CellRecoveryPlan};
use bulkhead_model::{AccountId, api::typed_endpoint::Endpoint};

pub const PLAN: Endpoint<(), Option<CellRecoveryPlan>, 1> = Endpoint::get(
    "/v1/cells/{cell}/recovery/plan",
    "Show how the cell would be recovered. Null if a majority of its voters have their data.",
);
pub const START: Endpoint<CellRecoveryPlan, CellRecoveryPlan, 1> =
    Endpoint::post("/v1/cells/{cell}/recovery", "Recover the cell, unless the plan has changed.")
        .require_admin()
        .with_status(202)
        .audited_as(&[("RecoverCell", "cell recover")]);
pub const SHOW: Endpoint<(), Option<CellRecovery>, 1> =
    Endpoint::get("/v1/cells/{cell}/recovery", "Show the cell's latest recovery. Null if it has had none.");
pub const ACCEPT_INCOMPLETE_ACCOUNT: Endpoint<AccountId, AccountId, 1> = Endpoint::post(
    "/v1/cells/{cell}/recovery/accept",
    "Return an account to service although the recovered cell may lack its older data.",
)
.require_admin();
