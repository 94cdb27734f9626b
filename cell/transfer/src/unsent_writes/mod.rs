//! Handles the calls that save unsent writes: writes that a cell acknowledged but had not sent to the standby before a
//! failover ([`bulkhead_transfer::unsent_writes`], [`bulkhead_cell_index::unsent`]).
//!
//! The deposed cell lists candidates, which are writes that may be unsent. The cell that now serves the account selects
//! those that it is missing, and a transfer worker copies them.

mod expelled;
mod messages;
mod named_keys;
mod overwritten;
pub(super) mod received;
mod saved_versions;
pub mod search;
mod versions;

use super::{TransferService, encode_response, error::TransferError, secrets::MessageKind};
use bulkhead_cell_index::{
    keys::buckets,
    move_state::{self, ImportPage},
    view::IndexView,
};
use bulkhead_cell_ops::encryption::UnwrappedAccountKey;
use bulkhead_model::AccountId;
use bulkhead_transfer::{AccountPresence, call::TransferFailure, unsent_writes::UnsentWriteCall};
use bytes::Bytes;

/// The encoded descriptor or full contents of an unsent write, classified by its type prefix. A descriptor identifies
/// the write but omits its data. The prefix of a message or KMS key is removed.
enum UnsentPayload<'b> {
    QueueMessage(&'b [u8]),
    NamedKey(&'b [u8]),
    Version(&'b [u8]),
}

impl<'b> UnsentPayload<'b> {
    fn parse(bytes: &'b [u8]) -> Self {
        let message = bytes.strip_prefix(messages::TYPE_PREFIX).map(Self::QueueMessage);
        let key = bytes.strip_prefix(named_keys::TYPE_PREFIX).map(Self::NamedKey);
        message.or(key).unwrap_or(Self::Version(bytes))
    }
}

impl TransferService {
    pub(super) async fn handle_unsent_writes_call(&self, account: AccountId, call: UnsentWriteCall) -> Bytes {
        match call {
            UnsentWriteCall::ListCandidates { from, failed_over_at } => {
                let expiry_time = self.node.env.clock.expiry_time();
                let read_future = self.run_linearizable_read(move |view| {
                    search::list_candidates(view, account, from, failed_over_at, expiry_time)
                });
                encode_response(read_future.await.map(|(page, _)| page))
            }
            UnsentWriteCall::FilterMissing(candidates) => {
                let received_writes = self.received_unsent_writes.clone();
                let read_future = self.run_linearizable_read(move |view| {
                    received_writes.filter_not_received(
                        view,
                        account,
                        search::filter_missing(view, account, candidates)?,
                    )
                });

                encode_response(read_future.await.map(|(missing, _)| missing))
            }
            UnsentWriteCall::Read { descriptor } => {
                let read_result = match UnsentPayload::parse(&descriptor) {
                    UnsentPayload::QueueMessage(descriptor) => self.read_message(account, descriptor).await,
                    UnsentPayload::NamedKey(descriptor) => self.read_named_key(account, descriptor).await,
                    UnsentPayload::Version(descriptor) => self.read_unsent_version(account, descriptor).await,
                };
                encode_response(read_result.map(|payload| self.transfer_key.sign(MessageKind::UnsentWrite, payload)))
            }
            UnsentWriteCall::Store { version } => {
                encode_response(match self.transfer_key.verify(MessageKind::UnsentWrite, &version) {
                    Ok(payload) => match UnsentPayload::parse(payload) {
                        UnsentPayload::QueueMessage(message) => self.store_message(account, message).await,
                        UnsentPayload::NamedKey(key) => self.store_named_key(account, key).await,
                        UnsentPayload::Version(version) => self.store_unsent_version(account, version).await,
                    },
                    Err(error) => Err(error.into()),
                })
            }
            UnsentWriteCall::ReadFlattened { descriptor, version, blob, index } => {
                encode_response(self.read_unsent_chunk(account, (&descriptor, &version), (blob, index)).await)
            }
            UnsentWriteCall::List { after } => encode_response(self.list_saved_versions(account, after).await),
            UnsentWriteCall::Merge { id, allow_sse_s3 } => {
                encode_response(self.merge_saved_version(account, id, allow_sse_s3).await)
            }
            UnsentWriteCall::Download { id, offset, allow_sse_s3 } => {
                encode_response(self.download_saved_version(account, &id, offset, allow_sse_s3).await)
            }
        }
    }

    pub(super) async fn unwrap_account_key(
        &self,
        view: &IndexView,
        account: AccountId,
    ) -> Result<Option<UnwrappedAccountKey>, TransferError> {
        match view.account_key(account)? {
            Some(wrapped_key) => Ok(Some(self.node.keyring.unwrap_account_key(account, &wrapped_key).await?)),
            None => Ok(None),
        }
    }
}

fn permanent_error(message: impl Into<String>) -> TransferError {
    TransferFailure::Permanent(message.into()).into()
}

/// Rejects an imported page (a batch of an account's index rows) that would replace a bucket with the same name in
/// another account, if that account is fenced in this cell. The existing bucket may contain unsent versions that no
/// other cell has.
pub(super) fn check_bucket_conflicts(
    view: &IndexView,
    account: AccountId,
    page: &ImportPage,
) -> Result<(), TransferError> {
    for name in page.buckets.iter().filter(|bucket| bucket.bucket_metadata.is_some()).map(|bucket| &bucket.name) {
        if let Some(other_bucket) = buckets::by_name(name).get(view.reader())?.filter(|bucket| bucket.owner != account)
            && let AccountPresence::Fenced { .. } = move_state::load(view.reader(), other_bucket.owner)?.presence
        {
            let message = format!(
                "account {} is fenced in this cell and still has an older bucket named {name}",
                other_bucket.owner
            );
            return Err(TransferFailure::Transient(message).into());
        }
    }

    Ok(())
}
