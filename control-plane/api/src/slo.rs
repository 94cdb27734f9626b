//! Service level objectives: the remaining error budgets of a cell or an account, and the breaches that consumed them.

use bulkhead_model::{AccountId, CellId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SloReport {
    pub from: Timestamp,
    pub to: Timestamp,
    pub cells: Vec<CellSlo>,
    /// Set if the report was requested for an account. In that case, `cells` contains the account's cell.
    pub account: Option<AccountSlo>,
}

/// The probe results of a cell.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CellSlo {
    pub cell: CellId,
    /// The last recorded probe; `null` if there was none.
    pub probed_at: Option<Timestamp>,
    /// The budget for failed requests.
    pub availability: ErrorBudget,
    /// The budget for successful requests that took longer than the blueprint's p99.
    pub latency: ErrorBudget,
    /// The breaches, oldest first.
    pub breaches: Vec<SloBreach>,
}

/// The availability of an account's own requests. Only requests that reached its cell are counted.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AccountSlo {
    pub account_id: AccountId,
    pub display_name: String,
    pub availability: ErrorBudget,
}

/// The error budget of one objective.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Budget")]
pub struct ErrorBudget {
    /// The fraction of requests that may miss the objective by failing or being too slow.
    #[serde(rename = "allowed")]
    pub allowed_fraction: f64,
    pub requests: u64,
    #[serde(rename = "bad")]
    pub failed_or_slow: u64,
    /// The remaining fraction of the budget: 1 if it is unused, negative if it is exceeded, and `null` if there were no
    /// requests.
    #[serde(rename = "left")]
    pub remaining_fraction: Option<f64>,
}

impl ErrorBudget {
    pub fn new(allowed_per_million: u64, requests: u64, failed_or_slow: u64) -> Self {
        let allowed_fraction = allowed_per_million as f64 / 1e6;
        Self {
            allowed_fraction,
            requests,
            failed_or_slow,
            remaining_fraction: (requests > 0)
                .then(|| 1.0 - failed_or_slow as f64 / (allowed_fraction * requests as f64)),
        }
    }
}

/// A period in which every round of probes had a failed or slow request. The directory stores this type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Breach")]
pub struct SloBreach {
    pub from: Timestamp,
    pub to: Timestamp,
    pub failed: u64,
    pub slow: u64,
    /// A probe's error, or the duration of a slow request.
    pub symptom: String,
    /// The worst problem that `bulkhead health` showed for the cell or a router.
    pub cause: Option<String>,
}
