//! Ownership of bucket names. The namespace is global: a name is claimed here before the bucket is created in a cell.
//!
//! A claim makes a free name pending. It is committed once the cell has the bucket, and is released when the bucket is
//! deleted. A pending claim is also released once the cell confirms that it has no bucket under that claim and will
//! never create one.
//!
//! Invariant: from a claim until the decision to release it, no other account gets the name. A release identifies its
//! claim, so a late release never frees a later claim. The cell fences a claim (rejects any later use of it) before the
//! claim is released.

#[cfg(test)]
mod model;

use crate::directory::record::BucketRecord;
use bulkhead_model::{AccountId, ClaimId};

/// The account and the claim that hold a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClaimHolder {
    pub account: AccountId,
    pub claim: ClaimId,
}

/// The directory's decision on a request to claim a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimDecision {
    /// The name was free; the account gets it under a new claim.
    Granted,
    /// The account has the name already, under this claim.
    AlreadyOwned(ClaimId),
    /// Another account has the name.
    Taken,
}

/// Evaluates a claim of a name by `account`.
pub fn evaluate_claim(holder: Option<ClaimHolder>, account: AccountId) -> ClaimDecision {
    match holder {
        None => ClaimDecision::Granted,
        Some(holder) if holder.account == account => ClaimDecision::AlreadyOwned(holder.claim),
        Some(_) => ClaimDecision::Taken,
    }
}

/// Whether a commit or release of `claim` applies to the name's present holder.
pub fn is_current_claim(holder: Option<ClaimHolder>, claim: ClaimId) -> bool {
    holder.is_some_and(|holder| holder.claim == claim)
}

impl BucketRecord {
    /// The account and the claim that hold the name.
    pub fn holder(&self) -> ClaimHolder {
        ClaimHolder { account: self.account, claim: self.claim }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::tests::account_id;

    #[test]
    fn name_is_granted_once_and_reclaim_returns_the_same_claim() {
        let holder = Some(ClaimHolder { account: account_id(1), claim: ClaimId(7) });
        assert_eq!(evaluate_claim(None, account_id(1)), ClaimDecision::Granted);
        assert_eq!(evaluate_claim(holder, account_id(1)), ClaimDecision::AlreadyOwned(ClaimId(7)));
        assert_eq!(evaluate_claim(holder, account_id(2)), ClaimDecision::Taken);
    }

    #[test]
    fn late_message_about_an_earlier_claim_is_ignored() {
        let holder = Some(ClaimHolder { account: account_id(1), claim: ClaimId(7) });
        assert!(is_current_claim(holder, ClaimId(7)));
        assert!(!is_current_claim(holder, ClaimId(6)));
        assert!(!is_current_claim(None, ClaimId(7)));
    }
}
