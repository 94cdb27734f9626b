//! The control plane's API (`/v1/...`, JSON, bearer token). Its users are the CLI, routers and cells.
//!
//! `GET /v1/openapi.json` describes every call; it is generated from the table of routes and the types here. A write may carry an
//! [`IDEMPOTENCY_KEY`]: repeated with the same key, it is executed once. Long work is answered with `202` and an [`Operation`] to poll at
//! `GET /v1/operations/{operation}`.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

mod acme;
mod backups;
mod damage;
mod destinations;
mod dns;
mod fleet;
mod moves;
mod operations;
mod settings;
mod standbys;
mod tls;
mod unsent;
mod write_off;

pub use acme::{AcmeState, ReplaceAcmeState};
pub use backups::{
    AccountBackup, BackupPoint, BackupRestore, BackupScope, BackupTarget, Backups, BeginBackupRestore, RestoreOutcome,
    Restored, StoredBackups,
};
pub use damage::DamagedObject;
pub use destinations::{CheckDestination, DestinationChecked};
pub use dns::{DnsName, DnsPage, DnsZone};
pub use fleet::{
    BlueprintHeadroom, CellCertificate, Considered, Dimension, Explained, Figures, Fleet, FleetCell, FleetDimension,
    Placed, Quota, Reservation,
};
pub use moves::{AccountMove, BeginMove, KeptCopy, MoveProgress, MoveState, Moves, ProposedMove};
pub use operations::{
    AuditEntry, CreateSession, CreateToken, CreatedSession, CreatedToken, Operation, OperationKind, OperationState,
    OperationStep, Recovery, Role, Token,
};
pub use settings::{
    ConfiguredValues, PastValues, RollBackSetting, Rollout, SetSetting, Setting, SettingsFor, Target, UpdatedCell,
};
pub use standbys::{AddStandby, BeginFailover, Failover, InSync, SetRegions, Standby, StandbyState, UnsentChange};
pub use tls::{ExpiringTlsCertificate, Process, ReportTlsCertificates, TlsCertificate, TlsPurpose, TlsStatus};
pub use unsent::{
    Abandoned, AwaitedCell, KeptBytes, KeptMerged, KeptVersion, KeptVersions, ListKept, MergeKept, ReadKept,
};
pub use write_off::{AccountAtStake, AtStake, CopyAtStake, WrittenOffAccount};

use crate::{
    AccessKeyId, AccountId, AccountLimits, Az, CellId, ClaimId, Epoch, NodeId, Timestamp,
    api::cell::{NodeJobs, NodeLoad, NodeStorage, Quarantined},
    routing::Versioned,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, net::SocketAddr};

/// How long the change feed waits for a change before it answers without one.
pub const FEED_WAIT_SECONDS: u64 = 20;
/// The header with a write's idempotency key, 1 to 128 visible ASCII characters. Repeated with the same key, a write is executed once.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateAccount {
    /// 1 to 64 characters; shown as the owner's display name.
    pub name: String,
    /// Unique in the fleet, up to 254 characters, with one `@`.
    pub email: String,
    /// Limits that are not set take the cell's defaults.
    #[serde(default)]
    pub limits: AccountLimits,
    /// Bytes and objects that are not set take the cell's defaults, which are not reserved.
    #[serde(default)]
    pub quota: Quota,
    /// Capacity that the cell keeps for the account. Bytes and objects that are not set here are reserved as far as `quota` sets them.
    #[serde(default, skip_serializing_if = "Reservation::is_default")]
    pub reserve: Reservation,
    /// Bytes or objects listed here have no quota, not even the cell's default.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unlimited: Vec<Dimension>,
    /// The regions where its data may be. Empty means the fleet's own; in a fleet without cells there, the only one that has cells.
    #[serde(default)]
    pub regions: Vec<String>,
    /// Anti-affinity group: accounts of one group are never placed in the same cell.
    #[serde(default)]
    pub apart: Option<String>,
}

