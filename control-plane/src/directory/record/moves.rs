//! Records of account moves between cells, of the copies that moves leave behind, and of cells that are being drained.

use crate::{
    directory::{
        legacy,
        reason::{Reason, ReasonKind},
    },
    limits::{backups::EPOCHS_SKIPPED_ON_RESTORE, standbys::EPOCHS_SKIPPED_ON_HOLD},
};
use bulkhead_api::SyncPoint;
use bulkhead_model::{CellId, Epoch, Timestamp, api::control_plane::ResourceAmounts};
use bulkhead_transfer::Move;
use serde::{Deserialize, Serialize};

/// The latest move of an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveRecord {
    pub state: Move,
    /// The capacity that the target cell reserves for the account until the move is committed or abandoned.
    pub reserved: ResourceAmounts,
    pub started_at: Timestamp,
    /// When the move entered its current step.
    pub step_entered_at: Timestamp,
    pub started_by: String,
    /// The error that is blocking the move, if any.
    pub last_error: Option<String>,
    pub expected_pause_ms: Option<u64>,
    pub purpose: MovePurpose,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MovePurpose {
    #[default]
    Move,
    /// A planned switch to a standby. The source cell's data then becomes the standby.
    Switchover,
    /// Like a switchover, but the source is unreachable and does not take part. It is fenced when it responds again.
    Failover,
}

/// A copy of an account in a cell that does not serve the account. The copy counts towards that cell's number of
/// accounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyRecord {
    /// The account's epoch when the copy was created. See [`bulkhead_transfer::AccountPresence::Copy`].
    pub start_epoch: Epoch,
    /// The time at which the copy is deleted, provided that the cell that serves the account then has all of its data.
    pub expires_at: Timestamp,
    pub state: CopyState,
    /// The error that prevents the copy from being kept up to date or from being deleted.
    #[serde(with = "legacy::optional_reason")]
    pub last_error: Option<Reason>,
    /// Set if the copy is a standby, which is kept up to date permanently. `expires_at` is then ignored.
    pub standby: Option<Standby>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standby {
    pub phase: StandbyPhase,
    pub sync_point: Option<SyncPoint>,
}

/// The phases of a standby.
///
/// ```text
///  Deposed ─► Clearing ─► Copying ─► Following
///     │          ▲           ▲           │     the contents differ, the change feed is lost, or the account has moved
///     │          └───────────┼───────────┘
///     └──────────────────────┘  no unsent writes
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandbyPhase {
    /// The cell lost the account in a failover, but may not know that yet.
    Deposed,
    /// The cell is deleting its earlier copy of the account.
    Clearing,
    Copying,
    /// The copy is being kept up to date. The digest of its contents has matched the account's at least once, so the
    /// account can fail over to it.
    Following,
}

impl CopyRecord {
    pub fn for_standby(start_epoch: Epoch, phase: StandbyPhase, sync_point: Option<SyncPoint>) -> Self {
        let state = if phase == StandbyPhase::Following { CopyState::Following } else { CopyState::Stale };
        Self {
            start_epoch,
            expires_at: Timestamp::default(),
            state,
            last_error: None,
            standby: Some(Standby { phase, sync_point }),
        }
    }

    /// Returns whether the account, now at `epoch`, was lost and restored after this copy was created. If so, the copy
    /// may have data that is missing from the account.
    ///
    /// Restoring a lost account advances its epoch by `EPOCHS_SKIPPED_ON_RESTORE`, so the loss is detected from the
    /// difference between the epochs. This works even if the directory was lost too, because the cells store the
    /// epochs. A failover while the directory is on hold advances the epoch by the much larger
    /// `EPOCHS_SKIPPED_ON_HOLD`, which the modulo cancels out.
    pub fn predates_account_loss(&self, epoch: Epoch) -> bool {
        (epoch.0.saturating_sub(self.start_epoch.0) + EPOCHS_SKIPPED_ON_RESTORE / 2) % EPOCHS_SKIPPED_ON_HOLD
            > EPOCHS_SKIPPED_ON_RESTORE
    }

    pub fn needs_operator_decision(&self) -> bool {
        self.error_kind() == Some(ReasonKind::DecisionNeeded)
    }

    pub fn error_kind(&self) -> Option<ReasonKind> {
        self.last_error.as_ref().map(Reason::kind)
    }

    pub fn error_text(&self) -> Option<String> {
        self.last_error.as_ref().map(|error| error.text.clone())
    }

    /// Returns the phase if the copy is a standby and is not in state [`CopyState::Unwanted`].
    pub fn standby_phase(&self) -> Option<StandbyPhase> {
        self.standby.filter(|_| self.state != CopyState::Unwanted).map(|standby| standby.phase)
    }
}

/// The last failover of an account from one cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverRecord {
    pub to: CellId,
    /// The last epoch that the source cell may have served.
    pub epoch: Epoch,
    pub failed_over_at: Timestamp,
    pub sync_point: Option<SyncPoint>,
    /// The change feed position that the standby had reached. Set once the standby serves the account.
    pub feed_position: Option<Vec<u8>>,
    /// The number of stored [`crate::transfers::standbys::record::UnsentChangePage`]s.
    pub unsent_page_count: u32,
    /// The number of changes that had not reached the standby and, if their list is incomplete, the reason. Set once
    /// the changes have been listed.
    pub unsent_count_and_error: Option<(u64, Option<String>)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyState {
    /// The copy is kept up to date, so a move back to this cell can start from it.
    Following,
    /// The copy holds an earlier state of the account.
    Stale,
    /// The copy is no longer needed. It is deleted without checking whether it has data that the account lacks.
    Unwanted,
}

/// A closed cell whose accounts are moved away.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    pub since: Timestamp,
}

#[cfg(test)]
mod tests {
    use super::{CopyRecord, EPOCHS_SKIPPED_ON_HOLD, EPOCHS_SKIPPED_ON_RESTORE, Epoch, StandbyPhase};

    #[test]
    fn only_epoch_gap_from_restore_indicates_loss() {
        let copy = CopyRecord::for_standby(Epoch(5), StandbyPhase::Following, None);
        for epoch in [3, 5, 40, EPOCHS_SKIPPED_ON_HOLD + 3, 2 * EPOCHS_SKIPPED_ON_HOLD + 40] {
            assert!(!copy.predates_account_loss(Epoch(epoch)), "{epoch}");
            assert!(copy.predates_account_loss(Epoch(epoch + EPOCHS_SKIPPED_ON_RESTORE)), "{epoch}");
        }
    }
}
