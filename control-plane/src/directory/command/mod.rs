//! Commands are the only way to change the directory. One node proposes a command, and every replica applies it. The
//! encodings of commands must not change.
//!
//! The proposer supplies the time, any new ids, and the candidate cells for a new account. The replicas make the
//! decision when they apply the command. The commands of versions 1 to 8 of the directory's format share the enum
//! [`Command`], to which no variants may be added. Later commands belong to the [`DirectoryCommand`] of their feature.

pub use disaster::DisasterRecoveryCommand;

use super::record::{CertificateSummary, StoredResponse};
use super::{legacy, reason::Reason};
use bulkhead_api::{CellNode, CellState, OperationKind, OperationState, ReplaceStep, Role, SettingTarget};
use bulkhead_model::{
    AccessKeyId, AccountId, AccountLimits, CellId, ClaimId, NodeId, Timestamp,
    api::control_plane::{AccountState, Quota, ResourceAmounts},
    settings::SettingValue,
    upgrade_floor::DIRECTORY_FORMAT_FLOOR,
};
use probes::ProbeResults;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

pub mod disaster;
pub mod enrolled_keys;
mod envelope;
pub mod hold;
pub mod host_config;
pub mod hosts;
pub mod outcome;
pub mod placement;
pub mod probes;
pub mod recovery;
pub mod standalone;
pub mod workers;

