//! The call that finds the object locks (retention periods and legal holds) that prevent the deletion of an account's
//! data.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use crate::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Searches an account's versions for locks. One response covers a limited number of versions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FindLocks {
    /// To continue a search, the `next` value of the previous response.
    #[serde(default)]
    pub after: Option<String>,
}

/// The locks that currently protect an account's versions, among those searched so far.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AccountLocks {
    /// When the last retention in mode `COMPLIANCE` ends.
    pub compliance_until: Option<Timestamp>,
    /// When the last retention in mode `GOVERNANCE` ends.
    pub governance_until: Option<Timestamp>,
    /// Versions with a legal hold.
    pub legal_holds: u64,
    /// Where the search continues; `None` when it is complete.
    pub next: Option<String>,
}

impl AccountLocks {
    /// Adds the next response of the same search.
    #[must_use]
    pub fn merge(self, next: Self) -> Self {
        Self {
            compliance_until: self.compliance_until.max(next.compliance_until),
            governance_until: self.governance_until.max(next.governance_until),
            legal_holds: self.legal_holds + next.legal_holds,
            next: next.next,
        }
    }
}
