//! Typed reads of hosts and invitations, on any [`StateReader`].

use super::{get, is_token_revoked, parse_text_id, restrictions, scan_prefix};
use crate::directory::{
    keys,
    record::enrolled_keys::EnrolledKey,
    record::hosts::{HighestRetiredNodeId, HostRecord, HostReplacement, RemovedHost, RemovedRoles, WorkerRole},
};
use bulkhead_model::{HostName, NodeId, restrictions::Restriction};
use bulkhead_raft_store::{StateReader, StoreError};

pub fn host(view: &dyn StateReader, name: &HostName) -> Result<Option<HostRecord>, StoreError> {
    get(view, keys::META, &keys::host(name))
}

pub fn hosts(view: &dyn StateReader) -> Result<Vec<(HostName, HostRecord)>, StoreError> {
    scan_prefix(view, keys::HOST_PREFIX, |key_suffix| parse_text_id("a host", key_suffix))
}

/// Returns the standalone server from which the fleet started, until it is removed.
pub fn standalone_server(view: &dyn StateReader) -> Result<Option<(HostName, HostRecord)>, StoreError> {
    Ok(hosts(view)?.into_iter().find(|(_, record)| record.is_standalone()))
}

/// Returns the host's role as a transfer worker, if it was given that role.
pub fn worker_role(view: &dyn StateReader, name: &HostName) -> Result<Option<WorkerRole>, StoreError> {
    get(view, keys::META, &keys::worker_role(name))
}

pub fn removed_roles(view: &dyn StateReader, name: &HostName) -> Result<Option<RemovedRoles>, StoreError> {
    get(view, keys::META, &keys::removed_roles(name))
}

pub fn all_removed_roles(view: &dyn StateReader) -> Result<Vec<(HostName, RemovedRoles)>, StoreError> {
    scan_prefix(view, keys::REMOVED_ROLES_PREFIX, |key_suffix| parse_text_id("a host", key_suffix))
}

pub fn highest_retired_node_id(view: &dyn StateReader) -> Result<Option<NodeId>, StoreError> {
    Ok(get::<HighestRetiredNodeId>(view, keys::META, keys::RETIRED_NODE_ID_KEY)?.map(|record| record.0))
}

pub fn replacement(view: &dyn StateReader, name: &HostName) -> Result<Option<HostReplacement>, StoreError> {
    get(view, keys::META, &keys::host_replacement(name))
}

/// Returns all replacements, each with the name of the old host.
pub fn replacements(view: &dyn StateReader) -> Result<Vec<(HostName, HostReplacement)>, StoreError> {
    scan_prefix(view, keys::HOST_REPLACEMENT_PREFIX, |key_suffix| parse_text_id("a host", key_suffix))
}

/// Returns the names of the old and the new host of each replacement whose new host has joined and still exists.
pub fn running_replacements(view: &dyn StateReader) -> Result<Vec<(HostName, HostName)>, StoreError> {
    let mut names = Vec::new();
    for (old, replacement) in replacements(view)? {
        if let HostReplacement::Joined { successor } = replacement
            && host(view, &successor)?.is_some()
        {
            names.push((old, successor));
        }
    }

    Ok(names)
}

/// The removed host that had the token with this digest.
pub fn removed_host(view: &dyn StateReader, digest: &str) -> Result<Option<RemovedHost>, StoreError> {
    get(view, keys::META, &keys::removed_host(digest))
}

/// Returns whether the host with this token has been removed or revoked.
pub fn is_revoked(view: &dyn StateReader, token_digest: &str) -> Result<bool, StoreError> {
    Ok(removed_host(view, token_digest)?.is_some() || is_token_revoked(view, token_digest)?)
}

/// Returns the digests of the keys of removed and revoked machines, in ascending order.
pub fn revoked_keys(view: &dyn StateReader) -> Result<Vec<String>, StoreError> {
    let digest = |restriction: &Restriction| {
        if let Restriction::RevokedHostKey(digest) = restriction { Some(digest.clone()) } else { None }
    };
    Ok(restrictions(view, None)?.imposed().filter_map(digest).collect())
}

/// Returns the keys of the machines that are not hosts, each with its digest.
pub fn enrolled_keys(view: &dyn StateReader) -> Result<Vec<(String, EnrolledKey)>, StoreError> {
    scan_prefix(view, keys::ENROLLED_KEY_PREFIX, |key_suffix| parse_text_id("an enrolled key", key_suffix))
}

pub fn removed_hosts(view: &dyn StateReader) -> Result<Vec<(String, RemovedHost)>, StoreError> {
    scan_prefix(view, keys::REMOVED_HOST_PREFIX, |key_suffix| parse_text_id("a removed host", key_suffix))
}
