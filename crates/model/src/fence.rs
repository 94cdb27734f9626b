//! The rules for the fence that a cell keeps for each bucket name. A claim is a numbered reservation of the name, and
//! the fence is the highest abandoned claim. Claims up to the fence can no longer create the bucket.
//!
//! Invariant: a fence never decreases, so a rejected claim stays rejected.

use crate::ClaimId;

/// Whether `claim` may create the bucket if all claims up to `fence` were abandoned.
pub fn allows_claim(fence: Option<ClaimId>, claim: ClaimId) -> bool {
    fence.is_none_or(|fence| claim > fence)
}

/// Returns the fence after `claim` is also abandoned.
pub fn raise(fence: Option<ClaimId>, claim: ClaimId) -> ClaimId {
    fence.map_or(claim, |fence| fence.max(claim))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_up_to_the_fence_are_rejected() {
        assert!(allows_claim(None, ClaimId(1)));
        for (claim, is_allowed) in [(4, false), (5, false), (6, true)] {
            assert_eq!(allows_claim(Some(ClaimId(5)), ClaimId(claim)), is_allowed, "{claim}");
        }
    }

    #[test]
    fn fence_never_decreases() {
        assert_eq!(raise(None, ClaimId(3)), ClaimId(3));
        assert_eq!(raise(Some(ClaimId(5)), ClaimId(3)), ClaimId(5));
        assert_eq!(raise(Some(ClaimId(5)), ClaimId(8)), ClaimId(8));
    }
}
