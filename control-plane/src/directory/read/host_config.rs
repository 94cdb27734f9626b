//! Reads the configuration that all hosts share.

use super::get;
use crate::directory::{
    keys,
    record::host_config::{EncryptedHostConfig, HostConfigChangedAt},
};
use bulkhead_model::Timestamp;
use bulkhead_raft_store::{StateReader, StoreError};

/// Returns `None` if the hosts have never been configured.
pub fn changed_at(view: &dyn StateReader) -> Result<Option<Timestamp>, StoreError> {
    Ok(get::<HostConfigChangedAt>(view, keys::META, keys::HOST_CONFIG_CHANGED_KEY)?.map(|record| record.0))
}

pub fn encrypted(view: &dyn StateReader) -> Result<Option<EncryptedHostConfig>, StoreError> {
    get(view, keys::META, keys::HOST_CONFIG_KEY)
}