pub use envelope::{CommandEnvelope, DirectoryCommand, Proposal, command_tag, variant_name};
pub use outcome::{CommandOutcome, CommandResult, Rejection};
pub use recovery::RecoveryStep;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Superseded by `PlaceAccountWithReservation`.
    CreateAccount(CreateAccount),
    /// Records that the cell has created the account and its first access key.
    ActivateAccount {
        account: AccountId,
        key: AccessKeyId,
    },
    /// Starts deleting an account. Rejected while the account has buckets.
    BeginDeleteAccount {
        account: AccountId,
    },
    /// Removes the record of an account that its cell has deleted.
    #[serde(rename = "ForgetAccount")]
    RemoveAccountRecord {
        account: AccountId,
    },
    CreateKey {
        account: AccountId,
        key: AccessKeyId,
    },
    /// Records that the cell has created the access key.
    ActivateKey {
        key: AccessKeyId,
    },
    BeginDeleteKey {
        account: AccountId,
        key: AccessKeyId,
    },
    /// Removes the record of an access key that the cell has deleted.
    #[serde(rename = "ForgetKey")]
    RemoveKeyRecord {
        key: AccessKeyId,
    },
    /// Superseded by `RequestCell`.
    StampCell {
        cell: CellId,
        blueprint: String,
        blueprint_hash: String,
        capacity: u64,
    },
    /// Records the addresses of a cell's nodes. They cannot change afterwards.
    #[serde(rename = "PlanCell")]
    SetCellNodes {
        cell: CellId,
        nodes: Vec<CellNode>,
    },
    /// Superseded by `AdvanceCellState`.
    #[serde(rename = "MoveCell")]
    SetCellState {
        cell: CellId,
        to: CellState,
    },
    ClaimBucket {
        bucket: String,
        account: AccountId,
    },
    /// Confirms that the cell has created the bucket under this claim, which is a numbered reservation of the bucket
    /// name.
    CommitBucket {
        bucket: String,
        claim: ClaimId,
    },
    /// Releases a bucket name, because the cell has not created the bucket under this claim and never will.
    ReleaseBucket {
        bucket: String,
        claim: ClaimId,
    },
    /// Starts replacing a node with one that has a new id. Idempotent while the replacement runs.
    ReplaceNode {
        cell: CellId,
        node: NodeId,
    },
    /// Records the addresses of the new node. They cannot change afterwards.
    #[serde(rename = "PlanReplacement")]
    AssignReplacementAddresses {
        cell: CellId,
        node: CellNode,
    },
    /// Advances the replacement whose new node is `node`. From [`ReplaceStep::Repairing`] on, the new node is a member
    /// instead of the old one.
    #[serde(rename = "MoveReplacement")]
    AdvanceReplacement {
        cell: CellId,
        node: NodeId,
        to: ReplaceStep,
    },
    /// Finishes a replacement, once all chunks have their copies again.
    FinishReplacement {
        cell: CellId,
        node: NodeId,
    },
    /// Superseded by `SetLimitsWithoutReserving`.
    SetLimits {
        account: AccountId,
        limits: AccountLimits,
    },
    /// Records that the cell has this version of the account's limits.
    #[serde(rename = "LimitsInForce")]
    ConfirmLimitsApplied {
        account: AccountId,
        version: u64,
    },
    // The following commands were added in format 2.
    /// Records a cell to be stamped. Idempotent.
    RequestCell {
        cell: CellId,
        blueprint: String,
        blueprint_hash: String,
        region: String,
        capacity: ResourceAmounts,
    },
    /// Retries stamping a failed cell, with the same addresses.
    ResumeCell {
        cell: CellId,
    },
    /// Advances a cell to its next state, unless its state has changed since `expected_state_entered_at`.
    #[serde(rename = "AdvanceCell")]
    AdvanceCellState {
        cell: CellId,
        /// The time at which the cell entered the state that the proposer observed.
        expected_state_entered_at: Timestamp,
        to: CellState,
        /// The progress message to add to the cell's operation.
        progress_message: String,
    },
    /// Stores a verified certificate of a cell, and opens the cell if it was only waiting for the certificate.
    CertifyCell {
        cell: CellId,
        certificate_summary: CertificateSummary,
        document: String,
    },
    /// Opens a cell without a certificate, because the configuration requires none.
    WaiveCertificate {
        cell: CellId,
        expected_state_entered_at: Timestamp,
    },
    /// Starts removing a cell. With `delete_record`, its record is then deleted, which frees its name. Otherwise the
    /// cell is retired.
    DismantleCell {
        cell: CellId,
        delete_record: bool,
    },
    /// Removes the record of a cell whose processes and data were removed.
    #[serde(rename = "ForgetCell")]
    RemoveCellRecord {
        cell: CellId,
    },
    /// Superseded by `PlaceAccountWithReservation`.
    PlaceAccount(PlaceAccount),
    /// Superseded by `SetQuotaWithoutReserving`.
    SetQuota {
        account: AccountId,
        quota: Quota,
    },
    /// Suspends, resumes or begins to purge an account.
    #[serde(rename = "MoveAccount")]
    SetAccountState {
        account: AccountId,
        to: AccountState,
    },
    #[serde(rename = "SwitchKey")]
    SetKeyDisabled {
        account: AccountId,
        key: AccessKeyId,
        disabled: bool,
    },
    /// Records that the cell has this version of the quota, suspension and disabled keys of the account.
    #[serde(rename = "SettingsInForce")]
    ConfirmSettingsApplied {
        account: AccountId,
        version: u64,
    },
    /// Superseded: the command that starts the work also starts its operation.
    BeginOperation {
        kind: OperationKind,
        target: String,
    },
    /// Adds a progress message (a step) to the record of a long-running operation, or finishes the operation.
    #[serde(rename = "NoteOperation")]
    RecordOperationProgress {
        operation: u64,
        #[serde(with = "legacy::optional_reason")]
        step: Option<Reason>,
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
    #[serde(rename = "BeginIdempotent")]
    BeginIdempotentRequest {
        key: String,
        request_digest: String,
    },
    /// Stores the response to a request. `None` deletes the request, so that it can be retried.
    #[serde(rename = "FinishIdempotent")]
    FinishIdempotentRequest {
        key: String,
        response: Option<StoredResponse>,
    },
    // The following commands were added in format 3.
    /// Starts a rollout of a setting.
    SetSetting(SetSetting),
    /// Extends the rollout of a setting to the next cell, which has `ready_nodes` ready nodes. `None` skips a cell that
    /// no longer exists.
    #[serde(rename = "StepSetting")]
    AdvanceSettingRollout {
        setting: String,
        /// The version of the setting that the proposer observed.
        expected_version: u64,
        ready_nodes: Option<u64>,
    },
    /// Finishes a rollout that has reached every cell.
    #[serde(rename = "FinishSetting")]
    FinishSettingRollout {
        setting: String,
        expected_version: u64,
    },
    /// Rolls back the setting's rollout if one is in progress, or else the setting's last change.
    RollBackSetting {
        setting: String,
        expected_version: Option<u64>,
        /// The reason for an automatic rollback, or `None` if a caller requested the rollback.
        reason: Option<String>,
    },
    /// Stores the text of a blueprint that cells were requested with. The blueprint's file may change later, or differ
    /// on another machine.
    #[serde(rename = "KeepBlueprint")]
    StoreBlueprint {
        hash: String,
        text: String,
    },
    // The following commands were added in format 5.
    /// Superseded by `PlaceAccountWithReservation`.
    #[serde(rename = "PlaceAccountWithin")]
    PlaceAccountWithDefaultQuotas {
        placement: PlaceAccount,
        default_quotas: Vec<Quota>,
    },
    // The following commands were added in format 6.
    /// Abandons the new node of a replacement, and starts again with another new node.
    RestartReplacement {
        cell: CellId,
        node: NodeId,
    },
    // The following commands were added in format 7.
    /// Sets the fleet's identity, or imports records from snapshots and cells that are missing from the directory.
    Recover(RecoveryStep),
    /// Creates an account with its first access key, and reserves `reserved` for it in the best of the candidate cells.
    /// `default_quotas` has one entry for each candidate, for the values that the account's quota does not set.
    #[serde(rename = "PlaceAccountReserving")]
    PlaceAccountWithReservation {
        placement: PlaceAccount,
        default_quotas: Vec<Quota>,
        reserved: ResourceAmounts,
    },
    /// Replaces the rate limits of an account. A controller then sends them to the cell.
    #[serde(rename = "CapRequests")]
    SetLimitsWithoutReserving {
        account: AccountId,
        limits: AccountLimits,
    },
    /// Replaces the quota of an account, and lowers a reservation that exceeds it.
    #[serde(rename = "CapStorage")]
    SetQuotaWithoutReserving {
        account: AccountId,
        quota: Quota,
    },
    /// Replaces the capacity that is reserved for an account, if its cell has enough. `other_accounts_usage` is the
    /// capacity that the cell's other accounts used or reserved when it was last measured.
    SetReservation {
        account: AccountId,
        reserved: ResourceAmounts,
        other_accounts_usage: ResourceAmounts,
    },
    /// Marks an account as deleted. Its data is kept for `undelete_window_seconds`, during which the account can be
    /// undeleted.
    SoftDeleteAccount {
        account: AccountId,
        undelete_window_seconds: u64,
    },
    /// Undeletes an account and returns it to its previous state.
    UndeleteAccount {
        account: AccountId,
    },
    /// Starts purging a deleted account whose retention period has ended. Does nothing if the account has been
    /// undeleted in the meantime.
    PurgeDeletedAccount {
        account: AccountId,
    },
    /// Writes off a cell whose data is lost, and removes it from the routing table immediately. Later commands write
    /// off its accounts and bucket names.
    WriteOffCell {
        cell: CellId,
        /// The progress message to add to the cell's operation. It gives the number of lost accounts and buckets.
        progress_message: String,
    },
    /// Superseded by `DisasterRecoveryCommand::WriteOffAccounts`.
    WriteOffAccounts {
        cell: CellId,
        accounts: BTreeSet<AccountId>,
    },
    /// Frees some bucket names of written-off accounts.
    WriteOffBuckets {
        cell: CellId,
        buckets: BTreeSet<String>,
    },
    // The following commands were added in format 8.
    /// Adds an audit entry for a change that was made outside the directory, such as in a cell.
    #[serde(rename = "NoteChange")]
    RecordAuditEntry {
        action: String,
        target: String,
    },
    /// Revokes the admin token from the configuration that has this digest. A different token in the configuration is
    /// not affected.
    #[serde(rename = "RevokeFirstToken")]
    RevokeInitialToken {
        digest: String,
    },
    /// Adds probe results to a cell's totals.
    #[serde(rename = "NoteProbes")]
    RecordProbeResults {
        cell: CellId,
        results: ProbeResults,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetSetting {
    pub setting: String,
    pub target: SettingTarget,
    /// `None` removes the configured value.
    pub to: Option<SettingValue>,
    /// The version of the setting that the caller observed. `None` skips the check.
    pub expected_version: Option<u64>,
    pub bake_seconds: u64,
}

/// A cell that may accept the account, with its last measured usage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CandidateCell {
    pub cell: CellId,
    pub usage: ResourceAmounts,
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
    pub anti_affinity_group: Option<String>,
    /// The candidate cells, in the order in which the placement hash ring yields them.
    pub candidates: Vec<CandidateCell>,
    /// The other cells, each with the reason why it is not a candidate. Recorded with the account.
    pub excluded_cells: Vec<(CellId, String)>,
}

impl DirectoryCommand for Command {
    const TAG: Option<u32> = None;

    fn required_format(&self) -> u8 {
        let Self::RecordOperationProgress { step, .. } = self else { return DIRECTORY_FORMAT_FLOOR };
        Reason::format_version(step.as_ref()).max(DIRECTORY_FORMAT_FLOOR)
    }

    /// Returns the command's name in the audit log. A variant that supersedes an older one is logged under the older
    /// name. The strings below are serialised names, which may differ from the names of the variants.
    fn name(&self) -> String {
        let variant = variant_name(self);
        let name = match variant.as_str() {
            "PlaceAccountWithin" | "PlaceAccountReserving" => "PlaceAccount",
            "UndeleteAccount" => "RestoreAccount",
            "CapRequests" => "SetLimits",
            "CapStorage" => "SetQuota",
            "RevokeFirstToken" => "RevokeToken",
            variant => variant,
        };

        name.to_owned()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateAccount {
    pub account: AccountId,
    pub display_name: String,
    pub email: String,
    /// The candidate cells, in the order in which the placement hash ring yields them.
    pub candidates: Vec<CellId>,
    pub key: AccessKeyId,
    pub limits: AccountLimits,
}
