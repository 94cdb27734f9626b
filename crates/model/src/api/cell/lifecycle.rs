//! The results of applying S3 lifecycle rules in a cell. A *pass* is the daily run of all rules.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use crate::{AccountId, NodeId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The maximum number of rules in one response. A bucket whose rules have not been applied yet counts as one.
pub const RULES_PER_RESPONSE_MAX: usize = 10_000;

/// The lifecycle rules of a cell's buckets, and their results in the last pass.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellLifecycle {
    /// The running or last pass; `None` before the first.
    pub pass: Option<LifecyclePass>,
    /// The buckets with rules, the oldest first.
    pub buckets: Vec<BucketLifecycle>,
    /// The number of newer buckets with rules that are omitted, because a response has at most
    /// [`RULES_PER_RESPONSE_MAX`] rules.
    #[serde(rename = "left_out")]
    pub omitted_buckets: u64,
}

/// The daily run of all lifecycle rules in a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LifecyclePass {
    #[serde(rename = "began")]
    pub started_at: Timestamp,
    /// The node that runs the pass.
    pub node: NodeId,
    /// The pass is not complete. Another node continues it if this one does not report for five minutes.
    pub running: bool,
    /// When the node last reported its progress.
    #[serde(rename = "reported")]
    pub reported_at: Timestamp,
}

/// The results of the last pass in one bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BucketLifecycle {
    pub bucket: String,
    pub account: AccountId,
    /// `None` if no pass has reached the bucket since its rules were set.
    #[serde(rename = "began")]
    pub started_at: Option<Timestamp>,
    #[serde(rename = "ended")]
    pub finished_at: Option<Timestamp>,
    /// Empty if no pass has reached the bucket since its rules were set.
    pub rules: Vec<RuleOutcome>,
}

/// The results of one rule in the last pass.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RuleOutcome {
    pub rule: String,
    /// The number of versions, delete markers and uploads that match the rule, whether or not they have expired.
    pub examined: u64,
    pub expired: u64,
    pub freed_bytes: u64,
    /// The number that have expired but are protected by object lock.
    pub locked: u64,
    /// The number that have expired but whose deletion the cell did not confirm. The next pass retries them.
    #[serde(rename = "left")]
    pub unconfirmed_deletions: u64,
}
