//! Directory commands for standbys and failovers. Formats are frozen.

use crate::directory::{
    command::CommandSet,
    format::{V11, V12, V13},
    record::{gone::Rescue, moves::Phase},
};
use bulkhead_api::InSync;
use bulkhead_model::{
    AccountId, CellId, ClaimId, Epoch,
    api::control_plane::{Figures, UnsentChange},
};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandbyCommand {
    /// Replaces the regions that may hold an account.
    SetRegions {
        account: AccountId,
        regions: Vec<String>,
    },
    /// `seen` is what was measured in the cell, and `holds` what the account stores. Safe to retry.
    AddStandby {
        account: AccountId,
        cell: CellId,
        seen: Figures,
        holds: Figures,
    },
    RemoveStandby {
        account: AccountId,
        cell: CellId,
    },
    /// Does nothing unless the standby is still the one that was `seen`, in that phase.
    NoteStandby {
        account: AccountId,
        cell: CellId,
        seen: (Epoch, Phase),
        to: Phase,
        in_sync: Option<InSync>,
        trouble: Option<String>,
    },
    /// Assigns the account to its standby without involving its current cell. Idempotent.
    FailOver {
        account: AccountId,
        to: CellId,
    },
    /// Records how far the standby was when it began to serve.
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
    /// Finishes the list of unsent changes. `why` is set if the list is incomplete.
    EndUnsent {
        account: AccountId,
        from: CellId,
        epoch: Epoch,
        changes: u64,
        why: Option<String>,
    },
    /// Like `FailOver`, for the copy that a move has left. With `is_stale` the copy may be any complete one that no longer follows. Format 12.
    FailOverToCopy {
        account: AccountId,
        to: CellId,
        is_stale: bool,
    },
    /// Like `AddStandby`, but the proposer checks the fleet's limit, because counting would hold up the log. Format 12.
    AddCheckedStandby {
        account: AccountId,
        cell: CellId,
        seen: Figures,
        holds: Figures,
    },
    /// Records newer comparisons of standbys that are following, and whose copies began at these epochs. Format 12.
    NoteInSync {
        standbys: Vec<((AccountId, CellId), (Epoch, InSync))>,
    },
    /// Does nothing if the rescue has ended. Format 13.
    NoteRescue {
        cell: CellId,
        rescue: Rescue,
    },
    /// Remembers the owner of a bucket that was lost, before its name is released. Format 13.
    ReserveName {
        bucket: String,
        claim: ClaimId,
    },
    /// Adds a standby of a written-off account, which its returned cell has fenced. Format 13.
    AddStandbyOfWrittenOff {
        account: AccountId,
        cell: CellId,
        began: Epoch,
    },
}

impl CommandSet for StandbyCommand {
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
