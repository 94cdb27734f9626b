//! API endpoints for backups and restores.

use crate::{
    BackupOverview, BackupProgress, BackupRestore, BackupRestoreRequest, BackupScope, BackupTarget, StoredBackups,
};
use bulkhead_model::api::{control_plane::DamagedObject, typed_endpoint::Endpoint};

pub const OVERVIEW: Endpoint<(), BackupOverview> =
    Endpoint::get("/v1/backups", "Show the backup target and each account's latest backup.");
pub const SET_TARGET: Endpoint<BackupTarget, BackupOverview> =
    Endpoint::put("/v1/backups/target", "Set the backup target and schedule.").require_admin();
pub const TAKE_OVER_TARGET: Endpoint<(), BackupOverview> =
    Endpoint::post("/v1/backups/take-over", "Make this fleet the owner of the backup target.").require_admin();
pub const DETACH: Endpoint<(), BackupOverview> =
    Endpoint::post("/v1/backups/detach", "Declare this a test, which never writes to the backup target.")
        .require_admin();
pub const START: Endpoint<BackupScope, BackupOverview> =
    Endpoint::post("/v1/backups/start", "Back up accounts now and enable their scheduled backups.");
pub const STOP: Endpoint<BackupScope, BackupOverview> =
    Endpoint::post("/v1/backups/stop", "Disable scheduled backups of accounts.").require_admin();
pub const LIST_STORED: Endpoint<(), Vec<StoredBackups>> =
    Endpoint::get("/v1/backups/stored", "List the backups in the target, one page of accounts at a time.")
        .with_query_params(&[("after", "start listing after this account id")]);
pub const LIST_STORED_FOR_ACCOUNT: Endpoint<(), StoredBackups, 1> =
    Endpoint::get("/v1/accounts/{account}/backups", "List the account's backups.");
pub const PROGRESS: Endpoint<(), BackupProgress, 1> = Endpoint::get(
    "/v1/accounts/{account}/backups/progress",
    "Show the progress of a running backup. Only the leader has it.",
);
pub const DELETE_ACCOUNT_BACKUPS: Endpoint<(), (), 1> = Endpoint::delete(
    "/v1/accounts/{account}/backups",
    "Delete all backups of an account. Its scheduled backups must be disabled first.",
)
.require_admin();
/// Requires the admin role, because the response includes the names of tenants' objects.
pub const START_RESTORE: Endpoint<BackupRestoreRequest, BackupRestore, 1> = Endpoint::post(
    "/v1/accounts/{account}/backups/restore",
    "Restore the account or selected objects, or start a drill.",
)
.require_admin();
pub const LAST_RESTORE: Endpoint<(), BackupRestore, 1> =
    Endpoint::get("/v1/accounts/{account}/backups/restore", "Show the account's latest restore or drill.")
        .require_admin();
pub const CANCEL_RESTORE: Endpoint<(), BackupRestore, 1> =
    Endpoint::post("/v1/accounts/{account}/backups/restore/cancel", "Cancel a restore or drill.").require_admin();
pub const DAMAGED_OBJECTS: Endpoint<(), Vec<DamagedObject>> = Endpoint::get(
    "/v1/damaged-objects",
    "List objects that are damaged on all nodes of a cell. Skips unreachable cells.",
);
