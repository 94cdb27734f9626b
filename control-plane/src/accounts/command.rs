//! The command that adds restrictions (records of withdrawn access) to the directory. Its stored format must not
//! change.

use crate::directory::{command::DirectoryCommand, format::V13};
use bulkhead_model::{AccountId, restrictions::Restrictions};
use serde::{Deserialize, Serialize};

/// Merges restrictions from a cell or a backup into those in the directory, and makes the directory's accounts, keys
/// and tokens comply with the result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeRestrictions {
    /// The account to which the restrictions apply, or `None` if they apply to the whole fleet.
    pub account: Option<AccountId>,
    pub restrictions: Restrictions,
    /// Whether the account's cell may be missing these restrictions.
    #[serde(rename = "needs_delivery")]
    pub must_send_to_cell: bool,
}

impl DirectoryCommand for MergeRestrictions {
    const TAG: Option<u32> = Some(67);

    fn min_format_version(&self) -> u8 {
        V13
    }

    fn name(&self) -> String {
        "MergeRestrictions".into()
    }
}
