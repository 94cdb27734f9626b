//! What transfers need while other processes may run release 0.1.0. Release 0.3.0 deletes this module.

use crate::{TransferService, encode_response};
use bulkhead_model::{AccountId, upgrade_floor::Gate};
use bulkhead_transfer::{PresenceCommand, call::PresenceCommandParams, copy_deletion::DiscardProof};
use bytes::Bytes;

/// A cell sends the intact blocks of an unrecoverable chunk, which release 0.1.0 rejects.
pub(crate) const CHUNK_REMAINS: Gate = Gate::index_format(16);

/// The calls that only control planes and transfer workers of release 0.1.0 send.
impl TransferService {
    pub(crate) async fn change_presence_without_proof(
        &self,
        account: AccountId,
        command: (PresenceCommand, PresenceCommandParams),
    ) -> Bytes {
        encode_response(self.change_presence(account, command, DiscardProof::IncompleteOrRestored).await)
    }

    /// Release 0.1.0 sends this after each failure of a deletion with a proof, and reports only this call's error.
    pub(crate) async fn delete_copy_without_proof(&self, account: AccountId, step: u64) -> Bytes {
        encode_response(self.delete_copy(account, step, DiscardProof::IncompleteOrRestored).await)
    }

    pub(crate) async fn export_single_page(&self, account: AccountId, feed_consumer: String, position: &[u8]) -> Bytes {
        let next_page = self.export_next_page(account, feed_consumer, (position, position), false).await;
        encode_response(next_page.map(|next_page| self.to_signed_page(&next_page)))
    }
}
