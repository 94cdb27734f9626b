//! Service level objectives: how much of its error budgets a cell or an account has left, and what used them.

use bulkhead_model::{AccountId, CellId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SloReport {
    pub from: Timestamp,
    pub to: Timestamp,
    pub cells: Vec<CellSlo>,
    /// Set if an account was asked for. `cells` has its cell then.
    pub account: Option<AccountSlo>,
}

/// What the probes of a cell have found.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CellSlo {
    pub cell: CellId,
    /// The last recorded probe; `null` if there was none.
    pub probed_at: Option<Timestamp>,
    /// Requests that failed.
    pub availability: Budget,
    /// Successful requests that took longer than the blueprint's p99.
    pub latency: Budget,
    /// The oldest first.
    pub breaches: Vec<Breach>,
}

/// The account's own requests, as far as they reached its cell.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AccountSlo {
    pub account_id: AccountId,
    pub display_name: String,
    pub availability: Budget,
}

/// The error budget of one objective.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Budget {
    /// The share of requests that may be bad.
    pub allowed: f64,
    pub requests: u64,
    pub bad: u64,
    /// 1 if none of it is used, negative if it is overdrawn; `null` without requests.
    pub left: Option<f64>,
}

impl Budget {
    pub fn new(allowed_per_million: u64, requests: u64, bad: u64) -> Self {
        let allowed = allowed_per_million as f64 / 1e6;
        Self { allowed, requests, bad, left: (requests > 0).then(|| 1.0 - bad as f64 / (allowed * requests as f64)) }
    }
}

/// A time in which every round of probes had a failed or slow request. The directory stores it in this form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Breach {
    pub from: Timestamp,
    pub to: Timestamp,
    pub failed: u64,
    pub slow: u64,
    /// A probe's error, or the time of a slow request.
    pub symptom: String,
    /// The worst problem that `bulkhead health` showed for the cell or a router.
    pub cause: Option<String>,
}
