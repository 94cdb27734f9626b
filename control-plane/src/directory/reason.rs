//! A stored message for the operator, together with the kind on which decisions are based.

use super::{
    format::{V1, V14},
    legacy,
};
use serde::{Deserialize, Serialize};

/// In a record or command that is not tagged, a field of this type needs `#[serde(with = "legacy::optional_reason")]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reason {
    pub text: String,
    /// `None` before directory format 14, and for fixed texts of no particular kind.
    pub stored_kind: Option<ReasonKind>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReasonKind {
    Other,
    /// A copy of an account is kept until an operator decides what to do with it.
    DecisionNeeded,
    /// The control plane has tried to copy every unsent write of a deposed cell, and only permanent failures remain.
    UncopyableWrites,
    /// An operation cannot continue.
    Blocked,
}

impl Reason {
    /// Pass the result through `upgrade::storable_reason` before proposing it.
    pub fn new(kind: ReasonKind, text: impl Into<String>) -> Self {
        Self { text: text.into(), stored_kind: Some(kind) }
    }

    pub fn kind(&self) -> ReasonKind {
        self.stored_kind.unwrap_or_else(|| legacy::reason_kind(&self.text))
    }

    /// The oldest version of the directory's format that can express `reason`.
    pub fn format_version(reason: Option<&Self>) -> u8 {
        if reason.is_some_and(|reason| reason.stored_kind.is_some()) { V14 } else { V1 }
    }
}

impl<T: Into<String>> From<T> for Reason {
    fn from(text: T) -> Self {
        Self { text: text.into(), stored_kind: None }
    }
}
