//! Commands that prepare for the loss of a node, a cell or the directory, and that recover from such a loss. Added in
//! directory format 12. Their encodings must not change.

use super::{DirectoryCommand, hold::HoldCommand, variant_name};
use crate::directory::reason::Reason;
use bulkhead_model::{AccountId, CellId, NodeId, tombstone::Tombstone, upgrade_floor::DIRECTORY_FORMAT_FLOOR};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DisasterRecoveryCommand {
    /// Starts a new [generation](crate::directory::record::generation): a range of routing and settings version numbers
    /// above all earlier ones.
    #[serde(rename = "BeginGeneration")]
    BeginVersionGeneration,
    /// Replaces a node whose data is lost, without waiting for that node. Supersedes a running replacement of another
    /// node.
    ReplaceLostNode {
        cell: CellId,
        node: NodeId,
    },
    /// Records deletions. No two of the tombstones may be for the same account, key or bucket. A tombstone is skipped
    /// if a later one is already recorded.
    AddTombstones(Vec<Tombstone>),
    Hold(HoldCommand),
    /// Adds some accounts of a written-off cell to the list of written-off accounts, records which of them had been
    /// deleted, removes their records, and frees their access keys and email addresses.
    WriteOffAccounts {
        cell: CellId,
        accounts: BTreeSet<AccountId>,
    },
    /// Fails a purge that cannot finish, and leaves the account suspended.
    FailPurge {
        account: AccountId,
        reason: String,
    },
    /// Finishes the drain of an empty cell, unless an account is being restored into the cell.
    FinishDrain {
        cell: CellId,
    },
    /// Cancels the deletion of an account, and leaves the account suspended. Used when the cell rejects the deletion
    /// because the account's queues still hold messages.
    CancelDeletion {
        account: AccountId,
    },
}

impl DirectoryCommand for DisasterRecoveryCommand {
    const TAG: Option<u32> = Some(64);

    fn required_format(&self) -> u8 {
        let Self::Hold(HoldCommand::RecordCopy { copy, .. }) = self else { return DIRECTORY_FORMAT_FLOOR };
        Reason::format_version(copy.last_error.as_ref()).max(DIRECTORY_FORMAT_FLOOR)
    }

    fn name(&self) -> String {
        if let Self::Hold(command) = self { variant_name(command) } else { variant_name(self) }
    }
}
