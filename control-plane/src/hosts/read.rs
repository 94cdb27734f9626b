//! Reads invitations.

use super::record::Invitation;
use crate::directory::{
    keys,
    read::{get, text_id, within},
};
use bulkhead_replica::{Reader, StoreError};

pub fn invitation(view: &dyn Reader, digest: &str) -> Result<Option<Invitation>, StoreError> {
    get(view, keys::META, &keys::invitation(digest))
}

/// Each with the digest of its token.
pub fn invitations(view: &dyn Reader) -> Result<Vec<(String, Invitation)>, StoreError> {
    within(view, keys::INVITATIONS, |rest| text_id("an invitation", rest))
}