/// A new account with its first key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CreatedAccount {
    pub account_id: AccountId,
    pub canonical_id: String,
    pub display_name: String,
    pub email: String,
    pub cell: CellId,
    pub access_key_id: AccessKeyId,
    pub secret_access_key: String,
    /// The quota in force: what was set, and the cell's defaults for the rest.
    #[serde(default)]
    pub quota: Quota,
    /// The URLs of the account's cell endpoint, the preferred one first. Absent if none is known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub endpoints: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Account {
    pub account_id: AccountId,
    pub canonical_id: String,
    pub display_name: String,
    pub email: String,
    pub cell: CellId,
    pub epoch: Epoch,
    pub state: AccountState,
    pub created_at: Timestamp,
    /// The limits that were set; the rest are the cell's defaults.
    #[serde(default)]
    pub limits: AccountLimits,
    /// The cell has applied the limits.
    #[serde(default)]
    pub limits_in_force: bool,
    #[serde(default)]
    pub quota: Quota,
    /// What its cell keeps for it.
    #[serde(default)]
    pub reserved: Reservation,
    #[serde(default)]
    pub regions: Vec<String>,
    #[serde(default)]
    pub apart: Option<String>,
    #[serde(default)]
    pub buckets: u64,
    /// A deleted account can be undeleted until then, and afterwards for as long as its purge has not begun.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restorable_until: Option<Timestamp>,
    /// The URLs of the account's cell endpoint, the preferred one first. Absent in lists, and if none is known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub endpoints: Vec<String>,
}

/// ```text
///  Creating ─► Active ◄─► Suspended ◄─┐
///      │         └──────┬─────┘       │ undeleted to the state it had
///      │                ├─► Deleted ──┘
///      │                │      ▼
///      │                ├─► Purging
///      └────────────────┴─► Deleting ─► (gone)
/// ```
/// New states go to the end: the order is part of a stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AccountState {
    Creating,
    Active,
    Deleting,
    /// Its requests are refused; its data stays.
    Suspended,
    /// Its data is being deleted, then the account.
    Purging,
    /// Its requests are refused, and it can be undeleted. After some days it is purged.
    Deleted,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateUser {
    /// 1 to 64 of A-Z, a-z, 0-9 and `+=,.@_-`. No two users of an account have the same name, in any case.
    pub name: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateUserKey {
    /// How long the key can be used. Without it the key does not expire.
    pub valid_seconds: Option<u32>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CreatedKey {
    pub account_id: AccountId,
    pub access_key_id: AccessKeyId,
    pub secret_access_key: String,
    /// When the key replaces another: why the old key may still be enabled. `None` if it is disabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_disabled: Option<String>,
}

/// A process with metrics, as Prometheus' HTTP service discovery expects it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MetricsTarget {
    pub targets: Vec<String>,
    pub labels: BTreeMap<String, String>,
}

/// Whose an access key is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeyOwner {
    pub access_key_id: AccessKeyId,
    pub account_id: AccountId,
    pub display_name: String,
    pub email: String,
    /// The user whose key it is; `null` for a key of the account itself.
    pub user: Option<String>,
    /// Requests signed with it are refused.
    pub disabled: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Key {
    pub access_key_id: AccessKeyId,
    pub account_id: AccountId,
    pub created_at: Timestamp,
    /// Requests signed with it are refused.
    #[serde(default)]
    pub disabled: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StampCell {
    pub name: CellId,
    /// A blueprint the control plane knows by name, for example `dev`.
    pub blueprint: String,
    /// The control plane's own region by default.
    #[serde(default)]
    pub region: Option<String>,
    /// The blueprint itself (TOML), if the control plane does not have it. Later cells need only its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blueprint_text: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Cell {
    pub cell: CellId,
    pub blueprint: String,
    pub blueprint_hash: String,
    pub state: CellState,
    pub nodes: Vec<CellNode>,
    /// The slots and votes of the nodes, as the cell last reported them. Empty if it has not.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<super::cell::MemberRole>,
    pub replacement: Option<Replacement>,
    pub accounts: u64,
    pub created_at: Timestamp,
    /// When `state` was entered.
    #[serde(default)]
    pub since: Timestamp,
    #[serde(default)]
    pub region: String,
    /// The capacity that its blueprint declares.
    #[serde(default)]
    pub capacity: Figures,
    #[serde(default)]
    pub certificate: CellCertificate,
    /// When the cell is down: why, and what to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub down: Option<String>,
    /// Why the cell takes no new accounts; `None` when it does.
    #[serde(default)]
    pub refuses: Option<String>,
    /// The last operation on the cell.
    #[serde(default)]
    pub operation: Option<u64>,
}

/// The replacement of a node by a new one in the same AZ. Node ids are never reused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Replacement {
    pub old: NodeId,
    pub new: NodeId,
    /// `None` until the new node's addresses are planned.
    pub planned: Option<CellNode>,
    pub step: ReplaceStep,
    /// When `step` was entered.
    pub since: Timestamp,
}

/// ```text
///  Joining ─► Swapping ─► Repairing ─► (done)
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReplaceStep {
    /// The new node starts without a vote and catches up.
    Joining,
    /// The old node is stopped, and the new one takes over its slot and its vote.
    Swapping,
    /// The new node serves; the chunks it should hold are copied to it.
    Repairing,
}

/// The lifecycle of a cell. The control plane decides in one place which transitions are legal.
///
/// ```text
///  Requested ─► Provisioning ─► Forming ─► Certifying ─► Active ◄─► Closed { by }
///      │             ▲  │          │           │            └────┬─────┘
///      └─────────────┼──┴──────────┴───────────┴─► Failed        ▼
///                    └──────────────────────────────┤        Draining
///                                      torn down    ▼            ▼ retired
///                                          Dismantling { forget } ─► Retired, or forgotten
///                                                   ▲
///                                                 Lost ◄─ written off, from Active, Closed or Draining
/// ```
/// New states go to the end: the order is part of a stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CellState {
    /// Its processes are being planned and started.
    Provisioning,
    /// Its nodes form a Raft group.
    Forming,
    /// It serves its accounts, and takes new ones while its certificate is good.
    Active,
    /// Stamping failed, and its processes are stopped. An operator can resume it or tear it down.
    Failed { why: String },
    /// Recorded; nothing has been done yet.
    Requested,
    /// The load test measures it against its blueprint.
    Certifying,
    /// It serves its accounts and takes no new ones.
    Closed { by: ClosedBy },
    /// It has no accounts and takes none.
    Draining,
    /// Its processes are being ended and its directories removed.
    Dismantling {
        /// The cell was never active, so its name may be used again.
        forget: bool,
    },
    /// It is gone, and its name is not used again.
    Retired,
    /// An operator wrote it off because its data is lost. Its accounts are being removed, and the names that they held freed.
    Lost,
}

