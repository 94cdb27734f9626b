//! Bucket replication: queues of pending versions, and their delivery to destination buckets.

use crate::{
    CellClient, Throttle,
    call::{self, Blob, Call, Failure},
    transfer,
};
use bulkhead_model::AccountId;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The accounts of a cell that have replication rules or queued versions, each with the destination buckets of its
/// rules.
pub type Sources = BTreeMap<AccountId, BTreeSet<String>>;

/// A digest with which the control plane detects whether its list of sources is current.
pub fn revision(sources: &Sources) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&call::encode(sources))
}

/// Lists a cell's accounts that have replication rules or queued versions. `cell` must be a client for
/// [`AccountId::PROBE`]. An older build lists only accounts with queued versions, and no destinations.
///
/// # Errors
/// Fails if a call to the cell fails.
pub async fn list_sources(cell: &CellClient) -> Result<Sources, Failure> {
    let mut sources = Sources::new();
    loop {
        let after = sources.keys().next_back().copied();
        match cell.call_if_supported::<Sources>(&Call::ReplicationSources { after }).await? {
            None => {
                let queues: Vec<Queue> = cell.call(&Call::Queues).await?;
                return Ok(queues.into_iter().map(|queue| (queue.account, BTreeSet::new())).collect());
            }
            Some(page) if page.keys().next_back().copied() <= after => return Ok(sources),
            Some(page) => sources.extend(page),
        }
    }
}

/// Identifies a replication queue. Each bucket has one queue of pending versions and one of failed versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Queue {
    pub account: AccountId,
    pub bucket: u64,
    pub has_failed: bool,
}

/// A version in a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueuedVersion {
    /// The version's position in the queue.
    #[serde(rename = "place")]
    pub position: Bytes,
    /// Changes whenever the version's tags or locks change.
    pub revision: u64,
    /// Each destination bucket with the replica to deliver to it, or the reason why the version cannot be read.
    pub replicas: Result<Vec<(String, Bytes)>, Failure>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionOutcome {
    #[serde(rename = "place")]
    pub position: Bytes,
    pub revision: u64,
    pub outcome: Outcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Completed,
    Failed,
    /// No rule selects the version any more.
    Dropped,
}

/// Transfers one replica, with its chunks. Safe to retry.
///
/// # Errors
/// [`Failure::Permanent`] if the destination rejects it.
pub async fn deliver(
    source: &CellClient,
    target: &CellClient,
    replica: Bytes,
    throttle: &Throttle,
) -> Result<(), Failure> {
    let source = &source.fork();
    let target = target.fork();
    let replica = &replica;
    let receipt = target.call(&Call::Deliver { replica: replica.clone() }).await?;
    let read = |blob: Blob, (index, len): (u32, u32)| async move {
        match blob.id {
            blob @ Blob::FIRST_FLATTENED_ID.. => {
                source.call(&Call::ReadFlattened { replica: replica.clone(), blob, index }).await
            }
            blob => source.read_chunk(blob, (index, len)).await,
        }
    };

    transfer::relay(receipt, (Some(&source.cell), &target), throttle, read).await?;
    Ok(())
}
