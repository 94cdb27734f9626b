//! Handles the calls that save unsent writes: writes that a cell acknowledged but had not sent to the standby before a
//! failover ([`bulkhead_transfer::unsent_writes`], [`bulkhead_cell_index::unsent`]).
//!
//! The old cell lists candidates, which are writes that may be unsent. The new cell selects those that it is missing,
//! and a transfer worker copies them.

mod expelled;
mod kept;
mod messages;
mod named_keys;
mod overwritten;
pub(super) mod received;
pub mod search;
mod versions;

use super::{Moves, encode, error::MoveError, secrets::MessageKind};
use bulkhead_cell_index::{
    format::{V14, V15},
    keys::buckets,
    move_state::{self, ImportPage},
    view::IndexView,
};
use bulkhead_cell_ops::encryption::UnwrappedKey;
use bulkhead_model::AccountId;
use bulkhead_transfer::{
    Presence,
    call::Failure,
    unsent_writes::{Call, Candidate, Candidates},
};
use bytes::Bytes;

/// The encoded summary or full contents of an unsent write, classified by its type prefix. The prefix of a message or
/// KMS key is removed.
enum Payload<'b> {
    Message(&'b [u8]),
    NamedKey(&'b [u8]),
    Version(&'b [u8]),
}

impl<'b> Payload<'b> {
    fn parse(bytes: &'b [u8]) -> Self {
        let message = bytes.strip_prefix(messages::TYPE_PREFIX).map(Self::Message);
        let key = bytes.strip_prefix(named_keys::TYPE_PREFIX).map(Self::NamedKey);
        message.or(key).unwrap_or(Self::Version(bytes))
    }
}

impl Moves {
    /// Removes the candidates that this cell cannot handle. Until both cells are upgraded, KMS keys are not saved, and
    /// the versions that use them are encrypted with SSE-S3 instead.
    fn retain_supported(&self, mut candidates: Vec<Candidate>) -> Vec<Candidate> {
        if self.node.index.replica().version() < V15 {
            candidates.retain(|candidate| !matches!(Payload::parse(&candidate.summary), Payload::NamedKey(_)));
        }
        candidates
    }

    pub(super) async fn handle_unsent_writes_call(&self, account: AccountId, call: Call) -> Bytes {
        if matches!(call, Call::Store { .. } | Call::Merge { .. }) && self.node.index.replica().version() < V14 {
            return encode::<()>(Err(MoveError::OlderNodes));
        }

        match call {
            Call::Candidates { from, failed_over_at } => {
                let read_future = self.read(move |view| search::candidates(view, account, from, failed_over_at));
                encode(
                    read_future
                        .await
                        .map(|(page, _)| Candidates { candidates: self.retain_supported(page.candidates), ..page }),
                )
            }
            Call::Missing(candidates) => {
                let received_writes = self.received_writes.clone();
                let read_future = self.read(move |view| {
                    received_writes.filter_not_received(
                        view,
                        account,
                        search::filter_missing(view, account, candidates)?,
                    )
                });

                encode(read_future.await.map(|(missing, _)| self.retain_supported(missing)))
            }
            Call::Read { summary } => {
                let read_result = match Payload::parse(&summary) {
                    Payload::Message(summary) => self.read_message(account, summary).await,
                    Payload::NamedKey(summary) => self.read_named_key(account, summary).await,
                    Payload::Version(summary) => self.read_unsent(account, summary).await,
                };
                encode(read_result.map(|version| self.transfer_key.sign(MessageKind::Unsent, version)))
            }
            Call::Store { version } => encode(match self.transfer_key.verify(MessageKind::Unsent, &version) {
                Ok(payload) => match Payload::parse(payload) {
                    Payload::Message(message) => self.store_message(account, message).await,
                    Payload::NamedKey(key) => self.store_named_key(account, key).await,
                    Payload::Version(version) => self.store_unsent(account, version).await,
                },
                Err(error) => Err(error.into()),
            }),
            Call::ReadFlattened { summary, version, blob, index } => {
                encode(self.read_unsent_chunk(account, (&summary, &version), (blob, index)).await)
            }
            Call::List { after } => encode(self.list_kept(account, after).await),
            Call::Merge { id, allow_sse_s3 } => encode(self.merge_kept(account, id, allow_sse_s3).await),
            Call::Download { id, offset, allow_sse_s3 } => {
                encode(self.download_kept(account, &id, offset, allow_sse_s3).await)
            }
        }
    }

    pub(super) async fn open_account_key(
        &self,
        view: &IndexView,
        account: AccountId,
    ) -> Result<Option<UnwrappedKey>, MoveError> {
        match view.account_key(account)? {
            Some(wrapped_key) => Ok(Some(self.node.keyring.open(account, &wrapped_key).await?)),
            None => Ok(None),
        }
    }
}

fn permanent_error(message: impl Into<String>) -> MoveError {
    Failure::Permanent(message.into()).into()
}

/// Rejects an imported page that would replace a bucket with the same name in another account, if that account is
/// fenced in this cell. The existing bucket may contain unsent versions that no other cell has.
pub(super) fn check_bucket_conflicts(view: &IndexView, account: AccountId, page: &ImportPage) -> Result<(), MoveError> {
    for name in page.buckets.iter().filter(|bucket| bucket.head.is_some()).map(|bucket| &bucket.name) {
        if let Some(other_bucket) = buckets::by_name(name).get(view.reader())?.filter(|bucket| bucket.owner != account)
            && let Presence::Fenced { .. } = move_state::load(view.reader(), other_bucket.owner)?.presence
        {
            let message = format!(
                "account {} is fenced in this cell and still has an older bucket named {name}",
                other_bucket.owner
            );
            return Err(Failure::Transient(message).into());
        }
    }

    Ok(())
}
