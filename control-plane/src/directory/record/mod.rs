//! The records of the directory. None of them holds a secret.
//!
//! They are written through [`super::format`]. Fields and variants may only be added together with a new format
//! version.

use super::{
    reason::{Reason, ReasonKind},
    rules::load::{CapacityUsage, SOFT_LIMITS},
};
use bulkhead_api::{
    CellNode, CellState, ClosedBy, NodeReplacement, OperationKind, OperationState, OperationStep, PlacementDecision,
    Role,
};
use bulkhead_model::{
    AccessKeyId, AccountId, AccountLimits, CellId, ClaimId, Epoch, NodeId, Timestamp,
    api::control_plane::{AccountState, Quota, ResourceAmounts},
    routing::RoutingChange,
    tagged::Tagged,
};
use serde::{Deserialize, Serialize};

pub mod backups;
pub mod disaster_recovery;
pub mod enrolled_keys;
pub mod expelled;
pub mod fleet;
pub mod generation;
pub mod host_config;
pub mod hosts;
pub mod key_claims;
pub mod lost_node;
pub mod moves;
pub mod placement;
pub mod secrets;
pub mod setting;
pub mod target_claims;
pub mod workers;

pub use bulkhead_api::rollout;

/// A tenant's account and its placement: the cell, the epoch, and the capacity reserved in the cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    pub display_name: String,
    pub email: String,
    pub cell: CellId,
    pub epoch: Epoch,
    pub state: AccountState,
    #[serde(rename = "created")]
    pub created_at: Timestamp,
    /// When `state` was entered.
    #[serde(rename = "since")]
    pub state_entered_at: Timestamp,
    /// The number of bucket names that the account holds, including pending claims.
    #[serde(rename = "buckets")]
    pub bucket_count: u64,
    pub keys: Vec<AccessKeyId>,
    pub limits: AccountLimits,
    /// Counts the changes of `limits`; 0 when they were never changed.
    pub limits_version: u64,
    /// The latest version of `limits` that the cell has confirmed.
    #[serde(rename = "limits_in_cell")]
    pub confirmed_limits_version: u64,
    pub quota: Quota,
    /// Capacity reserved for the account in its cell. Its `accounts` field is 0, because [`Cell::account_count`] counts
    /// the account.
    pub reserved: ResourceAmounts,
    /// The regions in which the account may be placed. Empty if none are recorded; see
    /// [`super::read::allowed_regions`].
    #[serde(rename = "regions")]
    pub allowed_regions: Vec<String>,
    /// Anti-affinity group: accounts of one group never share a cell.
    #[serde(rename = "apart")]
    pub anti_affinity_group: Option<String>,
    #[serde(rename = "placed")]
    pub placement: Option<PlacementDecision>,
    /// The latest operation on the account.
    #[serde(rename = "operation")]
    pub last_operation_id: Option<u64>,
    /// Counts the changes of the account's quota, suspension and disabled access keys; 0 when there were none.
    pub settings_version: u64,
    /// The latest `settings_version` that the cell has confirmed.
    #[serde(rename = "settings_in_cell")]
    pub confirmed_settings_version: u64,
}

impl Account {
    /// Creates the record of an account that its cell has not created yet. It has no keys, limits or reservations.
    pub fn new(display_name: String, email: String, cell: CellId, created: Timestamp) -> Self {
        Self {
            display_name,
            email,
            cell,
            epoch: Epoch(1),
            state: AccountState::Creating,
            created_at: created,
            state_entered_at: created,
            bucket_count: 0,
            keys: Vec::new(),
            limits: AccountLimits::default(),
            limits_version: 0,
            confirmed_limits_version: 0,
            quota: Quota::default(),
            reserved: ResourceAmounts::default(),
            allowed_regions: Vec::new(),
            anti_affinity_group: None,
            placement: None,
            last_operation_id: None,
            settings_version: 0,
            confirmed_settings_version: 0,
        }
    }
}

/// An access key without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessKeyRecord {
    pub account: AccountId,
    pub state: KeyState,
    #[serde(rename = "created")]
    pub created_at: Timestamp,
    /// Whether requests signed with the key are rejected.
    pub disabled: bool,
}

/// The state of an access key.
///
/// ```text
///  Creating ─► Active ─► Deleting ─► (removed)
///      └──────────────────────┘  a creation that failed half-way is undone
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyState {
    Creating,
    Active,
    Deleting,
}

/// A claimed bucket name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketRecord {
    pub account: AccountId,
    pub claim: ClaimId,
    /// Whether the cell has confirmed that the bucket exists.
    pub committed: bool,
    pub claimed_at: Timestamp,
}

