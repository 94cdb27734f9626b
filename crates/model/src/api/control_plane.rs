//! The part of the control plane's API (`/v1/...`, JSON, bearer token) that routers, cells and DNS servers use.
//!
//! The types that only operators need are in the crate `bulkhead-api`.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

mod acme;
mod damage;
mod dns;
mod replication_destinations;
mod resources;
mod settings;
mod standbys;
mod tls;
mod unsent_writes;

pub use acme::{AcmeState, ReplaceAcmeState};
pub use damage::DamagedObject;
pub use dns::{DnsChallenge, DnsZone};
pub use replication_destinations::{CheckReplicationDestination, DestinationCheckResult};
pub use resources::{Quota, Reservation, ResourceAmounts, ResourceKind};
pub use settings::ProcessSettings;
pub use standbys::UnsentChange;
pub use tls::{FleetProcess, ReportTlsCertificates, TlsCertificateInfo, TlsPurpose};
pub use unsent_writes::SavedUnsentVersion;

use crate::{AccountId, ClaimId, routing::VersionedChange};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How long a long poll for routing changes waits before it returns an empty response.
pub const ROUTING_LONG_POLL_SECONDS: u64 = 20;
/// The header with a write's idempotency key, 1 to 128 visible ASCII characters. A write that is retried with the same
/// key is executed only once.
pub const IDEMPOTENCY_KEY_HEADER: &str = "idempotency-key";
/// Before the control plane abandons unsent writes, it tries again to copy each of them.
const ABANDON_UNSENT_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

/// Returns how long clients and proxies must wait for a request whose duration depends on the amount of data. Returns
/// `None` for all other requests.
pub fn long_request_timeout(method: &str, path: &str) -> Option<Duration> {
    (method == "POST" && path.ends_with("/unsent/abandon")).then_some(ABANDON_UNSENT_TIMEOUT)
}

/// The state of an account.
///
/// ```text
///  Creating ─► Active ◄─► Suspended ◄─┐
///      │         └──────┬─────┘       │ undeleted to the state it had
///      │                ├─► Deleted ──┘
///      │                │      ▼
///      │                ├─► Purging
///      └────────────────┴─► Deleting ─► (gone)
/// ```
/// New states must be added at the end, because the order is part of a stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AccountState {
    Creating,
    Active,
    Deleting,
    /// The account's requests are rejected, and its data is kept.
    Suspended,
    /// The account's data is being deleted. The account itself is deleted afterwards.
    Purging,
    /// The account's requests are rejected, and it can be undeleted. After some days it is purged.
    Deleted,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ClaimBucket {
    pub bucket: String,
    pub account: AccountId,
}

/// Confirms that the bucket name belongs to the account. Retrying a claim returns the same id, both before and after
/// the claim is committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Claimed")]
pub struct ClaimResponse {
    pub claim: ClaimId,
}

/// The changes of the routing table after a given version, in order. If `needs_full_table` is true, the control plane
/// no longer has changes that old, and the caller must fetch the full table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Changes")]
pub struct RoutingChanges {
    #[serde(rename = "reset")]
    pub needs_full_table: bool,
    pub changes: Vec<VersionedChange>,
    /// Whether a recovery of the control plane's directory is still waiting for some cells, in which case the table may
    /// lack their accounts and buckets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_partial: bool,
}
