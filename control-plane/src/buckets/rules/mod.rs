//! Ownership of bucket names. The namespace is global: a name is claimed here before the bucket is created in a cell.
//!
//! ```text
//!  (free) ─► Pending ─► Committed ─► (free)
//!               └──────────────────────┘  settled: the cell has no bucket under this claim and never will
//! ```
//! Invariant: from a claim until the decision to release it, no other account gets the name. A release names its claim, so a late release never frees
//! a later claim. The cell fences a claim before it is released.

#[cfg(test)]
mod model;

use crate::directory::record::Bucket;
use bulkhead_model::{AccountId, ClaimId};

/// The account and the claim that hold a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClaimHolder {
    pub account: AccountId,
    pub claim: ClaimId,
}

/// The answer to a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The name was free; the account gets it under a new claim.
    Granted,
    /// The account has the name already, under this claim.
    Repeated(ClaimId),
    /// Another account has the name.
    Taken,
}

/// Decides a claim of a name by `account`.
pub fn claim(held: Option<ClaimHolder>, account: AccountId) -> Verdict {
    match held {
        None => Verdict::Granted,
        Some(held) if held.account == account => Verdict::Repeated(held.claim),
        Some(_) => Verdict::Taken,
    }
}

/// Whether a commit or release of `claim` applies to the name's present holder.
pub fn concerns(held: Option<ClaimHolder>, claim: ClaimId) -> bool {
    held.is_some_and(|held| held.claim == claim)
}

impl Bucket {
    /// The account and the claim that hold the name.
    pub fn held(&self) -> ClaimHolder {
        ClaimHolder { account: self.account, claim: self.claim }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(n: u64) -> AccountId {
        AccountId::new(AccountId::FIRST + n).expect("in range")
    }

    #[test]
    fn a_name_is_granted_once_and_repeated_to_its_holder() {
        let held = Some(ClaimHolder { account: account(1), claim: ClaimId(7) });
        assert_eq!(claim(None, account(1)), Verdict::Granted);
        assert_eq!(claim(held, account(1)), Verdict::Repeated(ClaimId(7)));
        assert_eq!(claim(held, account(2)), Verdict::Taken);
    }

    #[test]
    fn a_late_message_about_an_earlier_claim_concerns_nobody() {
        let held = Some(ClaimHolder { account: account(1), claim: ClaimId(7) });
        assert!(concerns(held, ClaimId(7)));
        assert!(!concerns(held, ClaimId(6)));
        assert!(!concerns(None, ClaimId(7)));
    }
}
