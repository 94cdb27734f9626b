//! Returns an account's digests (checksums of its index rows), and [signs](bulkhead_transfer::signed_digests) them if
//! the terms of the job ask for that.

use super::{TransferService, digests, error::TransferError};
use bulkhead_cell_index::move_state::{self, CopyPosition};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_transfer::{
    AccountPresence,
    call::{self, AccountDigests, ExportedPage},
    signed_digests::{DigestSigner, DigestStatement, SignedDigests, WithSignedDigests},
    terms::JobTerms,
};

impl TransferService {
    pub(super) async fn compute_and_sign_digests(
        &self,
        account: AccountId,
    ) -> Result<WithSignedDigests<AccountDigests>, TransferError> {
        let read_at = self.node.env.clock.wall_time();
        let cell_key = self.node.cell_key.clone();
        let (digests, view) =
            self.run_linearizable_read(move |view| digests::compute(view.reader(), account, &cell_key)).await?;

        let state = move_state::load(view.reader(), account)?;
        let is_copy = matches!(state.presence, AccountPresence::Copy { .. });
        let signed = self.sign_digests(DigestSigner::Standby, &digests, &state.position, read_at).filter(|_| is_copy);
        Ok(WithSignedDigests { response: digests, signed })
    }

    pub(super) async fn export_with_digests(
        &self,
        account: AccountId,
        feed_consumer: String,
        position: &[u8],
    ) -> Result<WithSignedDigests<(ExportedPage, Option<AccountDigests>)>, TransferError> {
        let read_at = self.node.env.clock.wall_time();
        let next_page = self.export_next_page(account, feed_consumer, (position, position), true).await?;

        let position = &next_page.exported_page.transfer_page.page.position;
        let sign = |digests| self.sign_digests(DigestSigner::Primary, digests, position, read_at);
        let signed = next_page.digests.as_ref().and_then(sign);
        Ok(WithSignedDigests { response: (self.to_signed_page(&next_page), next_page.digests), signed })
    }

    fn sign_digests(
        &self,
        signer: DigestSigner,
        digests: &AccountDigests,
        position: &CopyPosition,
        read_at: Timestamp,
    ) -> Option<SignedDigests> {
        let Some(JobTerms::SignedDigests(key, signer_in_terms)) = &self.terms else { return None };
        let next_feed_entry = position.feed_position.map_or(0, |(entry, _)| entry);
        let statement = DigestStatement::new(digests, &call::encode(position), next_feed_entry, read_at);
        (signer == *signer_in_terms).then(|| key.sign(signer, statement))
    }
}
