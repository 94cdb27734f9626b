//! Commands: everything that can change the directory. One node proposes a command, and every replica applies it. Formats are frozen.
//!
//! The proposer adds the time, new ids and the placement candidates; `apply` decides. The commands of formats 1 to 8 share the enum [`Command`], which takes
//! no more variants. Later ones belong to a [`CommandSet`] of their subject.

pub use disaster::DisasterCommand;

use super::format::{V1, V2, V3, V4, V5, V6, V7, V8, V12};
use super::record::{Answered, Certified};
use bulkhead_api::{CellNode, CellState, OperationKind, OperationState, ReplaceStep, Role, Target};
use bulkhead_model::{
    AccessKeyId, AccountId, AccountLimits, CellId, ClaimId, NodeId, Timestamp,
    api::control_plane::{AccountState, Figures, Quota},
    settings::SettingValue,
};
use probes::ProbeNote;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

pub mod disaster;
mod envelope;
pub mod hold;
pub mod hosts;
pub mod outcome;
pub mod probes;
pub mod recovery;
pub mod workers;

pub use envelope::{CommandSet, Envelope, Proposal, tag, variant_name};
pub use outcome::{Done, Outcome, Refusal};
pub use recovery::RecoveryStep;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Creates an account with its first key, and reserves a place in the best of `candidates`.
    CreateAccount(CreateAccount),
    /// The cell has the account and its first key.
    ActivateAccount {
        account: AccountId,
        key: AccessKeyId,
    },
    /// Starts deleting an account. Refused while the account has buckets.
    BeginDeleteAccount {
        account: AccountId,
    },
    /// Removes the record of an account that its cell has deleted.
    ForgetAccount {
        account: AccountId,
    },
    CreateKey {
        account: AccountId,
        key: AccessKeyId,
    },
    /// The cell has the key.
    ActivateKey {
        key: AccessKeyId,
    },
    BeginDeleteKey {
        account: AccountId,
        key: AccessKeyId,
    },
    /// Removes the record of a key that the cell has deleted.
    ForgetKey {
        key: AccessKeyId,
    },
    /// Records a cell to be stamped. May be repeated; a repetition retries a failed cell.
    StampCell {
        cell: CellId,
        blueprint: String,
        blueprint_hash: String,
        capacity: u64,
    },
    /// Records the addresses of a cell's nodes, once.
    PlanCell {
        cell: CellId,
        nodes: Vec<CellNode>,
    },
    MoveCell {
        cell: CellId,
        to: CellState,
    },
    ClaimBucket {
        bucket: String,
        account: AccountId,
    },
    /// Confirms that the cell has the bucket under this claim.
    CommitBucket {
        bucket: String,
        claim: ClaimId,
    },
    /// Frees the name: the cell does not have the bucket under this claim and never will.
    ReleaseBucket {
        bucket: String,
        claim: ClaimId,
    },
    /// Starts replacing a node by one with a new id. May be repeated while the replacement runs.
    ReplaceNode {
        cell: CellId,
        node: NodeId,
    },
    /// Records the addresses of the new node, once.
    PlanReplacement {
        cell: CellId,
        node: CellNode,
    },
    /// Moves the replacement by this node to its next step. With [`ReplaceStep::Repairing`] the new node is a member in the old one's place.
    MoveReplacement {
        cell: CellId,
        node: NodeId,
        to: ReplaceStep,
    },
    /// Ends a replacement: all chunks have their copies again.
    FinishReplacement {
        cell: CellId,
        node: NodeId,
    },
    /// Replaces the limits of an account. The controller then sends them to the cell.
    SetLimits {
        account: AccountId,
        limits: AccountLimits,
    },
    /// Records that the cell has this version of the account's limits.
    LimitsInForce {
        account: AccountId,
        version: u64,
    },
    // From here on: version 2.
    /// Records a cell to be stamped. May be repeated.
    RequestCell {
        cell: CellId,
        blueprint: String,
        blueprint_hash: String,
        region: String,
        capacity: Figures,
    },
    /// Retries stamping a failed cell, with the same addresses.
    ResumeCell {
        cell: CellId,
    },
    /// Moves a cell to its next state, unless its state changed since `seen`.
    AdvanceCell {
        cell: CellId,
        /// When the cell entered the state on which the proposer decided.
        seen: Timestamp,
        to: CellState,
        /// The step to record in the cell's operation.
        note: String,
    },
    /// Stores a verified certificate of a cell, and opens the cell if it only lacked that.
    CertifyCell {
        cell: CellId,
        certified: Certified,
        document: String,
    },
    /// Opens a cell without a certificate, because the configuration requires none.
    WaiveCertificate {
        cell: CellId,
        seen: Timestamp,
    },
    /// Starts removing a cell. `forget` frees its name; otherwise the cell is retired.
    DismantleCell {
        cell: CellId,
        forget: bool,
    },
    /// Removes the record of a cell whose processes and data are gone.
    ForgetCell {
        cell: CellId,
    },
    /// Like `CreateAccount`, but compares all dimensions of capacity, and only cells that are certified or need no certificate take the account.
    PlaceAccount(PlaceAccount),
    SetQuota {
        account: AccountId,
        quota: Quota,
    },
    /// Suspends, resumes or begins to purge an account.
    MoveAccount {
        account: AccountId,
        to: AccountState,
    },
    SwitchKey {
        account: AccountId,
        key: AccessKeyId,
        disabled: bool,
    },
    /// Records that the cell has this version of the quota, suspension and disabled keys of the account.
    SettingsInForce {
        account: AccountId,
        version: u64,
    },
    BeginOperation {
        kind: OperationKind,
        target: String,
    },
    /// Adds a step to an operation, or ends it.
    NoteOperation {
        operation: u64,
        step: Option<String>,
        state: OperationState,
    },
    CreateToken {
        name: String,
        role: Role,
        digest: String,
    },
    RevokeToken {
        name: String,
    },
    /// Stores a request under its idempotency key, or returns the response to the earlier one.
    BeginIdempotent {
        key: String,
        request: String,
    },
    /// Stores the response to a request. `None` forgets the request, so that it may be repeated.
    FinishIdempotent {
        key: String,
        answer: Option<Answered>,
    },
    // From here on: version 3.
    /// Starts a rollout of a setting.
    SetSetting(SetSetting),
    /// Gives the rollout to the next cell, of which `ready` nodes are ready. `None` skips a cell that no longer exists.
    StepSetting {
        setting: String,
        /// The setting's version on which the proposer decided.
        seen: u64,
        ready: Option<u64>,
    },
    /// Ends a rollout that has reached every cell.
    FinishSetting {
        setting: String,
        seen: u64,
    },
    /// Rolls back the current rollout, or else the last change.
    RollBackSetting {
        setting: String,
        expected: Option<u64>,
        /// The reason of an automatic rollback; `None` when a caller asked for it.
        why: Option<String>,
    },
    /// Stores the text of a blueprint that cells were requested with. The file of that name may change later, or differ on another machine.
    KeepBlueprint {
        hash: String,
        text: String,
    },
    // From here on: version 5.
    /// Like `PlaceAccount`, with default quotas. What the quota leaves out is taken from the default of the chosen candidate; no capacity is reserved for
    /// defaults.
    PlaceAccountWithin {
        place: PlaceAccount,
        /// One default for each candidate.
        defaults: Vec<Quota>,
    },
    // From here on: version 6.
    /// Gives up the new node of a replacement, and starts again with another new node.
    RestartReplacement {
        cell: CellId,
        node: NodeId,
    },
    // From here on: version 7.
    /// Gives the fleet its identity, or takes over what copies and cells know and the directory lacks.
    Recover(RecoveryStep),
    /// Like `PlaceAccountWithin`, but reserves `reserved`, whatever limits and quota are set. All candidates are in a region that the account may be in.
    PlaceAccountReserving {
        place: PlaceAccount,
        defaults: Vec<Quota>,
        reserved: Figures,
    },
    /// Like `SetLimits`, but leaves the reservation as it is.
    CapRequests {
        account: AccountId,
        limits: AccountLimits,
    },
    /// Like `SetQuota`, but leaves the reservation as it is, unless the quota is lower.
    CapStorage {
        account: AccountId,
        quota: Quota,
    },
    /// Replaces what is reserved for an account, if its cell has that much. `others` is what the other accounts of the cell hold and have reserved, as last
    /// measured.
    SetReservation {
        account: AccountId,
        reserved: Figures,
        others: Figures,
    },
    /// Deletes an account with its data, which is kept for a while, so that the account can be undeleted.
    SoftDeleteAccount {
        account: AccountId,
        keep_seconds: u64,
    },
    /// Undeletes a deleted account to the state it had.
    UndeleteAccount {
        account: AccountId,
    },
    /// Starts to purge a deleted account whose time is over. Does nothing if the account was undeleted meanwhile.
    PurgeDeletedAccount {
        account: AccountId,
    },
    /// Writes off a cell whose data is lost: routers forget it at once. Its accounts and their bucket names follow.
    WriteOffCell {
        cell: CellId,
        /// The number of lost accounts and buckets, as the cell's operation tells it.
        note: String,
    },
    /// Moves some accounts of a written-off cell to the list of written-off accounts, and frees their keys and email addresses.
    WriteOffAccounts {
        cell: CellId,
        accounts: BTreeSet<AccountId>,
    },
    /// Frees some bucket names of written-off accounts.
    WriteOffBuckets {
        cell: CellId,
        buckets: BTreeSet<String>,
    },
    // From here on: version 8.
    /// Adds an audit entry for a change that the directory has no record of.
    NoteChange {
        what: String,
        target: String,
    },
    /// Refuses the admin token of the configuration as long as it has this digest.
    RevokeFirstToken {
        digest: String,
    },
    /// Adds results of probes to those of a cell.
    NoteProbes {
        cell: CellId,
        note: ProbeNote,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetSetting {
    pub setting: String,
    pub target: Target,
    /// `None` removes the configured value.
    pub to: Option<SettingValue>,
    /// The setting's version on which the change was decided; `None` skips the check.
    pub expected: Option<u64>,
    pub bake_seconds: u64,
}

/// A cell that may take the account, with its last measured usage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    pub cell: CellId,
    pub seen: Figures,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlaceAccount {
    pub account: AccountId,
    pub display_name: String,
    pub email: String,
    pub key: AccessKeyId,
    pub limits: AccountLimits,
    pub quota: Quota,
    pub regions: Vec<String>,
    pub apart: Option<String>,
    /// In the order of the hash ring.
    pub candidates: Vec<Candidate>,
    /// The other cells, each with the reason why it is no candidate. Recorded with the account.
    pub left_out: Vec<(CellId, String)>,
}

impl CommandSet for Command {
    const TAG: Option<u32> = None;

    /// The format version that added the command.
    fn version(&self) -> u8 {
        match self {
            Self::CreateAccount(_)
            | Self::ActivateAccount { .. }
            | Self::BeginDeleteAccount { .. }
            | Self::ForgetAccount { .. }
            | Self::CreateKey { .. }
            | Self::ActivateKey { .. }
            | Self::BeginDeleteKey { .. }
            | Self::ForgetKey { .. }
            | Self::StampCell { .. }
            | Self::PlanCell { .. }
            | Self::MoveCell { .. }
            | Self::ClaimBucket { .. }
            | Self::CommitBucket { .. }
            | Self::ReleaseBucket { .. }
            | Self::ReplaceNode { .. }
            | Self::PlanReplacement { .. }
            | Self::MoveReplacement { .. }
            | Self::FinishReplacement { .. }
            | Self::SetLimits { .. }
            | Self::LimitsInForce { .. } => V1,
            Self::RequestCell { .. }
            | Self::ResumeCell { .. }
            | Self::AdvanceCell { .. }
            | Self::CertifyCell { .. }
            | Self::WaiveCertificate { .. }
            | Self::DismantleCell { .. }
            | Self::ForgetCell { .. }
            | Self::PlaceAccount(_)
            | Self::SetQuota { .. }
            | Self::MoveAccount { .. }
            | Self::SwitchKey { .. }
            | Self::SettingsInForce { .. }
            | Self::BeginOperation { .. }
            | Self::NoteOperation { .. }
            | Self::CreateToken { .. }
            | Self::RevokeToken { .. }
            | Self::BeginIdempotent { .. }
            | Self::FinishIdempotent { .. } => V2,
            Self::SetSetting(_)
            | Self::StepSetting { .. }
            | Self::FinishSetting { .. }
            | Self::RollBackSetting { .. } => V3,
            Self::KeepBlueprint { .. } => V4,
            Self::PlaceAccountWithin { .. } => V5,
            Self::RestartReplacement { .. } => V6,
            Self::Recover(RecoveryStep::Import { rows }) if rows.iter().any(recovery::ImportedRow::is_large) => V12,
            Self::Recover(_)
            | Self::PlaceAccountReserving { .. }
            | Self::CapRequests { .. }
            | Self::CapStorage { .. }
            | Self::SetReservation { .. }
            | Self::SoftDeleteAccount { .. }
            | Self::UndeleteAccount { .. }
            | Self::PurgeDeletedAccount { .. }
            | Self::WriteOffCell { .. }
            | Self::WriteOffAccounts { .. }
            | Self::WriteOffBuckets { .. } => V7,
            Self::NoteChange { .. } | Self::RevokeFirstToken { .. } | Self::NoteProbes { .. } => V8,
        }
    }

    /// The command's name in the audit log. Later forms of a command keep the name of the first.
    fn name(&self) -> String {
        let own = variant_name(self);
        let name = match own.as_str() {
            "PlaceAccountWithin" | "PlaceAccountReserving" => "PlaceAccount",
            "UndeleteAccount" => "RestoreAccount",
            "CapRequests" => "SetLimits",
            "CapStorage" => "SetQuota",
            "RevokeFirstToken" => "RevokeToken",
            own => own,
        };
        name.to_owned()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateAccount {
    pub account: AccountId,
    pub display_name: String,
    pub email: String,
    /// In the order of the hash ring.
    pub candidates: Vec<CellId>,
    pub key: AccessKeyId,
    pub limits: AccountLimits,
}