/// A cell, with its declared and reserved capacity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cell {
    /// The blueprint's name.
    pub blueprint: String,
    pub blueprint_hash: String,
    /// Number of accounts that the blueprint allows.
    #[serde(rename = "capacity")]
    pub accounts_max: u64,
    /// The number of accounts in the cell, including accounts that are being created or deleted, and copies of
    /// accounts.
    #[serde(rename = "accounts")]
    pub account_count: u64,
    pub state: CellState,
    /// Empty until the nodes have been assigned addresses.
    pub nodes: Vec<CellNode>,
    /// The highest node id ever used in the cell. Node ids are never reused.
    #[serde(rename = "last_node")]
    pub last_node_id: NodeId,
    /// The running node replacement. There is at most one, because the cell cannot lose another node until all chunks
    /// have their copies again.
    pub replacement: Option<NodeReplacement>,
    pub created: Timestamp,
    /// When `state` was entered.
    #[serde(rename = "since")]
    pub state_entered_at: Timestamp,
    pub region: String,
    /// The capacity in bytes, objects and requests that the blueprint declares. Not recorded for a cell that was
    /// created in directory format 1.
    #[serde(rename = "declared")]
    pub declared_capacity: ResourceAmounts,
    /// Capacity reserved by the accounts. The number of accounts is in [`Cell::account_count`].
    pub reserved: ResourceAmounts,
    #[serde(rename = "vouched")]
    pub certificate: CertificateStatus,
    /// The latest operation on the cell.
    #[serde(rename = "operation")]
    pub last_operation_id: Option<u64>,
}

/// Whether a cell has the certificate or waiver that it needs to accept accounts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CertificateStatus {
    #[default]
    #[serde(rename = "Nothing")]
    Missing,
    /// The configuration requires no certificate.
    Waived,
    #[serde(rename = "By")]
    Certified(CertificateSummary),
    /// The cell of a standalone server, which has one node and one copy, and is never certified. A cell has this status
    /// from its creation to its end, or never. Since directory format 13.
    Standalone,
}

/// Data of a verified certificate. The document itself is a [`CertificateRecord`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateSummary {
    pub blueprint_hash: String,
    pub build: String,
    /// Hex SHA-256 of the document.
    pub digest: String,
    #[serde(rename = "issued")]
    pub issued_at: Timestamp,
    #[serde(rename = "expires")]
    pub expires_at: Timestamp,
}

impl Cell {
    /// Creates a cell without nodes or accounts. It declares no capacity other than `accounts_max`.
    pub fn new(
        blueprint: String,
        blueprint_hash: String,
        state: CellState,
        accounts_max: u64,
        created: Timestamp,
    ) -> Self {
        Self {
            blueprint,
            blueprint_hash,
            accounts_max,
            account_count: 0,
            state,
            nodes: Vec::new(),
            last_node_id: NodeId(0),
            replacement: None,
            created,
            state_entered_at: created,
            region: String::new(),
            declared_capacity: ResourceAmounts::default(),
            reserved: ResourceAmounts::default(),
            certificate: CertificateStatus::Missing,
            last_operation_id: None,
        }
    }

    /// Whether this is the cell of a standalone server.
    pub fn is_standalone(&self) -> bool {
        self.certificate == CertificateStatus::Standalone
    }

    /// Returns whether a recovery of the directory knows only the cell's name, and perhaps its nodes, because the cell
    /// has not responded yet.
    pub fn is_placeholder(&self) -> bool {
        self.blueprint_hash.is_empty() && super::rules::cell::is_routed(&self.state)
    }

    /// Returns the cell's region. A cell that was created in directory format 1 has none recorded, and is in
    /// `default_region`.
    pub fn region_or<'a>(&'a self, default_region: &'a str) -> &'a str {
        if self.region.is_empty() { default_region } else { &self.region }
    }

    /// Returns the capacity that the blueprint declares. Amounts that are not recorded are 0.
    pub fn capacity(&self) -> ResourceAmounts {
        ResourceAmounts { accounts: self.accounts_max, ..self.declared_capacity }
    }

    /// Returns the used capacity: for each kind of resource, the larger of the reserved and the `measured` amount.
    pub fn used_capacity(&self, measured: ResourceAmounts) -> ResourceAmounts {
        let reserved = ResourceAmounts { accounts: self.account_count, ..self.reserved };
        reserved.zip_with(ResourceAmounts { accounts: 0, ..measured }, u64::max)
    }

    /// Used and declared capacity, for placement.
    pub fn capacity_usage(&self, measured: ResourceAmounts) -> CapacityUsage {
        let soft_limits = (!self.is_standalone()).then_some(SOFT_LIMITS);
        CapacityUsage { used: self.used_capacity(measured), capacity: self.capacity(), soft_limits }
    }

