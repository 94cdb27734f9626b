//! Usage reports of accounts: stored bytes over time, requests and traffic.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use crate::{AccountId, Timestamp, api::cell::UndoLogReach};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Requests the usage of a cell's accounts. `period_bounds` are the boundaries of consecutive periods, and must be
/// whole hours.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "AskUsage")]
pub struct UsageRequest {
    #[serde(rename = "bounds")]
    pub period_bounds: Vec<Timestamp>,
}

/// The length of a period.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "By")]
pub enum Granularity {
    Hour,
    Day,
    Month,
    /// One period that covers the whole time range.
    #[default]
    Total,
}

impl Granularity {
    pub fn name(self) -> &'static str {
        match self {
            Self::Hour => "hour",
            Self::Day => "day",
            Self::Month => "month",
            Self::Total => "total",
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UsageReport {
    /// The report is final up to this time. Requests in later hours may not have been counted yet.
    pub final_until: Timestamp,
    pub accounts: Vec<AccountUsageReport>,
}

/// The usage of an account, by bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "UsedAccount")]
pub struct AccountUsageReport {
    pub account_id: AccountId,
    pub display_name: String,
    /// Deleted buckets are included.
    pub buckets: Vec<BucketUsageReport>,
    /// The current contents of the account's queues, whatever the period. Absent if the account does not use queues.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queues: Option<QueueUsage>,
    /// The account's current size, whatever the period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "current")]
    pub current_size: Option<DataSize>,
    /// How far back the account can be rewound, whatever the period. Absent if it has no undo log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo_log: Option<UndoLogReach>,
}

/// The size of a bucket or an account, including old versions and unfinished uploads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Sizes")]
pub struct DataSize {
    /// The sum of the objects' sizes. Quotas and byte-hours count these bytes.
    pub logical_bytes: u64,
    /// Data that several objects share counts once. Redundancy and the undo log do not count.
    pub stored_bytes: u64,
}

/// The maximum that one bucket may store. The quota of its account applies as well.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct BucketQuota {
    /// Bytes of versions and parts, before deduplication.
    pub bytes: Option<u64>,
    /// Versions, including delete markers.
    pub objects: Option<u64>,
}

impl BucketQuota {
    /// No quota.
    pub const NONE: Self = Self { bytes: None, objects: None };
}

/// The messages in all queues of an account or a cell.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QueueUsage {
    pub messages: u64,
    pub bytes: u64,
    /// When the queues reach this size, new messages from clients are rejected. At twice this size, event notifications
    /// are dropped too.
    pub quota_bytes: u64,
}

impl QueueUsage {
    pub fn is_full(&self) -> bool {
        self.bytes >= self.quota_bytes.max(1)
    }
}

impl AccountUsageReport {
    /// Returns the total usage of all buckets in each period.
    pub fn totals_by_period(&self) -> Vec<PeriodUsage> {
        let mut sums: Vec<PeriodUsage> = Vec::new();
        for (i, period) in self.buckets.iter().flat_map(|bucket| bucket.periods.iter().enumerate()) {
            match sums.get_mut(i) {
                Some(sum) => sum.add(period),
                None => sums.push(*period),
            }
        }
        sums
    }
}

/// The usage of one bucket of an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "UsedBucket")]
pub struct BucketUsageReport {
    /// `null` for requests that refer to no bucket of the account.
    pub bucket: Option<String>,
    pub periods: Vec<PeriodUsage>,
    /// The bucket's current size. Absent if the bucket is deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "current")]
    pub current_size: Option<DataSize>,
    /// The bucket's current quota. Absent if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota: Option<BucketQuota>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "UsedPeriod")]
pub struct PeriodUsage {
    pub from: Timestamp,
    pub to: Timestamp,
    /// The stored bytes, summed over the hours of the period: 3 bytes for 2 hours are 6 byte-hours.
    pub byte_hours: u64,
    /// The stored bytes at the end of the period, or now if the period has not ended.
    pub bytes: u64,
    /// The number of versions, including delete markers.
    pub objects: u64,
    /// The number of noncurrent versions and delete markers among `objects`.
    #[serde(rename = "versions")]
    pub noncurrent_versions: u64,
    /// Unfinished uploads.
    pub uploads: u64,
    #[serde(flatten)]
    pub traffic: Traffic,
}

impl PeriodUsage {
    /// Adds the usage of another bucket in the same period.
    pub fn add(&mut self, other: &Self) {
        let Self { from: _, to: _, byte_hours, bytes, objects, noncurrent_versions, uploads, traffic } = other;
        for (sum, addend) in [
            (&mut self.byte_hours, byte_hours),
            (&mut self.bytes, bytes),
            (&mut self.objects, objects),
            (&mut self.noncurrent_versions, noncurrent_versions),
            (&mut self.uploads, uploads),
        ] {
            *sum = sum.saturating_add(*addend);
        }

        self.traffic.add(traffic);
    }

    /// Whether nothing was stored or requested.
    pub fn is_empty(&self) -> bool {
        let Self { from: _, to: _, byte_hours, bytes, objects, noncurrent_versions: _, uploads, traffic } = self;
        (*byte_hours, *bytes, *objects, *uploads) == (0, 0, 0, 0) && *traffic == Traffic::default()
    }
}

/// Completed requests, and the bytes of their bodies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Traffic {
    pub reads: u64,
    pub writes: u64,
    pub lists: u64,
    pub deletes: u64,
    /// Requests that returned an error. They are also counted in `reads`, `writes`, `lists` or `deletes`.
    pub errors: u64,
    /// The errors that were caused by the cell, and not by the client or a limit.
    #[serde(rename = "faults")]
    pub server_errors: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
}

impl Traffic {
    /// Returns the total number of requests.
    pub fn requests(&self) -> u64 {
        self.reads.saturating_add(self.writes).saturating_add(self.lists).saturating_add(self.deletes)
    }

    pub fn add(&mut self, other: &Self) {
        let Self { reads, writes, lists, deletes, errors, server_errors, bytes_in, bytes_out } = other;
        for (sum, addend) in [
            (&mut self.reads, reads),
            (&mut self.writes, writes),
            (&mut self.lists, lists),
            (&mut self.deletes, deletes),
            (&mut self.errors, errors),
            (&mut self.server_errors, server_errors),
            (&mut self.bytes_in, bytes_in),
            (&mut self.bytes_out, bytes_out),
        ] {
            *sum = sum.saturating_add(*addend);
        }
    }
}
