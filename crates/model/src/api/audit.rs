//! Audit records of tenant requests that changed something, as stored in each node's request journal.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use crate::{AccessKeyId, AccountId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The maximum number of audit records in one response.
pub const AUDIT_CHANGES_PER_RESPONSE_MAX: usize = 500;

/// The audit record of one request that changed something. Nodes store it as a line of JSON, so new fields need
/// defaults.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Change")]
pub struct AuditedChange {
    pub at: Timestamp,
    pub request_id: String,
    /// The account whose data or users were changed.
    pub account: AccountId,
    /// The caller's ARN, or `anonymous`.
    #[serde(rename = "who")]
    pub caller: String,
    /// If the session was started with an OIDC identity token: the token's issuer, subject, and email address or user
    /// name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "person")]
    pub oidc_identity: Option<String>,
    /// Absent for temporary credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access_key_id: Option<AccessKeyId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "address")]
    pub client_address: Option<String>,
    /// The name of the S3, IAM or STS operation.
    pub action: String,
    /// The bucket, or the users, groups, roles and policies that the request refers to.
    pub target: String,
    /// The object's key, if the setting `cell.audit-object-keys` allows recording it or the search specified it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "object")]
    pub object_key: Option<String>,
    /// A keyed hash of the object's key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "object_hash")]
    pub object_key_hash: Option<String>,
    /// The request failed or its client disconnected, but it may have been executed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "uncertain")]
    pub is_outcome_unknown: bool,
}

/// The filter of a search for changes. A field that is `None` matches all changes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditQuery {
    pub from: Option<Timestamp>,
    /// The end of the time range, exclusive.
    pub to: Option<Timestamp>,
    pub account: Option<AccountId>,
    /// A substring of the caller's ARN or of [`AuditedChange::oidc_identity`], or the caller's access key id or
    /// address.
    #[serde(rename = "who")]
    pub caller: Option<String>,
    /// A case-insensitive substring of the action's name.
    #[serde(rename = "what")]
    pub action: Option<String>,
    pub bucket: Option<String>,
    pub object: Option<String>,
}

/// The newest changes that match a search, sorted by time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "FoundChanges")]
pub struct AuditQueryResult {
    pub changes: Vec<AuditedChange>,
    /// Set if more changes may match. To get them, repeat the search with this time as `to`.
    #[serde(rename = "more_before")]
    pub next_page_before: Option<Timestamp>,
    /// The reasons why changes may be missing, such as a node that does not respond.
    #[serde(rename = "gaps")]
    pub gap_reasons: Vec<String>,
}

impl AuditQueryResult {
    /// Merges the result of another search, keeping the newest changes. Changes with the same timestamp are kept or
    /// dropped together, so that the next page misses none.
    pub fn merge(&mut self, other: Self) {
        self.changes.extend(other.changes);
        self.gap_reasons.extend(other.gap_reasons);
        self.changes.sort_by_key(|change| change.at);
        let surplus = self.changes.len().saturating_sub(AUDIT_CHANGES_PER_RESPONSE_MAX);
        let cutoff = self.changes.get(surplus).filter(|_| surplus > 0).map(|first| first.at);
        self.next_page_before = self.next_page_before.max(other.next_page_before).max(cutoff);
        self.changes.retain(|change| Some(change.at) >= self.next_page_before);
    }
}