    /// Returns the reason why the cell accepts no new accounts at `now`, or `None` if it accepts them. Remaining
    /// capacity is not considered.
    pub fn closed_reason(&self, now: Timestamp) -> Option<String> {
        match &self.state {
            CellState::Active => self.invalid_certificate_reason(now),
            CellState::Closed { by: ClosedBy::Operator } => Some("an operator closed it".into()),
            CellState::Closed { by } => Some(by.to_string()),
            CellState::Failed { .. }
            | CellState::Requested
            | CellState::Provisioning
            | CellState::Forming
            | CellState::Certifying
            | CellState::Draining
            | CellState::Dismantling { .. }
            | CellState::Retired
            | CellState::Lost => Some(format!("it is {}", super::rules::cell::state_name(&self.state))),
        }
    }

    /// Returns the record that proves, based on the cell's certificate, that its build works with its blueprint.
    /// Returns `None` if the cell has no certificate.
    pub fn build_proof(&self, id: &bulkhead_model::CellId) -> Option<rollout::BuildProof> {
        let CertificateStatus::Certified(CertificateSummary {
            blueprint_hash, build, digest, issued_at: issued, ..
        }) = self.certificate.clone()
        else {
            return None;
        };
        Some(rollout::BuildProof {
            build,
            blueprint_hash,
            cell: id.clone(),
            proven_at: issued,
            certificate_digest: Some(digest),
        })
    }

    /// Returns the reason why the cell has no valid certificate at `now`, or `None` if it has one or needs none.
    pub fn invalid_certificate_reason(&self, now: Timestamp) -> Option<String> {
        match &self.certificate {
            CertificateStatus::Waived | CertificateStatus::Standalone => None,
            CertificateStatus::Missing => Some("it has no certificate".into()),
            CertificateStatus::Certified(certificate_summary)
                if certificate_summary.blueprint_hash != self.blueprint_hash =>
            {
                let certified_hash = &certificate_summary.blueprint_hash;
                let cell_hash = &self.blueprint_hash;
                Some(format!("its certificate is for blueprint {certified_hash}, but the cell uses {cell_hash}"))
            }
            CertificateStatus::Certified(certificate_summary) if certificate_summary.expires_at <= now => {
                Some(format!(
                    "its certificate expired at {}",
                    super::rules::cell::format_time(certificate_summary.expires_at)
                ))
            }
            CertificateStatus::Certified(_) => None,
        }
    }
}

/// The signed certificate of a cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateRecord {
    pub document: String,
}

/// The blueprint that a cell was requested with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlueprintRecord {
    /// The blueprint in TOML.
    pub text: String,
}

/// A long-running operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationRecord {
    pub kind: OperationKind,
    pub target: String,
    pub state: OperationState,
    pub steps: Vec<OperationStep>,
    pub started_at: Timestamp,
    pub started_by: String,
    /// The [`Reason::stored_kind`] of the last step.
    pub last_step_kind: Option<Tagged<ReasonKind>>,
}

impl OperationRecord {
    /// Whether the last step reports that the operation cannot continue.
    pub fn is_blocked(&self) -> bool {
        let stored_kind = self.last_step_kind.map(|Tagged(kind)| kind);
        let last_step = self.steps.last().map(|step| Reason { text: step.description.clone(), stored_kind });
        last_step.is_some_and(|step| step.kind() == ReasonKind::Blocked)
    }
}

/// One audited change, with the record before and after as JSON. The JSON is only for display, because control plane
/// nodes that run different builds may format it differently.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord {
    pub at: Timestamp,
    #[serde(rename = "who")]
    pub caller: String,
    #[serde(rename = "what")]
    pub action: String,
    pub target: String,
    pub before: Option<String>,
    pub after: Option<String>,
}

/// An API token. Only its digest is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRecord {
    pub role: Role,
    /// Hex SHA-256 of the token, which has 256 random bits.
    pub digest: String,
    pub created_at: Timestamp,
}

/// The account that holds an email address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EmailOwner(pub AccountId);

/// A change of the routing table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoutingChangeRecord(pub RoutingChange);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdempotencyKey(pub String);

/// A request with an idempotency key, which is executed once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdempotentRequest {
    /// Hex SHA-256 of caller, method, path and body.
    pub request_digest: String,
    pub started_at: Timestamp,
    /// `None` while the outcome is unknown.
    pub response: Option<StoredResponse>,
}

/// The stored response to an idempotent request, without secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredResponse {
    pub status: u16,
    pub body: String,
}

/// Directory-wide state: the routing table's version, the last claim id, the time of the last command, and record
/// counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryMeta {
    /// Version of the routing table; counts its changes.
    pub routing_version: u64,
    /// The latest id that was issued for a claim, which is a reservation of a bucket name.
    pub last_claim: ClaimId,
    /// The time of the last command, made monotonic.
    pub last_command_at: Timestamp,
    pub account_count: u64,
    pub bucket_count: u64,
    pub cell_count: u64,
}

/// The sequence numbers of operations, audit entries and idempotent requests. Since directory format 2.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    pub last_operation_id: u64,
    pub last_audit_entry_id: u64,
    /// The number of requests ever stored by idempotency key, including those that have since been deleted.
    pub idempotent_request_count: u64,
}
