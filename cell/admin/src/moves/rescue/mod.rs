//! Handles the calls that preserve unsent writes after a failover ([`bulkhead_moves::rescue`], [`bulkhead_cell_index::unsent`]).

mod carry;
mod expelled;
mod kept;
mod messages;
mod named_keys;
mod overwritten;
pub(super) mod rescued;
pub mod search;

use super::{Moves, encode, error::MoveError, secrets::Message};
use bulkhead_cell_index::{
    format::{V14, V15},
    keys::buckets,
    residence::{self, Page},
    view::IndexView,
};
use bulkhead_cell_ops::encryption::OpenKey;
use bulkhead_model::AccountId;
use bulkhead_moves::{
    Presence,
    call::Failure,
    rescue::{Call, Candidate, Candidates},
};
use bytes::Bytes;

/// A summary, or what one cell sends to the other, without the mark of its kind.
enum Payload<'b> {
    Message(&'b [u8]),
    NamedKey(&'b [u8]),
    Version(&'b [u8]),
}

impl<'b> Payload<'b> {
    fn of(bytes: &'b [u8]) -> Self {
        let message = bytes.strip_prefix(messages::MARK).map(Self::Message);
        let key = bytes.strip_prefix(named_keys::MARK).map(Self::NamedKey);
        message.or(key).unwrap_or(Self::Version(bytes))
    }
}

impl Moves {
    /// Until both cells are upgraded, KMS keys are not saved, and their versions are encrypted with SSE-S3 instead.
    fn supported(&self, mut candidates: Vec<Candidate>) -> Vec<Candidate> {
        if self.cell.index.replica().version() < V15 {
            candidates.retain(|candidate| !matches!(Payload::of(&candidate.summary), Payload::NamedKey(_)));
        }
        candidates
    }

    pub(super) async fn rescue(&self, account: AccountId, call: Call) -> Bytes {
        if matches!(call, Call::Store { .. } | Call::Merge { .. }) && self.cell.index.replica().version() < V14 {
            return encode::<()>(Err(MoveError::OlderNodes));
        }
        match call {
            Call::Candidates { from, failed_over } => {
                let read = self.read(move |view| search::candidates(view, account, from, failed_over));
                encode(read.await.map(|(page, _)| Candidates { found: self.supported(page.found), ..page }))
            }
            Call::Lacking(candidates) => {
                let rescued = self.rescued.clone();
                let read =
                    self.read(move |view| rescued.others(view, account, search::lacking(view, account, candidates)?));
                encode(read.await.map(|(lacking, _)| self.supported(lacking)))
            }
            Call::Read { summary } => {
                let read = match Payload::of(&summary) {
                    Payload::Message(summary) => self.read_message(account, summary).await,
                    Payload::NamedKey(summary) => self.read_named_key(account, summary).await,
                    Payload::Version(summary) => self.read_unsent(account, summary).await,
                };
                encode(read.map(|version| self.key.sign(Message::Unsent, version)))
            }
            Call::Store { version } => encode(match self.key.verify(Message::Unsent, &version) {
                Ok(carried) => match Payload::of(carried) {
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
    ) -> Result<Option<OpenKey>, MoveError> {
        match view.account_key(account)? {
            Some(stored) => Ok(Some(self.cell.keyring.open(account, &stored).await?)),
            None => Ok(None),
        }
    }
}

fn permanent(why: impl Into<String>) -> MoveError {
    Failure::Permanent(why.into()).into()
}

/// Refuses a page that would replace a bucket of another account which is fenced here. That bucket may have versions that no other cell has.
pub(super) fn check_evictions(view: &IndexView, account: AccountId, page: &Page) -> Result<(), MoveError> {
    for name in page.buckets.iter().filter(|bucket| bucket.head.is_some()).map(|bucket| &bucket.name) {
        if let Some(other) = buckets::by_name(name).get(view.reader())?.filter(|known| known.owner != account)
            && let Presence::Fenced { .. } = residence::of(view.reader(), other.owner)?.presence
        {
            let why =
                format!("account {} is fenced in this cell and still has an older bucket named {name}", other.owner);
            return Err(Failure::Transient(why).into());
        }
    }
    Ok(())
}
