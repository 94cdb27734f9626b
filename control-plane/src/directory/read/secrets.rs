//! Reads the rotations of the fleet's secrets.

use super::get;
use crate::directory::{
    keys,
    record::secrets::{Rotation, SecretHistory},
};
use bulkhead_raft_store::{StateReader, StoreError};

pub fn history(view: &dyn StateReader) -> Result<SecretHistory, StoreError> {
    Ok(get(view, keys::META, keys::SECRET_HISTORY_KEY)?.unwrap_or_default())
}

/// Returns the rotation that is running.
pub fn rotation(view: &dyn StateReader) -> Result<Option<Rotation>, StoreError> {
    get(view, keys::META, keys::SECRET_ROTATION_KEY)
}
