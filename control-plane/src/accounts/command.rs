//! The command that adds restrictions to the directory. The format is frozen.

use crate::directory::{command::CommandSet, format::V13};
use bulkhead_model::{AccountId, restrictions::Restrictions};
use serde::{Deserialize, Serialize};

/// Merges restrictions from a cell or a backup, and makes the directory's records comply with the result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeRestrictions {
    /// `None` for the fleet.
    pub account: Option<AccountId>,
    pub restrictions: Restrictions,
    /// Whether the account's cell may lack them.
    pub needs_delivery: bool,
}

impl CommandSet for MergeRestrictions {
    const TAG: Option<u32> = Some(67);

    fn version(&self) -> u8 {
        V13
    }

    fn name(&self) -> String {
        "MergeRestrictions".into()
    }
}
