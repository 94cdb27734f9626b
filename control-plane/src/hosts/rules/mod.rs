//! Pure rules for invitations, roles, replacements and the members of the control plane.

pub mod membership;
pub mod replacement;
pub mod roles;
pub mod standalone;
#[cfg(test)]
mod tests;

use super::record::Invitation;
use crate::provision::hosts::rules::INVITATION_USED_MESSAGE;
use bulkhead_model::{Timestamp, clock::is_far_ahead};
use std::time::Duration;

/// Whether an invitation with this expiry was created by a clock that was ahead, and so would last too long.
pub fn is_from_future(expires_at: Timestamp, now: Timestamp) -> bool {
    is_far_ahead(expires_at, now.plus(Duration::from_secs(crate::limits::hosts::INVITATION_SECONDS_MAX)))
}

/// Returns the invitation if the machine whose host token has the digest `token_digest` may use it.
///
/// # Errors
/// Returns the reason if the invitation is unknown, already used or expired.
pub fn check_invitation(
    invitation: Option<Invitation>,
    token_digest: Option<&str>,
    now: Timestamp,
) -> Result<Invitation, String> {
    let advice = "create a new token with `bulkhead host invite`";
    match invitation {
        None => Err(format!("unknown invitation token; check that you copied the whole line, or {advice}")),
        Some(invitation)
            if invitation.used_by.as_deref().is_some_and(|used_by_digest| Some(used_by_digest) != token_digest) =>
        {
            Err(INVITATION_USED_MESSAGE.into())
        }
        Some(invitation) if invitation.expires_at < now => Err(format!(
            "this token expired at {}; {advice}",
            crate::directory::rules::cell::format_time(invitation.expires_at)
        )),
        Some(invitation) => Ok(invitation),
    }
}
