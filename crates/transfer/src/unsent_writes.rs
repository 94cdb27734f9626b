//! Preserves unsent writes after a failover: the writes that the previous (*deposed*) cell acknowledged but had not
//! sent to the standby. They are copied to a hidden bucket in the account's new cell, where they are called *kept
//! versions*. Unsent messages of event queues use the same calls as versions, but go directly into their queues. A
//! *candidate* is a version or message in the deposed cell that may be unsent.
//!
//! Every call is safe to retry. Add new variants only at the end, because cells running other builds decode these
//! types.

use crate::{
    CellClient, Throttle,
    call::{self, Blob, TransferFailure},
    limits::{CALL_TIMEOUT, CONCURRENT_UNSENT_WRITE_COPIES},
    transfer,
};
use bulkhead_model::{AccountId, Timestamp, text};
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A summary of the index of a node that a recovery has removed from its cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpelledIndexSummary {
    /// The accounts that the cell owned, including those that it had fenced for a move.
    pub accounts: Vec<AccountId>,
    /// The accounts of which the cell held a copy, such as a standby.
    pub copies: Vec<AccountId>,
    #[serde(rename = "last_change")]
    pub last_changed_at: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnsentWriteCall {
    /// Sent to the deposed cell, which lost the account in the failover. Returns [`CandidatePage`].
    ListCandidates { from: SearchCursor, failed_over_at: Option<Timestamp> },
    /// Sent to the serving cell. Returns the [`UnsentCandidate`]s that it does not have, or has with weaker Object Lock
    /// settings.
    FilterMissing(Vec<UnsentCandidate>),
    /// Sent to the deposed cell. Returns the input to [`UnsentWriteCall::Store`] for the candidate with this
    /// descriptor.
    Read { descriptor: Bytes },
    /// Sent to the serving cell. Stores the version or message, and returns [`call::ImportReceipt`].
    Store { version: Bytes },
    /// Returns the next kept versions as `(Vec<KeptUnsentVersion>, has_more)`, in the order of their ids.
    List { after: String },
    /// Moves a kept version into its bucket, and returns [`MergeResult`]. Fails permanently if that is not possible.
    Merge { id: String, allow_sse_s3: bool },
    /// Returns a [`call::Chunk`] with the decrypted bytes of a kept version that begin at `offset`.
    Download { id: String, offset: u64, allow_sse_s3: bool },
    /// Sent to the deposed cell. Returns a [`call::Chunk`] of a [flattened](Blob::FIRST_FLATTENED_ID) blob of the
    /// version that [`UnsentWriteCall::Read`] returned.
    ReadFlattened { descriptor: Bytes, version: Bytes, blob: u128, index: u32 },
}

impl From<UnsentWriteCall> for call::Call {
    fn from(call: UnsentWriteCall) -> Self {
        Self::UnsentWrite(call)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeResult {
    /// Whether the version's public grants were removed, because its bucket had blocked public access before the
    /// version was written.
    pub public_grants_removed: bool,
}

/// A position in the search for unsent versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SearchCursor {
    /// Searches the change feed for versions that changed after this position of the standby. If the feed no longer has
    /// that position, the search continues with all versions.
    Feed(Bytes),
    /// Searches all versions, starting at the first bucket whose name is not less than `bucket`. `after` is the column
    /// family and key of the last row that was read.
    #[serde(rename = "All")]
    AllVersions { bucket: String, after: Option<(u8, Bytes)> },
    /// Like [`Self::Feed`], once the search has encountered changes to event queues. `changed_queues` holds the ids of
    /// those queues.
    FeedWithQueues {
        position: Bytes,
        #[serde(rename = "changed")]
        changed_queues: BTreeSet<u64>,
    },
    /// Searches all queued messages, starting at the message with this number. This phase comes after
    /// [`Self::AllVersions`].
    Messages { from: u64 },
}

impl SearchCursor {
    pub const FULL_SCAN: Self = Self::AllVersions { bucket: String::new(), after: None };
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CandidatePage {
    pub candidates: Vec<UnsentCandidate>,
    /// `None` at the end.
    pub next: Option<SearchCursor>,
}

/// A version or message that may not have been sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsentCandidate {
    /// Describes the candidate to the operator.
    pub name: String,
    pub is_locked: bool,
    /// Identifies the candidate to the cells. It is opaque to other processes.
    pub descriptor: Bytes,
}

/// A summary of the unsent writes that could not be copied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyFailures {
    pub count: u64,
    /// The first transient error, or the first error if all are permanent.
    #[serde(rename = "first")]
    pub first_error: String,
    /// Whether all failures are permanent, so that a retry would copy none of the writes.
    pub is_permanent: bool,
}

impl CopyFailures {
    fn for_write(name: &str, failure: &TransferFailure) -> Self {
        let is_permanent = matches!(failure, TransferFailure::Permanent(_));
        Self { count: 1, first_error: format!("{name}: {failure}"), is_permanent }
    }

    #[must_use]
    pub fn combine(self, later_failures: Self) -> Self {
        let count = self.count.saturating_add(later_failures.count);
        Self { count, ..if self.is_permanent && !later_failures.is_permanent { later_failures } else { self } }
    }

    /// Describes the failures to an operator, calling each write a `noun`.
    pub fn describe(&self, noun: &str) -> String {
        let outcome = if self.is_permanent { "cannot be copied" } else { "could not be copied yet" };
        format!("{} {outcome}; the first is {}", text::format_count(self.count, noun), self.first_error)
    }
}

/// One search for the unsent writes of an account that the deposed cell no longer serves.
pub struct UnsentWriteSearch<'l> {
    pub deposed_cell: &'l CellClient,
    pub serving_cell: &'l CellClient,
    /// The position of the search, or `None` once it is complete.
    pub cursor: Option<SearchCursor>,
    /// The time of the failover, if it is known.
    pub failed_over_at: Option<Timestamp>,
}

