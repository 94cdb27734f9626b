//! Bucket replication: queues of pending versions, and their delivery to destination buckets.

use crate::{
    Link, Pace,
    call::{self, Blob, Call, Failure},
    transfer,
};
use bulkhead_model::AccountId;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The accounts of a cell that have replication rules or queued versions, each with the destination buckets of its rules.
pub type Sources = BTreeMap<AccountId, BTreeSet<String>>;

/// A digest that tells the control plane whether its list is current.
pub fn revision(sources: &Sources) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&call::encode(sources))
}

/// Lists the sources of a cell, through a link for [`AccountId::PROBE`]. An older build lists only accounts with queued versions, and no destinations.
///
/// # Errors
/// When the cell fails.
pub async fn sources(cell: &Link) -> Result<Sources, Failure> {
    let mut all = Sources::new();
    loop {
        let after = all.keys().next_back().copied();
        match cell.call_if_known::<Sources>(&Call::ReplicationSources { after }).await? {
            None => {
                let queues: Vec<Queue> = cell.call(&Call::Queues).await?;
                return Ok(queues.into_iter().map(|queue| (queue.account, BTreeSet::new())).collect());
            }
            Some(page) if page.keys().next_back().copied() <= after => return Ok(all),
            Some(page) => all.extend(page),
        }
    }
}

/// The versions of one bucket that are pending, or those that have failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Queue {
    pub account: AccountId,
    pub bucket: u64,
    pub has_failed: bool,
}

/// A version in a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queued {
    /// Its place in the queue.
    pub place: Bytes,
    /// Changes with its tags and locks.
    pub revision: u64,
    /// Each destination bucket with what to deliver there, or why the version cannot be read.
    pub replicas: Result<Vec<(String, Bytes)>, Failure>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settled {
    pub place: Bytes,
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
/// [`Failure::Permanent`] when the destination refuses it.
pub async fn deliver(source: &Link, target: &Link, replica: Bytes, pace: &Pace) -> Result<(), Failure> {
    let source = &source.fork();
    let target = target.fork();
    let replica = &replica;
    let receipt = target.call(&Call::Deliver { replica: replica.clone() }).await?;
    let read = |blob: Blob, (index, len): (u32, u32)| async move {
        match blob.id {
            blob @ Blob::FLATTENED.. => {
                source.call(&Call::ReadFlattened { replica: replica.clone(), blob, index }).await
            }
            blob => source.chunk(blob, (index, len)).await,
        }
    };
    transfer::relay(receipt, (Some(&source.cell), &target), pace, read).await?;
    Ok(())
}
