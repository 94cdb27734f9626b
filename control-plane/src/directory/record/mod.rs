//! The records of the directory. None holds a secret.
//!
//! Written through [`super::format`]; fields and variants may only be added together with a new format version.

use super::rules::load::{self, Load, SOFT_LIMITS};
use bulkhead_api::{
    CellNode, CellState, ClosedBy, OperationKind, OperationState, OperationStep, Placed, Replacement, Role,
};
use bulkhead_model::{
    AccessKeyId, AccountId, AccountLimits, CellId, ClaimId, Epoch, NodeId, Timestamp,
    api::control_plane::{AccountState, Figures, Quota},
    routing::Change,
};
use serde::{Deserialize, Serialize};

pub mod backups;
pub mod expelled;
pub mod fleet;
pub mod generation;
pub mod gone;
pub mod hosts;
pub mod lost_node;
pub mod moves;
pub mod rollout;
pub mod setting;
pub mod workers;

/// A tenant and its place: cell, epoch, and what is reserved there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    pub display_name: String,
    pub email: String,
    pub cell: CellId,
    pub epoch: Epoch,
    pub state: AccountState,
    pub created: Timestamp,
    /// When `state` was entered.
    pub since: Timestamp,
    /// Bucket names that the account holds, pending claims included.
    pub buckets: u64,
    pub keys: Vec<AccessKeyId>,
    pub limits: AccountLimits,
    /// Counts the changes of `limits`; 0 when they were never changed.
    pub limits_version: u64,
    /// The latest version of `limits` that the cell has confirmed.
    pub limits_in_cell: u64,
    pub quota: Quota,
    /// Capacity reserved for the account in its cell. `accounts` is 0: [`Cell::accounts`] counts the account.
    pub reserved: Figures,
    /// Regions that the account may be placed in; empty for any.
    pub regions: Vec<String>,
    /// Anti-affinity group: accounts of one group never share a cell.
    pub apart: Option<String>,
    pub placed: Option<Placed>,
    /// The latest operation on the account.
    pub operation: Option<u64>,
    /// Counts the changes of quota, suspension and disabled keys; 0 when there were none.
    pub settings_version: u64,
    /// The latest version of these settings that the cell has confirmed.
    pub settings_in_cell: u64,
}

impl Account {
    /// An account that its cell does not have yet, without keys, limits and reservations.
    pub fn new(display_name: String, email: String, cell: CellId, created: Timestamp) -> Self {
        Self {
            display_name,
            email,
            cell,
            epoch: Epoch(1),
            state: AccountState::Creating,
            created,
            since: created,
            buckets: 0,
            keys: Vec::new(),
            limits: AccountLimits::default(),
            limits_version: 0,
            limits_in_cell: 0,
            quota: Quota::default(),
            reserved: Figures::default(),
            regions: Vec::new(),
            apart: None,
            placed: None,
            operation: None,
            settings_version: 0,
            settings_in_cell: 0,
        }
    }

    /// Capacity that a change of limits or quota reserved before version 7. An unchanged part of the quota keeps its present reservation: a quota
    /// that came from the defaults has none.
    pub fn reserves_with(&self, limits: &AccountLimits, quota: &Quota) -> Figures {
        let wanted = reserves(limits, quota);
        let was = &self.quota;
        let has = &self.reserved;
        let bytes = if quota.bytes == was.bytes { has.bytes } else { wanted.bytes };
        let objects = if quota.objects == was.objects { has.objects } else { wanted.objects };
        Figures { bytes, objects, ..wanted }
    }
}

/// Capacity that these limits and this quota reserved before version 7. `accounts` is 0.
pub fn reserves(limits: &AccountLimits, quota: &Quota) -> Figures {
    let rates = [limits.read_requests, limits.write_requests, limits.list_requests, limits.delete_requests];
    let requests = rates.into_iter().flatten().fold(0_u64, u64::saturating_add);
    Figures { accounts: 0, bytes: quota.bytes.unwrap_or(0), objects: quota.objects.unwrap_or(0), requests }
}

/// An access key without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Key {
    pub account: AccountId,
    pub state: KeyState,
    pub created: Timestamp,
    /// Requests signed with the key are refused.
    pub disabled: bool,
}

/// ```text
///  Creating ─► Active ─► Deleting ─► (gone)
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
pub struct Bucket {
    pub account: AccountId,
    pub claim: ClaimId,
    /// The cell has confirmed that the bucket exists.
    pub committed: bool,
    pub claimed: Timestamp,
}

/// A cell, its capacity and what is reserved of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cell {
    /// The blueprint's name.
    pub blueprint: String,
    pub blueprint_hash: String,
    /// Number of accounts that the blueprint allows.
    pub capacity: u64,
    /// Accounts placed in the cell, those being created or deleted included, and copies of accounts.
    pub accounts: u64,
    pub state: CellState,
    /// Empty until the addresses are planned.
    pub nodes: Vec<CellNode>,
    /// The highest node id ever used in the cell. Node ids are never reused.
    pub last_node: NodeId,
    /// At most one at a time: until all chunks have their copies again, the cell cannot spare another node.
    pub replacement: Option<Replacement>,
    pub created: Timestamp,
    /// When `state` was entered.
    pub since: Timestamp,
    pub region: String,
    /// Capacity that the blueprint declares beside accounts. A cell from version 1 has none on record.
    pub declared: Figures,
    /// Capacity reserved by the accounts. The number of accounts is in [`Cell::accounts`].
    pub reserved: Figures,
    pub vouched: Vouched,
    /// The latest operation on the cell.
    pub operation: Option<u64>,
}

