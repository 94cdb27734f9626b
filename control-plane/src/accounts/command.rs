//! The commands that add restrictions (records of withdrawn access) and the ids of custom access keys to the directory.
//! Their stored formats must not change.

use crate::directory::{command::DirectoryCommand, record::key_claims::KeyClaim};
use bulkhead_model::{AccessKeyId, AccountId, restrictions::Restrictions};
use serde::{Deserialize, Serialize};

/// Merges restrictions from a cell or a backup into those in the directory, and makes the directory's accounts, keys
/// and tokens comply with the result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeRestrictions {
    /// The account to which the restrictions apply, or `None` if they apply to the whole fleet.
    pub account: Option<AccountId>,
    pub restrictions: Restrictions,
    /// Whether the account's cell may be missing these restrictions.
    pub must_send_to_cell: bool,
}

impl DirectoryCommand for MergeRestrictions {
    const TAG: Option<u32> = Some(67);

    fn name(&self) -> String {
        "MergeRestrictions".into()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CustomKeyCommand {
    /// Reserves a key id for an account, or renews its claim. Rejected if another account has a claim.
    ClaimKeyId { routing_id: AccessKeyId, claim: KeyClaim },
    /// Removes a claim, unless it has changed.
    ReleaseKeyId { routing_id: AccessKeyId, claim: KeyClaim },
    /// Activates a new account whose first key is a custom key, and drops the key id that was generated for it.
    #[serde(rename = "ActivateAccount")]
    ActivateWithCustomKey { account: AccountId, unused_key: AccessKeyId },
}

impl DirectoryCommand for CustomKeyCommand {
    const TAG: Option<u32> = Some(76);
}
