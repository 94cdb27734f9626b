//! The calls of this subject, as the server and the command line share them.

use crate::http::endpoint::Endpoint;
use bulkhead_model::api::control_plane::{
    BackupRestore, BackupScope, BackupTarget, Backups, BeginBackupRestore, DamagedObject, StoredBackups,
};

pub const LIST: Endpoint<(), Backups> =
    Endpoint::get("/v1/backups", "The target, and the last backup of each account.");
pub const SET_TARGET: Endpoint<BackupTarget, Backups> =
    Endpoint::put("/v1/backups/target", "Set where backups of accounts go, and how often.").admin();
pub const TAKE_OVER: Endpoint<(), Backups> =
    Endpoint::post("/v1/backups/take-over", "Make this fleet the only one that writes to the target.").admin();
pub const START: Endpoint<BackupScope, Backups> =
    Endpoint::post("/v1/backups/start", "Back up these accounts now, and regularly from now on.");
pub const STOP: Endpoint<BackupScope, Backups> =
    Endpoint::post("/v1/backups/stop", "Make no more backups of these accounts.").admin();
pub const LIST_STORED: Endpoint<(), Vec<StoredBackups>> =
    Endpoint::get("/v1/backups/stored", "What the target has, of some accounts at a time.")
        .query(&[("after", "only accounts after this one")]);
pub const STORED: Endpoint<(), StoredBackups, 1> =
    Endpoint::get("/v1/accounts/{account}/backups", "The moments to which the account can be restored.");
pub const FORGET: Endpoint<(), (), 1> = Endpoint::delete(
    "/v1/accounts/{account}/backups",
    "Remove all backups of an account that is not backed up any more.",
)
.admin();
/// The state of a restore includes the keys of tenants' objects.
pub const BEGIN_RESTORE: Endpoint<BeginBackupRestore, BackupRestore, 1> =
    Endpoint::post("/v1/accounts/{account}/backups/restore", "Restore the account or some objects, or make a drill.")
        .admin();
pub const LAST_RESTORE: Endpoint<(), BackupRestore, 1> =
    Endpoint::get("/v1/accounts/{account}/backups/restore", "The account's latest restore or drill.").admin();
pub const CANCEL_RESTORE: Endpoint<(), BackupRestore, 1> =
    Endpoint::post("/v1/accounts/{account}/backups/restore/cancel", "Give up a restore or a drill.").admin();
pub const DAMAGED_OBJECTS: Endpoint<(), Vec<DamagedObject>> =
    Endpoint::get("/v1/damaged-objects", "Objects that are damaged on all nodes, in the cells that answer.");
