//! Typed reads of hosts and invitations, on any [`StateReader`].

use super::{get, parse_text_id, scan_prefix};
use crate::directory::{
    keys,
    record::hosts::{HostRecord, RemovedHost, RemovedRoles, WorkerRole},
};
use bulkhead_model::HostName;
use bulkhead_raft_store::{StateReader, StoreError};

pub fn host(view: &dyn StateReader, name: &HostName) -> Result<Option<HostRecord>, StoreError> {
    get(view, keys::META, &keys::host(name))
}

pub fn hosts(view: &dyn StateReader) -> Result<Vec<(HostName, HostRecord)>, StoreError> {
    scan_prefix(view, keys::HOST_PREFIX, |key_suffix| parse_text_id("a host", key_suffix))
}

/// Returns the host's role as a transfer worker, if its invitation gave it one.
pub fn worker_role(view: &dyn StateReader, name: &HostName) -> Result<Option<WorkerRole>, StoreError> {
    get(view, keys::META, &keys::worker_role(name))
}

pub fn removed_roles(view: &dyn StateReader, name: &HostName) -> Result<Option<RemovedRoles>, StoreError> {
    get(view, keys::META, &keys::removed_roles(name))
}

/// The removed host that had the token with this digest.
pub fn removed_host(view: &dyn StateReader, digest: &str) -> Result<Option<RemovedHost>, StoreError> {
    get(view, keys::META, &keys::removed_host(digest))
}

pub fn removed_hosts(view: &dyn StateReader) -> Result<Vec<(String, RemovedHost)>, StoreError> {
    scan_prefix(view, keys::REMOVED_HOST_PREFIX, |key_suffix| parse_text_id("a removed host", key_suffix))
}