/// What allows a cell to take accounts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Vouched {
    #[default]
    Nothing,
    /// The configuration requires no certificate.
    Waived,
    By(Certified),
}

/// Data of a verified certificate. The document itself is a [`CertificateRecord`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certified {
    pub blueprint_hash: String,
    pub build: String,
    /// Hex SHA-256 of the document.
    pub digest: String,
    pub issued: Timestamp,
    pub expires: Timestamp,
}

impl Cell {
    /// A cell in this state, without nodes and accounts. Only its number of accounts is limited.
    pub fn new(blueprint: String, blueprint_hash: String, state: CellState, capacity: u64, created: Timestamp) -> Self {
        Self {
            blueprint,
            blueprint_hash,
            capacity,
            accounts: 0,
            state,
            nodes: Vec::new(),
            last_node: NodeId(0),
            replacement: None,
            created,
            since: created,
            region: String::new(),
            declared: Figures::default(),
            reserved: Figures::default(),
            vouched: Vouched::Nothing,
            operation: None,
        }
    }

    /// Whether a recovery knows only the cell's name, and perhaps its nodes, because the cell has not answered yet.
    pub fn is_placeholder(&self) -> bool {
        self.blueprint_hash.is_empty() && super::rules::cell::is_routed(&self.state)
    }

    /// Its region. A cell from version 1 has none on record: it is in that of the configuration, `own`.
    pub fn region<'a>(&'a self, own: &'a str) -> &'a str {
        if self.region.is_empty() { own } else { &self.region }
    }

    /// The number of accounts against the capacity, which is all that version 1 placed by.
    pub fn first_load(&self) -> load::AccountLoad {
        load::AccountLoad { accounts: self.accounts, capacity: self.capacity }
    }

    /// Whether the cell takes another account by the rules of version 1.
    pub fn was_eligible(&self) -> bool {
        self.state == CellState::Active && self.first_load().has_room()
    }

    /// Capacity that the blueprint declares, as far as it is recorded.
    pub fn capacity(&self) -> Figures {
        Figures { accounts: self.capacity, ..self.declared }
    }

    /// Used capacity: in each dimension the larger of what is reserved and what was measured (`seen`).
    pub fn used(&self, seen: Figures) -> Figures {
        let reserved = Figures { accounts: self.accounts, ..self.reserved };
        reserved.zip(Figures { accounts: 0, ..seen }, u64::max)
    }

    /// Used and declared capacity, for placement.
    pub fn load(&self, seen: Figures) -> Load {
        Load { used: self.used(seen), capacity: self.capacity(), soft: SOFT_LIMITS }
    }

    /// Why the cell takes no new account at `now`; `None` when it does. Remaining capacity is not considered.
    pub fn closed(&self, now: Timestamp) -> Option<String> {
        match &self.state {
            CellState::Active => self.unvouched(now),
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
            | CellState::Lost => Some(format!("it is {}", super::rules::cell::name(&self.state))),
        }
    }

    /// The proof that the cell's certificate gives of its build.
    pub fn proof(&self, id: &bulkhead_model::CellId) -> Option<rollout::Proof> {
        let Vouched::By(Certified { blueprint_hash, build, digest, issued, .. }) = self.vouched.clone() else {
            return None;
        };
        Some(rollout::Proof { build, blueprint_hash, cell: id.clone(), at: issued, certificate: Some(digest) })
    }

    /// Why the cell has no valid certificate at `now`; `None` when it has one or needs none.
    pub fn unvouched(&self, now: Timestamp) -> Option<String> {
        match &self.vouched {
            Vouched::Waived => None,
            Vouched::Nothing => Some("it has no certificate".into()),
            Vouched::By(certified) if certified.blueprint_hash != self.blueprint_hash => {
                let theirs = &certified.blueprint_hash;
                let ours = &self.blueprint_hash;
                Some(format!("its certificate is for blueprint {theirs}, but the cell uses {ours}"))
            }
            Vouched::By(certified) if certified.expires <= now => {
                Some(format!("its certificate expired at {}", super::rules::cell::time(certified.expires)))
            }
            Vouched::By(_) => None,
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
    /// TOML.
    pub text: String,
}

/// A long-running operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationRecord {
    pub kind: OperationKind,
    pub target: String,
    pub state: OperationState,
    pub steps: Vec<OperationStep>,
    pub began: Timestamp,
    pub by: String,
}

/// One change, with the record before and after as JSON: for people, since members that run different builds may write it differently.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord {
    pub at: Timestamp,
    pub who: String,
    pub what: String,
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
    pub created: Timestamp,
}

/// The account that holds an email address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EmailHolder(pub AccountId);

/// A change of the routing table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedChange(pub Change);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdempotencyKey(pub String);

/// A request with an idempotency key, which is executed once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Idempotent {
    /// Hex SHA-256 of caller, method, path and body.
    pub request: String,
    pub began: Timestamp,
    /// `None` while the outcome is unknown.
    pub answer: Option<Answered>,
}

/// The response to the request, without secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answered {
    pub status: u16,
    pub body: String,
}

/// Counters of the whole directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    /// Version of the routing table; counts its changes.
    pub routing_version: u64,
    /// The latest claim id that was given out.
    pub last_claim: ClaimId,
    /// The time of the last command, made monotonic.
    pub time: Timestamp,
    pub accounts: u64,
    pub buckets: u64,
    pub cells: u64,
}

/// The counters that version 2 added.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    pub last_operation: u64,
    pub last_audit: u64,
    /// Counts the requests stored by idempotency key, those since forgotten included.
    pub last_idempotent: u64,
}