impl UnsentWriteSearch<'_> {
    /// Returns the next versions that only the deposed cell has, or `None` at the end.
    ///
    /// # Errors
    /// If a cell does not respond.
    pub async fn next_missing_candidates(&mut self) -> Result<Option<Vec<UnsentCandidate>>, TransferFailure> {
        let Some(from) = self.cursor.clone() else { return Ok(None) };
        let request = UnsentWriteCall::ListCandidates { from, failed_over_at: self.failed_over_at };
        let CandidatePage { candidates, next } = self.deposed_cell.call(&request.into()).await?;
        let missing = if candidates.is_empty() {
            candidates
        } else {
            self.serving_cell.call(&UnsentWriteCall::FilterMissing(candidates).into()).await?
        };

        self.cursor = next;
        Ok(Some(missing))
    }

    /// Returns the candidates that no node of the serving cell has received.
    ///
    /// # Errors
    /// If the cell does not respond.
    pub async fn find_missing_on_all_nodes(
        &self,
        candidates: Vec<UnsentCandidate>,
    ) -> Result<Vec<UnsentCandidate>, TransferFailure> {
        let mut missing: Vec<UnsentCandidate> =
            self.serving_cell.call(&UnsentWriteCall::FilterMissing(candidates).into()).await?;
        if missing.is_empty() {
            return Ok(missing);
        }

        // Ask every node, because a message that has already been consumed is known only to the node that stored it.
        let call = UnsentWriteCall::FilterMissing(missing.clone()).into();
        for response in self.serving_cell.call_all_nodes::<Vec<UnsentCandidate>>(&call, CALL_TIMEOUT).await {
            match response {
                Ok(missing_on_node) => missing.retain(|candidate| missing_on_node.contains(candidate)),
                Err(error) => tracing::debug!(%error, "a node did not confirm unsent writes"),
            }
        }

        Ok(missing)
    }

    /// Copies the next page of versions that only the deposed cell has, and returns the failures, if any.
    ///
    /// # Errors
    /// If a cell does not respond.
    pub async fn copy_page(mut self, throttle: &Throttle) -> Result<Option<CopyFailures>, TransferFailure> {
        let missing = self.next_missing_candidates().await?.unwrap_or_default();
        let clients = (self.deposed_cell, self.serving_cell);
        let copies: Vec<_> =
            missing.into_iter().map(|candidate| copy_candidate(clients, candidate, throttle).boxed()).collect();
        let outcomes: Vec<_> = stream::iter(copies).buffered(CONCURRENT_UNSENT_WRITE_COPIES).collect().await;
        Ok(outcomes.into_iter().filter_map(Result::err).reduce(CopyFailures::combine))
    }
}

async fn copy_candidate(
    (deposed_cell, serving_cell): (&CellClient, &CellClient),
    candidate: UnsentCandidate,
    throttle: &Throttle,
) -> Result<(), CopyFailures> {
    let deposed_cell = deposed_cell.independent_clone();
    let serving_cell = serving_cell.independent_clone();
    let UnsentCandidate { name, descriptor, .. } = candidate;
    let attempt = async {
        let version: Bytes =
            deposed_cell.call(&UnsentWriteCall::Read { descriptor: descriptor.clone() }.into()).await?;
        let receipt = serving_cell.call(&UnsentWriteCall::Store { version: version.clone() }.into()).await?;
        let read_chunk = |blob: Blob, (index, len): (u32, u32)| {
            let deposed_cell = &deposed_cell;
            let descriptor = descriptor.clone();
            let version = version.clone();
            async move {
                match blob.id {
                    blob @ Blob::FIRST_FLATTENED_ID.. => {
                        deposed_cell
                            .call(&UnsentWriteCall::ReadFlattened { descriptor, version, blob, index }.into())
                            .await
                    }
                    blob => deposed_cell.read_chunk(blob, (index, len)).await,
                }
            }
        };

        transfer::complete_import_from(receipt, (Some(&deposed_cell.cell), &serving_cell), throttle, read_chunk).await
    };

    attempt.await.map(drop).map_err(|error| CopyFailures::for_write(&name, &error.failure))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expelled_index_summary_keeps_its_released_json() {
        let json = r#"{"accounts":[],"copies":[],"last_change":5}"#;
        let summary: ExpelledIndexSummary = serde_json::from_str(json).expect("valid");
        assert_eq!(serde_json::to_string(&summary).expect("valid"), json);
    }

    #[test]
    fn writes_are_uncopyable_only_if_every_failure_is_permanent() {
        let permanent = || CopyFailures::for_write("data/a", &TransferFailure::Permanent("damaged".into()));
        let transient = || CopyFailures::for_write("data/cannot be copied", &TransferFailure::Transient("busy".into()));
        assert!(permanent().combine(permanent()).is_permanent);

        for failures in [permanent().combine(transient()), transient().combine(permanent())] {
            let description = failures.describe("write");
            assert_eq!(description, "2 writes could not be copied yet; the first is data/cannot be copied: busy");
            assert!(!failures.is_permanent);
        }
    }
}
