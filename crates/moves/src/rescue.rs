//! Preserves unsent writes after a failover, by copying them from the previous cell to a hidden bucket in the account's new cell.
//! Queued messages use the same calls as versions, but go directly into their queues.
//!
//! Every call is safe to retry. Add new variants only at the end, because cells running other builds decode these types.

use crate::{
    Link, Pace,
    call::{self, Blob, Failure, if_sent},
    limits::{CALL_TIMEOUT, RESCUES_AT_ONCE},
    transfer,
};
use bulkhead_model::{AccountId, Timestamp};
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A `GET` of this path on an expelled node returns [`ExpelledIndex`] as JSON.
pub const EXPELLED_INDEX_PATH: &str = "/admin/v1/recovery/expelled";
/// A `GET` of this path returns the [key](crate::ticket::PublicKey) that an expelled node uses until it restarts.
pub const EXPELLED_KEY_PATH: &str = "/admin/v1/recovery/expelled/public-key";

/// The index of a node that a recovery has expelled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpelledIndex {
    /// The accounts that were served or fenced.
    pub accounts: Vec<AccountId>,
    pub last_change: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Call {
    /// To the deposed cell. Returns [`Candidates`].
    Candidates { from: Search, failed_over: Option<Timestamp> },
    /// To the serving cell. Returns the [`Candidate`]s that it lacks, or has with weaker locks.
    Lacking(Vec<Candidate>),
    /// To the deposed cell. Returns what [`Call::Store`] needs for the candidate with this summary.
    Read { summary: Bytes },
    /// To the serving cell. Returns [`call::Receipt`].
    Store { version: Bytes },
    /// Returns the next kept versions as `(Vec<KeptVersion>, has_more)`, in the order of their ids.
    List { after: String },
    /// Moves a kept version into its bucket, and returns [`Merged`]. Fails permanently if that is not possible.
    Merge { id: String, allow_sse_s3: bool },
    /// Returns a [`call::Chunk`] with the decrypted bytes of a kept version that begin at `offset`.
    Download {
        id: String,
        offset: u64,
        #[serde(deserialize_with = "call::if_sent")]
        allow_sse_s3: bool,
    },
    /// To the deposed cell. Returns a [`call::Chunk`] of a [flattened](Blob::FLATTENED) blob of the version that [`Call::Read`] has returned.
    ReadFlattened { summary: Bytes, version: Bytes, blob: u128, index: u32 },
}

impl From<Call> for call::Call {
    fn from(call: Call) -> Self {
        Self::Rescue(call)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Merged {
    /// The version's public grants were removed, because its bucket had blocked them before it was written.
    #[serde(deserialize_with = "if_sent")]
    pub has_lost_grants: bool,
}

/// A position in the search for unsent versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Search {
    /// The versions that changed after this position of the standby. If the feed no longer has it, the search continues with all versions.
    Feed(Bytes),
    /// All versions, from the first bucket whose name is not before `bucket`, and there after the row with this family and key.
    All { bucket: String, after: Option<(u8, Bytes)> },
    /// Continues [`Self::Feed`] after it has passed changes of the queues with these ids.
    FeedWithQueues { position: Bytes, changed: BTreeSet<u64> },
    /// Follows [`Self::All`]: all messages from this number on.
    Messages { from: u64 },
}

impl Search {
    pub const ALL: Self = Self::All { bucket: String::new(), after: None };
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidates {
    pub found: Vec<Candidate>,
    /// `None` at the end.
    pub next: Option<Search>,
}

/// A version or message that may not have been sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    /// Describes the candidate to the operator.
    pub name: String,
    pub is_locked: bool,
    /// Only cells read this.
    pub summary: Bytes,
}

/// One pass over a fenced account.
pub struct Rescue<'l> {
    pub deposed: &'l Link,
    pub home: &'l Link,
    /// `None` at the end.
    pub search: Option<Search>,
    /// The time of the failover, if it is known.
    pub failed_over: Option<Timestamp>,
}

impl Rescue<'_> {
    /// Returns the next versions that only the deposed cell has, or `None` at the end.
    ///
    /// # Errors
    /// When a cell does not answer.
    pub async fn lacking(&mut self) -> Result<Option<Vec<Candidate>>, Failure> {
        let Some(from) = self.search.clone() else { return Ok(None) };
        let search = Call::Candidates { from, failed_over: self.failed_over };
        let Candidates { found, next } = self.deposed.call(&search.into()).await?;
        let lacking = if found.is_empty() { found } else { self.home.call(&Call::Lacking(found).into()).await? };
        self.search = next;
        Ok(Some(lacking))
    }

    /// Returns the candidates that no node of the serving cell has received.
    ///
    /// # Errors
    /// When the cell does not answer.
    pub async fn unconfirmed(&self, candidates: Vec<Candidate>) -> Result<Vec<Candidate>, Failure> {
        let mut lacking: Vec<Candidate> = self.home.call(&Call::Lacking(candidates).into()).await?;
        if lacking.is_empty() {
            return Ok(lacking);
        }
        // A consumed message is known only to the node that stored it.
        let call = Call::Lacking(lacking.clone()).into();
        for answer in self.home.call_all::<Vec<Candidate>>(&call, CALL_TIMEOUT).await {
            match answer {
                Ok(on_node) => lacking.retain(|one| on_node.contains(one)),
                Err(error) => tracing::debug!(%error, "a node did not confirm unsent writes"),
            }
        }
        Ok(lacking)
    }

    /// Copies the next page of versions that only the deposed cell has. Returns how many could not be copied and why the first one failed, if any did.
    ///
    /// # Errors
    /// When a cell does not answer.
    pub async fn copy_page(mut self, pace: &Pace) -> Result<Option<(u64, String)>, Failure> {
        let lacking = self.lacking().await?.unwrap_or_default();
        let mut failed = None;
        let links = (self.deposed, self.home);
        let copies: Vec<_> = lacking.into_iter().map(|one| copy(links, one, pace).boxed()).collect();
        let outcomes: Vec<_> = stream::iter(copies).buffered(RESCUES_AT_ONCE).collect().await;
        for why in outcomes.into_iter().filter_map(Result::err) {
            failed.get_or_insert((0, why)).0 += 1;
        }
        Ok(failed)
    }
}

async fn copy((deposed, home): (&Link, &Link), candidate: Candidate, pace: &Pace) -> Result<(), String> {
    let deposed = deposed.fork();
    let home = home.fork();
    let Candidate { name, summary, .. } = candidate;
    let copied = async {
        let version: Bytes = deposed.call(&Call::Read { summary: summary.clone() }.into()).await?;
        let receipt = home.call(&Call::Store { version: version.clone() }.into()).await?;
        let read = |blob: Blob, (index, len): (u32, u32)| {
            let deposed = &deposed;
            let summary = summary.clone();
            let version = version.clone();
            async move {
                match blob.id {
                    blob @ Blob::FLATTENED.. => {
                        deposed.call(&Call::ReadFlattened { summary, version, blob, index }.into()).await
                    }
                    blob => deposed.chunk(blob, (index, len)).await,
                }
            }
        };
        transfer::relay(receipt, (Some(&deposed.cell), &home), pace, read).await
    };
    copied.await.map(drop).map_err(|failure| format!("{name}: {failure}"))
}
