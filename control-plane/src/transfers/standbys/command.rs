//! Directory commands for standbys and failovers. Their encoding is persisted in the Raft log, and must not change.

use crate::directory::{
    command::DirectoryCommand,
    format::{V11, V12, V13},
    record::{deleted_or_lost::WriteRecoveryState, moves::StandbyPhase},
};
use bulkhead_api::SyncPoint;
use bulkhead_model::{
    AccountId, CellId, ClaimId, Epoch,
    api::control_plane::{ResourceAmounts, UnsentChange},
};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandbyCommand {
    /// Replaces the regions that may hold an account.
    SetRegions {
        account: AccountId,
        regions: Vec<String>,
    },
    /// Adds a standby. `observed_load` is the load measured in the cell, and `stored_usage` is the amount that the
    /// account stores. Safe to retry.
    AddStandby {
        account: AccountId,
        cell: CellId,
        #[serde(rename = "seen")]
        observed_load: ResourceAmounts,
        #[serde(rename = "holds")]
        stored_usage: ResourceAmounts,
    },
    RemoveStandby {
        account: AccountId,
        cell: CellId,
    },
    /// Updates a standby. Does nothing unless it still has the `expected` epoch and phase.
    NoteStandby {
        account: AccountId,
        cell: CellId,
        #[serde(rename = "seen")]
        expected: (Epoch, StandbyPhase),
        to: StandbyPhase,
        in_sync: Option<SyncPoint>,
        #[serde(rename = "trouble")]
        last_error: Option<String>,
    },
    /// Assigns the account to its standby without involving its current cell. Idempotent.
    FailOver {
        account: AccountId,
        to: CellId,
    },
    /// Records the standby's change feed position at the time it started to serve the account.
    NoteFailover {
        account: AccountId,
        from: CellId,
        epoch: Epoch,
        position: Vec<u8>,
    },
    NoteUnsent {
        account: AccountId,
        from: CellId,
        epoch: Epoch,
        page: u32,
        changes: Vec<UnsentChange>,
    },
    /// Finishes the list of unsent changes. `reason` is set if the list is incomplete.
    EndUnsent {
        account: AccountId,
        from: CellId,
        epoch: Epoch,
        #[serde(rename = "changes")]
        change_count: u64,
        #[serde(rename = "why")]
        reason: Option<String>,
    },
    /// Like `FailOver`, but for the kept copy of a move. With `is_stale`, the copy may be any complete copy that no
    /// longer follows the account. Requires format 12.
    FailOverToCopy {
        account: AccountId,
        to: CellId,
        is_stale: bool,
    },
    /// Like `AddStandby`, but the proposer checks the fleet's limit, because counting standbys while applying the
    /// command would delay the Raft log. Requires format 12.
    AddCheckedStandby {
        account: AccountId,
        cell: CellId,
        #[serde(rename = "seen")]
        observed_load: ResourceAmounts,
        #[serde(rename = "holds")]
        stored_usage: ResourceAmounts,
    },
    /// Records the latest points at which standbys were verified to match their accounts. An entry is ignored unless
    /// the standby is still following and its copy started at the given epoch. Requires format 12.
    NoteInSync {
        standbys: Vec<((AccountId, CellId), (Epoch, SyncPoint))>,
    },
    /// Records the progress of saving a written-off cell's unsent writes. Does nothing if that work has finished.
    /// Requires format 13.
    NoteRescue {
        cell: CellId,
        rescue: WriteRecoveryState,
    },
    /// Records the owner of a bucket that was lost, before its name is released. Requires format 13.
    ReserveName {
        bucket: String,
        claim: ClaimId,
    },
    /// Adds a standby of a written-off account, after its cell has come back and fenced it. Requires format 13.
    AddStandbyOfWrittenOff {
        account: AccountId,
        cell: CellId,
        #[serde(rename = "began")]
        copy_epoch: Epoch,
    },
}

impl DirectoryCommand for StandbyCommand {
    const TAG: Option<u32> = Some(62);

    fn version(&self) -> u8 {
        if matches!(self, Self::NoteRescue { .. } | Self::ReserveName { .. } | Self::AddStandbyOfWrittenOff { .. }) {
            V13
        } else if matches!(self, Self::FailOverToCopy { .. } | Self::AddCheckedStandby { .. } | Self::NoteInSync { .. })
        {
            V12
        } else {
            V11
        }
    }
}
