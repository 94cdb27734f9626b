//! Reads host invitations from the directory.

use super::record::Invitation;
use crate::directory::{
    keys,
    read::{get, parse_text_id, scan_prefix},
};
use bulkhead_raft_store::{StateReader, StoreError};

pub fn invitation(view: &dyn StateReader, digest: &str) -> Result<Option<Invitation>, StoreError> {
    get(view, keys::META, &keys::invitation(digest))
}

/// Returns all invitations, each with the digest of its token.
pub fn invitations(view: &dyn StateReader) -> Result<Vec<(String, Invitation)>, StoreError> {
    scan_prefix(view, keys::INVITATION_PREFIX, |key_suffix| parse_text_id("an invitation", key_suffix))
}
