//! The calls of this subject, as the server and the command line share them.

use crate::http::endpoint::Endpoint;
use bulkhead_model::api::cell::{
    AskRewindPlan, BeginRewind, CancelRewind, ConfirmRules, RewindPlan, RewindStatus, SetUndoDays, Timers, UndoLog,
};

pub const CANCEL: Endpoint<CancelRewind, RewindStatus, 1> =
    Endpoint::post("/v1/accounts/{account}/restores/cancel", "Stop a rewind. Its changes so far stay.").admin();
pub const TIMERS: Endpoint<(), Timers, 1> =
    Endpoint::get("/v1/accounts/{account}/timers", "Paused lifecycle rules, and KMS keys pending deletion.");
pub const CONFIRM_RULES: Endpoint<ConfirmRules, Timers, 1> =
    Endpoint::post("/v1/accounts/{account}/timers/confirm", "Let paused lifecycle rules delete again.").admin();
pub const UNDO_LOG: Endpoint<(), UndoLog, 1> = Endpoint::get(
    "/v1/accounts/{account}/undo-log",
    "How far the account can go back, what that costs, and its last rewind.",
);
pub const SET_UNDO_DAYS: Endpoint<SetUndoDays, UndoLog, 1> = Endpoint::put(
    "/v1/accounts/{account}/undo-log",
    "Set for how many days the account can go back. Fewer delete older records for good.",
)
.admin();
pub const BEGIN: Endpoint<BeginRewind, UndoLog, 1> =
    Endpoint::post("/v1/accounts/{account}/restores", "Rewind the account, a bucket or a prefix to an earlier moment.")
        .admin();
/// A plan lists the keys of tenants' objects.
pub const PLAN: Endpoint<AskRewindPlan, RewindPlan, 1> =
    Endpoint::ask("/v1/accounts/{account}/restores/plan", "A page of what a rewind would change.").admin();
