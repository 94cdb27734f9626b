//! Why a standby or a kept copy cannot be updated or deleted.

use crate::{
    directory::{
        Directory,
        reason::{Reason, ReasonKind},
    },
    upgrade,
};
use bulkhead_transfer::call::TransferFailure;

#[derive(Debug, thiserror::Error)]
pub enum CopyFailure {
    #[error(transparent)]
    Transfer(#[from] TransferFailure),
    #[error("a decision is needed: {0}")]
    DecisionNeeded(String),
    #[error("{0}")]
    UncopyableWrites(String),
}

impl CopyFailure {
    /// The reason to store in the copy's record.
    pub fn to_reason(&self, directory: &Directory) -> Reason {
        let kind = match self {
            Self::Transfer(_) => ReasonKind::Other,
            Self::DecisionNeeded(_) => ReasonKind::DecisionNeeded,
            Self::UncopyableWrites(_) => ReasonKind::UncopyableWrites,
        };
        upgrade::storable_reason(directory, Reason::new(kind, self.to_string()))
    }
}
