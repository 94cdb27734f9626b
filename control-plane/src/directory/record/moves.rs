//! Records of moves between cells, of the copies that they leave, and of cells that are being drained.

use crate::limits::{backups::EPOCHS_SKIPPED, standbys::EPOCHS_SKIPPED_ON_HOLD};
use bulkhead_api::InSync;
use bulkhead_model::{CellId, Epoch, Timestamp, api::control_plane::Figures, error_text};
use bulkhead_moves::Move;
use serde::{Deserialize, Serialize};

/// The latest move of an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveRecord {
    pub state: Move,
    /// The room that the target keeps for the account until the move is decided.
    pub room: Figures,
    pub began: Timestamp,
    /// When the step was entered.
    pub since: Timestamp,
    pub by: String,
    /// Why the move does not go on.
    pub trouble: Option<String>,
    pub expected_pause_ms: Option<u64>,
    pub purpose: Purpose,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    #[default]
    Move,
    /// The target is a standby, and the source becomes one.
    Switchover,
    /// The same without the source, which is fenced when it answers again.
    Failover,
}

/// A copy of an account in a cell that does not serve it. It counts among that cell's accounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyRecord {
    /// See [`bulkhead_moves::Presence::Copy`].
    pub began: Epoch,
    /// When it is deleted, if the account's bytes are all found then.
    pub until: Timestamp,
    pub state: CopyState,
    /// Why the copy does not follow, or is not deleted.
    pub trouble: Option<String>,
    /// Set if the copy follows for good. Then `until` does not count.
    pub standby: Option<Standby>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standby {
    pub phase: Phase,
    pub in_sync: Option<InSync>,
}

/// ```text
///  Deposed ─► Clearing ─► Copying ─► Following
///     │          ▲           ▲           │       digests differ, the feed is gone, or the account has moved
///     │          └───────────┼───────────┘
///     └──────────────────────┘  nothing was unsent
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The cell may still believe that it serves the account.
    Deposed,
    /// The cell is deleting its earlier copy of the account.
    Clearing,
    Copying,
    /// The digests were equal once, so the account can fail over.
    Following,
}

impl CopyRecord {
    pub fn of_standby(began: Epoch, phase: Phase, in_sync: Option<InSync>) -> Self {
        let state = if phase == Phase::Following { CopyState::Following } else { CopyState::Stale };
        Self { began, until: Timestamp::default(), state, trouble: None, standby: Some(Standby { phase, in_sync }) }
    }

    /// Whether the account, now at `epoch`, was lost and brought back after this copy began. If so, the copy may have data that the account lacks.
    ///
    /// The evidence is the gap that a restore leaves in the epochs, because the cells remember it even if the directory is lost. The larger gaps left by
    /// failovers during a recovery do not count.
    pub fn predates_loss(&self, epoch: Epoch) -> bool {
        (epoch.0.saturating_sub(self.began.0) + EPOCHS_SKIPPED / 2) % EPOCHS_SKIPPED_ON_HOLD > EPOCHS_SKIPPED
    }

    pub fn needs_decision(&self) -> bool {
        self.trouble.as_deref().is_some_and(error_text::needs_decision)
    }

    /// The phase of a standby that is wanted.
    pub fn phase(&self) -> Option<Phase> {
        self.standby.filter(|_| self.state != CopyState::Unwanted).map(|standby| standby.phase)
    }
}

/// The last failover of an account from one cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverRecord {
    pub to: CellId,
    /// The last epoch that the first cell may have served.
    pub epoch: Epoch,
    pub at: Timestamp,
    pub in_sync: Option<InSync>,
    /// How far the standby was, once it serves.
    pub position: Option<Vec<u8>>,
    /// Stored [`crate::transfers::standbys::record::UnsentPage`]s.
    pub pages: u32,
    /// Once they are listed: the number of unsent changes, and why the list is not complete.
    pub unsent: Option<(u64, Option<String>)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyState {
    /// A move back goes on from this copy.
    Following,
    /// The copy has the account as it once was.
    Stale,
    /// Nobody needs it: it is deleted without an inspection.
    Unwanted,
}

/// A closed cell whose accounts are moved away.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    pub since: Timestamp,
}

#[cfg(test)]
mod tests {
    use super::{CopyRecord, EPOCHS_SKIPPED, EPOCHS_SKIPPED_ON_HOLD, Epoch, Phase};

    #[test]
    fn only_the_gap_left_by_a_restore_shows_a_loss() {
        let copy = CopyRecord::of_standby(Epoch(5), Phase::Following, None);
        for epoch in [3, 5, 40, EPOCHS_SKIPPED_ON_HOLD + 3, 2 * EPOCHS_SKIPPED_ON_HOLD + 40] {
            assert!(!copy.predates_loss(Epoch(epoch)), "{epoch}");
            assert!(copy.predates_loss(Epoch(epoch + EPOCHS_SKIPPED)), "{epoch}");
        }
    }
}
