//! The usage of accounts, their secrets, and their claims of bucket names.

use crate::{AccountId, ClaimId, EffectiveLimits, Epoch};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The amount of data that an account stores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AccountUsage {
    pub account: AccountId,
    pub display_name: String,
    pub epoch: Epoch,
    pub buckets: u64,
    pub objects: u64,
    pub bytes: u64,
    /// The limits in force, including the cell's defaults.
    pub limits: EffectiveLimits,
    pub limits_version: u64,
    /// Messages that wait for a consumer or a webhook. Absent if the account does not use queues.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub messages: Option<u64>,
}

/// A secret access key in plaintext. The cell encrypts it before it is stored or replicated.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "PutKey")]
pub struct PlaintextSecretKey {
    pub secret_access_key: String,
}

impl std::fmt::Debug for PlaintextSecretKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PlaintextSecretKey { secret_access_key: <redacted> }")
    }
}

/// Queries whether a bucket was created under a claim (an account's numbered reservation of a bucket name) that was
/// never confirmed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "SettleClaim")]
pub struct ResolveClaim {
    pub bucket: String,
    pub account: AccountId,
    pub claim: ClaimId,
}

/// The response to a [`ResolveClaim`]. After `BucketAbsent`, a `CreateBucket` that still carries this claim (or an
/// older one) is permanently rejected, so the name may be released.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ClaimSettled")]
pub enum ClaimOutcome {
    #[serde(rename = "exists")]
    BucketExists,
    #[serde(rename = "absent")]
    BucketAbsent,
}

/// Replaces the cell's transfer key, and encrypts the secrets of a page of accounts with the current cell key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotateCellSecrets {
    /// Identifies the rotation. The transfer key is replaced once for each.
    pub rotation: u64,
    pub after: Option<AccountId>,
}
