//! Moves of accounts from one cell to another.

use bulkhead_model::{AccountId, CellId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "BeginMove")]
pub struct MoveRequest {
    /// The target cell. If omitted, the eligible cell with the most free capacity is used.
    pub to: Option<CellId>,
    /// Checks the move and changes nothing.
    #[serde(default)]
    pub dry_run: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MoveState {
    /// Returned by a dry run if the move is possible.
    Possible,
    /// The account is being copied, and the source still serves it.
    Copying,
    /// The account's requests are paused briefly for the cutover.
    Fencing,
    /// The account belongs to the target. The move cannot be cancelled any more.
    Switched,
    /// The source is about to serve the account again.
    Resuming,
    Done,
    /// The move failed or was cancelled. The source serves the account as before.
    Failed,
}

/// The latest move of an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AccountMove {
    pub account_id: AccountId,
    pub from: CellId,
    /// The target cell, or `null` if no cell can accept the account.
    pub to: Option<CellId>,
    pub state: MoveState,
    /// The reason that the move failed or is delayed.
    #[serde(rename = "why")]
    pub reason: Option<String>,
    #[serde(rename = "began_at")]
    pub started_at: Timestamp,
    /// When `state` was entered.
    #[serde(rename = "since")]
    pub state_entered_at: Timestamp,
    #[serde(rename = "by")]
    pub requested_by: String,
    /// `null` after the move has finished, or if a cell does not respond.
    pub progress: Option<MoveProgress>,
    /// How long requests are expected to pause, estimated from the last catch-up round.
    pub expected_pause_ms: Option<u64>,
    /// How long the account was not served.
    pub pause_ms: Option<u64>,
    /// Whether the move is a failover. The source was not contacted, and may have changes that the target is missing.
    #[serde(rename = "is_failover")]
    pub is_forced_failover: bool,
}

/// The progress of a move, from counts reported by both cells.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MoveProgress {
    pub objects: u64,
    pub objects_copied: u64,
    pub bytes: u64,
    pub bytes_copied: u64,
    /// Changes at the source that the target has not seen yet.
    #[serde(rename = "lag")]
    pub lag_changes: u64,
    /// The minimum time needed to copy the remaining bytes at the configured rate.
    #[serde(rename = "seconds_left")]
    pub remaining_seconds: u64,
}

/// A copy of an account that stays in the source cell for some days after a move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeptCopy {
    pub account_id: AccountId,
    pub cell: CellId,
    /// After this time, the account is inspected and the copy is deleted.
    #[serde(rename = "until")]
    pub kept_until: Timestamp,
    /// Whether the copy still receives the account's changes, so that the move can be undone.
    #[serde(rename = "follows")]
    pub receives_changes: bool,
    /// The reason that the copy no longer receives changes, or has not been deleted.
    #[serde(rename = "why")]
    pub reason: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Moves")]
pub struct MoveOverview {
    /// All moves in progress, and the most recently finished ones.
    pub moves: Vec<AccountMove>,
    pub copies: Vec<KeptCopy>,
}

/// A move that would reduce the load on a cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProposedMove {
    pub account_id: AccountId,
    pub from: CellId,
    pub to: CellId,
    #[serde(rename = "why")]
    pub reason: String,
}
