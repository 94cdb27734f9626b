//! Moves of accounts from one cell to another.

use bulkhead_model::{AccountId, CellId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BeginMove {
    /// Left out: the cell with the most room among those that may take the account.
    #[serde(default)]
    pub to: Option<CellId>,
    /// Checks the move and changes nothing.
    #[serde(default)]
    pub dry_run: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MoveState {
    /// The answer to a dry run.
    Possible,
    /// The source serves the account.
    Copying,
    /// The account's requests wait, for a moment.
    Fencing,
    /// The account belongs to the target. The move cannot be cancelled any more.
    Switched,
    /// The source is to serve the account again.
    Resuming,
    Done,
    /// Also when it was cancelled. The source serves the account as before.
    Failed,
}

/// The latest move of an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AccountMove {
    pub account_id: AccountId,
    pub from: CellId,
    /// `null` if no cell would take the account.
    pub to: Option<CellId>,
    pub state: MoveState,
    /// Why it has failed, or what holds it up.
    pub why: Option<String>,
    pub began_at: Timestamp,
    /// When `state` was entered.
    pub since: Timestamp,
    pub by: String,
    /// `null` once it has ended, and when a cell does not answer.
    pub progress: Option<MoveProgress>,
    /// How long requests will wait, judging by the last round of catching up.
    pub expected_pause_ms: Option<u64>,
    /// How long the account was not served.
    pub pause_ms: Option<u64>,
    /// The source was not asked, and may have changes that the target lacks.
    #[serde(default)]
    pub is_failover: bool,
}

/// Counted by both cells.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MoveProgress {
    pub objects: u64,
    pub objects_copied: u64,
    pub bytes: u64,
    pub bytes_copied: u64,
    /// Changes at the source that the target has not seen yet.
    pub lag: u64,
    /// The least time for the bytes that are left, at the configured rate.
    pub seconds_left: u64,
}

/// A copy of an account in a cell that does not serve it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeptCopy {
    pub account_id: AccountId,
    pub cell: CellId,
    /// From then on the account is inspected and the copy is deleted.
    pub until: Timestamp,
    /// The copy follows the account, so the move can be undone.
    pub follows: bool,
    /// Why it does not follow, or is not deleted.
    pub why: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Moves {
    /// All that are under way, and the latest that have ended.
    pub moves: Vec<AccountMove>,
    pub copies: Vec<KeptCopy>,
}

/// A move that would relieve a cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProposedMove {
    pub account_id: AccountId,
    pub from: CellId,
    pub to: CellId,
    pub why: String,
}
