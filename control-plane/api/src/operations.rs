//! API types for long-running operations, API tokens and their roles, operator sessions, the audit log, and the status
//! of a directory recovery.

pub use bulkhead_model::api::access::Role;
use bulkhead_model::{CellId, FleetId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// A long-running operation. It continues whether or not a client polls it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Operation {
    pub id: u64,
    pub kind: OperationKind,
    /// The cell or account that the operation applies to.
    pub target: String,
    pub state: OperationState,
    /// The steps completed so far, oldest first.
    pub steps: Vec<OperationStep>,
    #[serde(rename = "began_at")]
    pub started_at: Timestamp,
    /// The caller that requested the operation.
    #[serde(rename = "by")]
    pub requested_by: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OperationKind {
    StampCell,
    /// Removes a cell that failed, or retires one without accounts.
    DismantleCell,
    ReplaceNode,
    PurgeAccount,
    /// Rolls a build out to the fleet, or rolls it back.
    RollOut,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OperationState {
    Running,
    Succeeded,
    Failed {
        #[serde(rename = "why")]
        reason: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OperationStep {
    pub at: Timestamp,
    #[serde(rename = "what")]
    pub description: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateToken {
    /// 1 to 32 of a-z, 0-9 and '-'. Shown in the audit log.
    pub name: String,
    pub role: Role,
}

/// A new token. This is the only time it is shown.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CreatedToken {
    pub name: String,
    pub role: Role,
    pub token: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Token")]
pub struct TokenInfo {
    pub name: String,
    pub role: Role,
    pub created_at: Timestamp,
}

/// A request for an operator session.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateSession {
    /// An ID token from the operators' identity provider. Omit it to exchange the request's bearer token instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id_token: Option<String>,
}

/// A new operator session.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CreatedSession {
    /// A bearer token that begins with `session:`.
    pub token: String,
    /// The caller's name in the audit log.
    pub name: String,
    pub role: Role,
    #[serde(rename = "expires")]
    pub expires_at: Timestamp,
}

/// One change in the audit log. Never contains secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditEntry {
    pub sequence: u64,
    pub at: Timestamp,
    /// A token's name, `sso:` followed by a person's name, or `control-plane` for automatic changes.
    #[serde(rename = "who")]
    pub author: String,
    /// The machine-readable name of the change.
    #[serde(rename = "what")]
    pub action: String,
    /// The `bulkhead` command that makes this change, such as `account quota`.
    #[serde(default)]
    pub command: String,
    /// The changed resource, such as `account 123456789012`, `cell c1`, `key BK...` or `token ci`.
    pub target: String,
    /// The record before and after the change, as JSON. `None` if the record did not exist at that point.
    pub before: Option<String>,
    pub after: Option<String>,
}

/// The progress of recovering the control plane's directory from the cells.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Recovery")]
pub struct RecoveryStatus {
    pub fleet: Option<FleetId>,
    /// Whether the directory has all the data that the cells hold. Until then, no bucket, account or cell can be
    /// created.
    #[serde(rename = "whole")]
    pub is_complete: bool,
    /// The conditions that the recovery is waiting for.
    #[serde(rename = "waits_for")]
    pub blockers: Vec<String>,
    /// Names, keys and addresses that two accounts claim. An operator must resolve these conflicts.
    pub conflicts: Vec<String>,
    /// The cells that have neither responded nor been written off. While there are any, nothing is deleted and no name
    /// is assigned.
    #[serde(rename = "unheard")]
    pub unresponsive_cells: Vec<CellId>,
    /// Whether routers receive the routing table and accounts can fail over. True after `--finish`, even if some cells
    /// have not responded.
    #[serde(rename = "publishes")]
    pub publishes_routes: bool,
}

/// The address of a cell's node, from which a recovery reads the cell's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "CellAt")]
pub struct CellNodeAddress {
    pub cell: CellId,
    /// The node's admin address.
    pub admin: SocketAddr,
}

/// The caller name for work that the control plane starts itself.
pub const INTERNAL_CALLER: &str = "control-plane";
