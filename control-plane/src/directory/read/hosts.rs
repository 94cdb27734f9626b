//! Typed reads of hosts and invitations, on any [`Reader`].

use super::{get, text_id, within};
use crate::directory::{
    keys,
    record::hosts::{HostRecord, RemovedHost, WorkerRole},
};
use bulkhead_model::HostName;
use bulkhead_replica::{Reader, StoreError};

pub fn host(view: &dyn Reader, name: &HostName) -> Result<Option<HostRecord>, StoreError> {
    get(view, keys::META, &keys::host(name))
}

pub fn hosts(view: &dyn Reader) -> Result<Vec<(HostName, HostRecord)>, StoreError> {
    within(view, keys::HOSTS, |rest| text_id("a host", rest))
}

/// The worker role from a host's invitation.
pub fn worker_role(view: &dyn Reader, name: &HostName) -> Result<Option<WorkerRole>, StoreError> {
    get(view, keys::META, &keys::worker_role(name))
}

/// The removed host that had the token with this digest.
pub fn removed(view: &dyn Reader, digest: &str) -> Result<Option<RemovedHost>, StoreError> {
    get(view, keys::META, &keys::removed_host(digest))
}

pub fn all_removed(view: &dyn Reader) -> Result<Vec<(String, RemovedHost)>, StoreError> {
    within(view, keys::REMOVED_HOSTS, |rest| text_id("a removed host", rest))
}
