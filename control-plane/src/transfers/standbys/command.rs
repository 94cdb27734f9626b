//! Directory commands for standbys and failovers. Their encoding is persisted in the Raft log, and must not change.

use crate::directory::{
    command::DirectoryCommand,
    legacy,
    reason::Reason,
    record::{disaster_recovery::UnsentWritesState, moves::StandbyPhase},
};
use bulkhead_api::SyncPoint;
use bulkhead_model::{
    AccountId, CellId, ClaimId, Epoch,
    api::control_plane::{ResourceAmounts, UnsentChange},
    upgrade_floor::DIRECTORY_FORMAT_FLOOR,
};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandbyCommand {
    /// Replaces the list of regions in which an account's data may be stored.
    SetRegions {
        account: AccountId,
        regions: Vec<String>,
    },
    /// Superseded by `AddStandby`.
    #[serde(rename = "AddStandby")]
    AddStandbyV11 {
        account: AccountId,
        cell: CellId,
        observed_load: ResourceAmounts,
        stored_usage: ResourceAmounts,
    },
    RemoveStandby {
        account: AccountId,
        cell: CellId,
    },
    /// Sets a standby's phase to `to`, and replaces its last error and its sync point (the last point at which it was
    /// verified to match the account). Does nothing unless the standby still has the `expected` start epoch and phase.
    #[serde(rename = "NoteStandby")]
    RecordStandbyState {
        account: AccountId,
        cell: CellId,
        expected: (Epoch, StandbyPhase),
        to: StandbyPhase,
        sync_point: Option<SyncPoint>,
        #[serde(with = "legacy::optional_reason")]
        last_error: Option<Reason>,
    },
    /// Makes the standby in cell `to` serve the account, without involving the account's current cell. Idempotent.
    FailOver {
        account: AccountId,
        to: CellId,
    },
    /// Records how far the standby had read the change feed of cell `from` when it started to serve the account.
    #[serde(rename = "NoteFailover")]
    RecordFailoverPosition {
        account: AccountId,
        from: CellId,
        epoch: Epoch,
        position: Vec<u8>,
    },
    #[serde(rename = "NoteUnsent")]
    RecordUnsentChangePage {
        account: AccountId,
        from: CellId,
        epoch: Epoch,
        page: u32,
        changes: Vec<UnsentChange>,
    },
    /// Finishes the list of the changes that cell `from` had not sent to the standby before a failover. `reason` is set
    /// if the list is incomplete.
    #[serde(rename = "EndUnsent")]
    FinishUnsentChangeList {
        account: AccountId,
        from: CellId,
        epoch: Epoch,
        change_count: u64,
        reason: Option<String>,
    },
    /// Like `FailOver`, but for the kept copy of a move. With `is_stale`, the copy may be any complete copy that no
    /// longer receives the account's changes. Requires directory format 12.
    FailOverToCopy {
        account: AccountId,
        to: CellId,
        is_stale: bool,
    },
    /// Adds a standby. `observed_load` is the load measured in the standby's cell, and `stored_usage` is the number of
    /// bytes and objects that the account stores. Safe to retry. The proposer checks the fleet's limit on standbys,
    /// because counting them while applying the command would delay later commands.
    #[serde(rename = "AddCheckedStandby")]
    AddStandby {
        account: AccountId,
        cell: CellId,
        observed_load: ResourceAmounts,
        stored_usage: ResourceAmounts,
    },
    /// Records the latest points at which standbys were verified to match their accounts. An entry is ignored unless
    /// the standby is still following and its copy started at the given epoch. Requires directory format 12.
    #[serde(rename = "NoteInSync")]
    RecordSyncPoints {
        standbys: Vec<((AccountId, CellId), (Epoch, SyncPoint))>,
    },
    /// Records the progress of saving a written-off cell's unsent writes. Does nothing if the writes have been
    /// discarded. Requires directory format 13.
    #[serde(rename = "NoteRescue")]
    RecordWriteRecovery {
        cell: CellId,
        write_recovery: UnsentWritesState,
    },
    /// Reserves the name of a bucket that was lost in a failover for its owner, before the claim on the name is
    /// released. Requires directory format 13.
    #[serde(rename = "ReserveName")]
    ReserveLostBucketName {
        bucket: String,
        claim: ClaimId,
    },
    /// Adds a standby of a written-off account, after the written-off cell has come back and fenced the account.
    /// Requires directory format 13.
    #[serde(rename = "AddStandbyOfWrittenOff")]
    AddStandbyOfWrittenOffAccount {
        account: AccountId,
        cell: CellId,
        copy_epoch: Epoch,
    },
}

impl DirectoryCommand for StandbyCommand {
    const TAG: Option<u32> = Some(62);

    fn required_format(&self) -> u8 {
        let Self::RecordStandbyState { last_error, .. } = self else { return DIRECTORY_FORMAT_FLOOR };
        Reason::format_version(last_error.as_ref()).max(DIRECTORY_FORMAT_FLOOR)
    }
}
