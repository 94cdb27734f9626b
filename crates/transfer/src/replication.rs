//! Bucket replication: queues of pending versions, and their delivery to destination buckets.

use crate::{
    CellClient, Throttle,
    call::{self, AccountStatus, Blob, Call, ImportReceipt, TransferFailure},
    transfer,
};
use bulkhead_model::AccountId;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The accounts of a cell that have replication rules or queued versions, each with the destination buckets of its
/// rules.
pub type ReplicationSources = BTreeMap<AccountId, BTreeSet<String>>;

/// A digest with which the control plane detects whether its copy of a cell's [`ReplicationSources`] is current.
pub fn sources_digest(sources: &ReplicationSources) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&call::encode(sources))
}

/// Lists a cell's accounts that have replication rules or queued versions. `cell` must be a client for the reserved id
/// [`AccountId::PROBE`], which here stands for all accounts.
///
/// # Errors
/// Fails if a call to the cell fails.
pub async fn list_sources(cell: &CellClient) -> Result<ReplicationSources, TransferFailure> {
    let mut sources = ReplicationSources::new();
    loop {
        let after = sources.keys().next_back().copied();
        let page: ReplicationSources = cell.call(&Call::ReplicationSources { after }).await?;
        if page.keys().next_back().copied() <= after {
            return Ok(sources);
        }
        sources.extend(page);
    }
}

/// Identifies a replication queue. Each bucket has one queue of pending versions and one of failed versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReplicationQueue {
    pub account: AccountId,
    pub bucket_id: u64,
    pub is_failed_queue: bool,
}

/// A version in a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueuedVersion {
    /// The version's position in the queue.
    pub position: Bytes,
    /// Changes whenever the version's tags or locks change.
    pub attributes_hash: u64,
    /// Each destination bucket with the replica to deliver to it, or the reason why the version cannot be read.
    pub replicas: Result<Vec<(String, Bytes)>, TransferFailure>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionReplicationOutcome {
    pub position: Bytes,
    pub attributes_hash: u64,
    pub outcome: ReplicationOutcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicationOutcome {
    Completed,
    Failed,
    /// No replication rule applies to the version any more.
    Dropped,
}

/// The response to [`Call::StoreReplica`] or [`Call::CommitImport`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WithReceipt<T> {
    pub response: T,
    /// Proves to the source that the replica is stored. Only the source and the destination can compute it.
    pub receipt: Option<u128>,
}

/// Transfers one replica (an encoded object version for a destination bucket), with its chunks. Returns the
/// destination's receipt, if the source has asked for one. Safe to retry.
///
/// # Errors
/// [`TransferFailure::Permanent`] if the destination rejects it.
pub async fn deliver_replica(
    source: &CellClient,
    target: &CellClient,
    replica: Bytes,
    throttle: &Throttle,
) -> Result<Option<u128>, TransferFailure> {
    let source = &source.independent_clone();
    let target = target.independent_clone();
    let replica = &replica;
    // The target either imports the replica at once, or replies with the blobs whose chunks it needs first.
    let WithReceipt { response, receipt } = target.call(&Call::StoreReplica { replica: replica.clone() }).await?;
    let ImportReceipt::NeedsChunks { import_id, blobs } = response else { return Ok(receipt) };

    let read_chunk = |blob: Blob, (index, len): (u32, u32)| async move {
        match blob.id {
            blob @ Blob::FIRST_FLATTENED_ID.. => {
                source.call(&Call::ReadFlattened { replica: replica.clone(), blob, index }).await
            }
            blob => source.read_chunk(blob, (index, len)).await,
        }
    };

    transfer::send_requested_chunks((import_id, blobs), (Some(&source.cell), &target), throttle, read_chunk).await?;
    let committed: WithReceipt<AccountStatus> = target.call_current_node(&Call::CommitImport { import_id }).await?;
    throttle.window.set_cell_busy(committed.response.is_busy);
    Ok(committed.receipt)
}