/// What closed a cell to new accounts, and so what opens it again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ClosedBy {
    /// A command, and a command opens it.
    Operator,
    /// Usage reached a soft limit. The cell opens by itself once usage is well below.
    SoftLimit { why: String },
    /// Its certificate is missing or no longer valid. The cell opens by itself once it has a valid one.
    Certificate { why: String },
}

/// A node of a cell, with all its addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellNode {
    pub node: NodeId,
    pub az: Az,
    pub s3: SocketAddr,
    pub admin: SocketAddr,
    pub peer: SocketAddr,
}

/// The chunk storage of a cell, by node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellStorage {
    pub nodes: Vec<CellNodeStorage>,
}

/// The poison requests that one node refuses, or why the node did not answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeQuarantine {
    pub node: NodeId,
    pub refused: Vec<Quarantined>,
    pub unreachable: Option<String>,
}

/// One node's answer, or why there is none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellNodeStorage {
    pub node: NodeId,
    pub storage: Option<NodeStorage>,
    pub unreachable: Option<String>,
    /// Operations for which its disk is much slower than those of most nodes in the cell.
    pub slow: Vec<String>,
}

/// The tenant load of a cell, by node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellLoad {
    pub nodes: Vec<CellNodeLoad>,
}

/// One node's answer, or why there is none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellNodeLoad {
    pub node: NodeId,
    pub load: Option<NodeLoad>,
    pub unreachable: Option<String>,
}

/// The background jobs of one node, or why there is no answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellNodeJobs {
    pub node: NodeId,
    pub jobs: Option<NodeJobs>,
    pub unreachable: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ClaimBucket {
    pub bucket: String,
    pub account: AccountId,
}

/// The bucket name belongs to the account. Repeating a claim gives the same id while it is unsettled and after it is committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Claimed {
    pub claim: ClaimId,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Bucket {
    pub bucket: String,
    pub account: AccountId,
    pub claim: ClaimId,
    /// The cell has confirmed that the bucket exists.
    pub committed: bool,
}

/// The next changes after a version, in order. `reset` says that the feed no longer reaches back that far: fetch the
/// full table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Changes {
    pub reset: bool,
    pub changes: Vec<Versioned>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    pub build: String,
    pub node: NodeId,
    pub leader: Option<NodeId>,
    /// All nodes of the control plane.
    #[serde(default)]
    pub nodes: Vec<NodeId>,
    /// `None`, like the next three, when the node does not know: it has lost its data, or reaches no majority.
    pub accounts: Option<u64>,
    pub buckets: Option<u64>,
    pub cells: Option<u64>,
    pub routing_version: Option<u64>,
    /// Why the node does not know.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unknown: Option<String>,
    /// Cells of the blueprint `dev` take accounts without a certificate: a configuration for tests.
    #[serde(default)]
    pub uncertified: bool,
    /// The TLS certificates of the fleet's processes. `None` if none are used, and from older builds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsStatus>,
    /// Days for which an account that is deleted with its data can be undeleted; 0 if it cannot.
    #[serde(default)]
    pub restore_days: u64,
}
