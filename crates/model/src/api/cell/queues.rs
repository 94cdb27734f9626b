//! The state of a cell's message queues, for `bulkhead health`.

use crate::{AccountId, Timestamp, api::usage::QueueUsage};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The result of one pass over all queues of a cell.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "QueueSurvey")]
pub struct QueueScanResult {
    /// The usage of all queues, including those in standbys and other copies of accounts.
    pub usage: QueueUsage,
    /// Some of the problems of the accounts that the cell serves.
    pub problems: Vec<QueueProblem>,
    /// The number of accounts with full queues that are not listed in `problems`. `omitted_loss_reports` is the same
    /// for reports of dropped or expired messages.
    #[serde(rename = "more_full")]
    pub omitted_full_accounts: u64,
    #[serde(rename = "more_losses")]
    pub omitted_loss_reports: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QueueProblem {
    pub account: AccountId,
    /// Empty if the queue or topic does not exist.
    pub queue: String,
    #[serde(rename = "fault")]
    pub kind: QueueProblemKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "QueueFault")]
pub enum QueueProblemKind {
    /// The account has reached its quota, and this is its largest queue.
    Full(QueueUsage),
    /// Messages were dropped recently. `total` includes earlier ones.
    Dropped {
        total: u64,
        #[serde(rename = "last")]
        last_at: Timestamp,
    },
    /// Messages expired recently before a webhook accepted them.
    Expired {
        total: u64,
        #[serde(rename = "last")]
        last_at: Timestamp,
    },
}
