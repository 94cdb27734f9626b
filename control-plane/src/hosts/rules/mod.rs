//! Whether an invitation may be used, and which blueprint fits the hosts. Pure.

pub mod fit;

use super::record::Invitation;
use crate::provision::hosts::rules::USED;
use bulkhead_model::Timestamp;

/// An invitation, if the machine with this token may use it.
///
/// # Errors
/// Why it may not.
pub fn usable(
    invitation: Option<Invitation>,
    token_digest: Option<&str>,
    now: Timestamp,
) -> Result<Invitation, String> {
    let another = "create a new token with `bulkhead host invite`";
    match invitation {
        None => Err(format!("unknown invitation token; check that you copied the whole line, or {another}")),
        Some(known) if known.used_by.as_deref().is_some_and(|by| Some(by) != token_digest) => Err(USED.into()),
        Some(known) if known.expires < now => {
            Err(format!("this token expired at {}; {another}", crate::directory::rules::cell::time(known.expires)))
        }
        Some(known) => Ok(known),
    }
}
