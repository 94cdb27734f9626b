//! API endpoints for rewinds.

use bulkhead_model::api::{
    cell::{
        BeginRewind, CancelRewind, EraseHistory, PausedActions, ResumePausedActions, RewindPlan, RewindPlanRequest,
        RewindStatus, SetBucketUndoDays, SetUndoDays, UndoLogStatus,
    },
    typed_endpoint::Endpoint,
};

pub const CANCEL: Endpoint<CancelRewind, RewindStatus, 1> = Endpoint::post(
    "/v1/accounts/{account}/restores/cancel",
    "Cancel a rewind. Changes that it has already made are kept.",
)
.require_admin();
pub const PAUSED_ACTIONS: Endpoint<(), PausedActions, 1> =
    Endpoint::get("/v1/accounts/{account}/timers", "List paused lifecycle rules and KMS keys pending deletion.");
pub const RESUME_PAUSED_ACTIONS: Endpoint<ResumePausedActions, PausedActions, 1> =
    Endpoint::post("/v1/accounts/{account}/timers/confirm", "Resume paused lifecycle rules.").require_admin();
pub const UNDO_LOG: Endpoint<(), UndoLogStatus, 1> =
    Endpoint::get("/v1/accounts/{account}/undo-log", "Show the undo log's time range and size, and the latest rewind.");
pub const SET_UNDO_DAYS: Endpoint<SetUndoDays, UndoLogStatus, 1> = Endpoint::put(
    "/v1/accounts/{account}/undo-log",
    "Set the undo log's retention in days. Lowering it permanently deletes older records.",
)
.require_admin();
pub const SET_BUCKET_UNDO_DAYS: Endpoint<SetBucketUndoDays, UndoLogStatus, 1> = Endpoint::put(
    "/v1/accounts/{account}/undo-log/bucket",
    "Set the undo log's retention for the objects of one bucket. Lowering it permanently deletes older records.",
)
.require_admin();
pub const ERASE_HISTORY: Endpoint<EraseHistory, UndoLogStatus, 1> = Endpoint::post(
    "/v1/accounts/{account}/undo-log/erase",
    "Permanently erase the overwritten and deleted objects of one key or prefix from the undo log.",
)
.require_admin();
pub const START: Endpoint<BeginRewind, UndoLogStatus, 1> =
    Endpoint::post("/v1/accounts/{account}/restores", "Rewind the account, a bucket or a prefix to an earlier time.")
        .require_admin();
/// Requires the admin role, because a plan lists the keys of tenants' objects.
pub const PLAN: Endpoint<RewindPlanRequest, RewindPlan, 1> = Endpoint::post_with_read_access(
    "/v1/accounts/{account}/restores/plan",
    "List the changes that a rewind would make, one page at a time.",
)
.require_admin();
