//! The part of the control plane's API (`/v1/...`, JSON, bearer token) that routers, cells and DNS servers use.
//!
//! The types that only operators need are in the crate `bulkhead-api`.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

mod acme;
mod damage;
mod destinations;
mod dns;
mod fleet;
mod settings;
mod standbys;
mod tls;
mod unsent;

pub use acme::{AcmeState, ReplaceAcmeState};
pub use damage::DamagedObject;
pub use destinations::{CheckDestination, DestinationChecked};
pub use dns::DnsZone;
pub use fleet::{Dimension, Figures, Quota, Reservation};
pub use settings::SettingsFor;
pub use standbys::UnsentChange;
pub use tls::{Process, ReportTlsCertificates, TlsCertificate, TlsPurpose};
pub use unsent::KeptVersion;

use crate::{AccountId, ClaimId, routing::Versioned};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How long the change feed waits for a change before it answers without one.
pub const FEED_WAIT_SECONDS: u64 = 20;
/// The header with a write's idempotency key, 1 to 128 visible ASCII characters. Repeated with the same key, a write is executed once.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";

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
pub struct ClaimBucket {
    pub bucket: String,
    pub account: AccountId,
}

/// The bucket name belongs to the account. Repeating a claim gives the same id while it is unsettled and after it is committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Claimed {
    pub claim: ClaimId,
}

/// The next changes after a version, in order. `reset` says that the feed no longer reaches back that far: fetch the
/// full table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Changes {
    pub reset: bool,
    pub changes: Vec<Versioned>,
    /// A recovery of the directory is waiting for cells, so the table may lack their accounts and buckets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_partial: bool,
}
