//! Requests of tenants that changed something, as the journals of nodes have them.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

use crate::{AccessKeyId, AccountId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Changes in one answer.
pub const CHANGES_PER_ANSWER: usize = 500;

/// One change. Nodes store it as a line of JSON, so new fields need defaults.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Change {
    pub at: Timestamp,
    pub request_id: String,
    /// The account whose data or users were changed.
    pub account: AccountId,
    /// The caller's ARN, or `anonymous`.
    pub who: String,
    /// If the session began with an identity token, the token's issuer, subject, and email address or user name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub person: Option<String>,
    /// Absent for temporary credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access_key_id: Option<AccessKeyId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The call of S3, IAM or STS.
    pub action: String,
    /// The bucket, or the users, groups, roles and policies that the request names.
    pub target: String,
    /// The object's key, if the setting `cell.audit-object-keys` allows it or it was asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object: Option<String>,
    /// A keyed hash of the object's key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object_hash: Option<String>,
    /// The request failed or its client left, but it may have been executed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub uncertain: bool,
}

/// Which changes are wanted. `None` stands for all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FindChanges {
    pub from: Option<Timestamp>,
    /// Not included.
    pub to: Option<Timestamp>,
    pub account: Option<AccountId>,
    /// A part of the caller's ARN or of [`Change::person`], its access key id, or its address.
    pub who: Option<String>,
    /// A part of the action's name, in any case.
    pub what: Option<String>,
    pub bucket: Option<String>,
    pub object: Option<String>,
}

/// The newest changes that match, in the order of their time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FoundChanges {
    pub changes: Vec<Change>,
    /// Set if the search ended early: ask again with this as `to`.
    pub more_before: Option<Timestamp>,
    /// Why changes may be missing, such as a node that does not answer.
    pub gaps: Vec<String>,
}

impl FoundChanges {
    /// Adds the result of another search, and keeps the newest changes. Those of one millisecond stay together, so that the next page loses none.
    pub fn merge(&mut self, other: Self) {
        self.changes.extend(other.changes);
        self.gaps.extend(other.gaps);
        self.changes.sort_by_key(|change| change.at);
        let surplus = self.changes.len().saturating_sub(CHANGES_PER_ANSWER);
        let cut = self.changes.get(surplus).filter(|_| surplus > 0).map(|first| first.at);
        self.more_before = self.more_before.max(other.more_before).max(cut);
        self.changes.retain(|change| Some(change.at) >= self.more_before);
    }
}
