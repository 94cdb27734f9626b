//! Signs what the cell exports to a signed backup chain, and authenticates what it imports from one. The job's terms
//! say whether the chain is signed, so a worker cannot pass it off as an unsigned one.

use super::{TransferService, error::TransferError};
use bulkhead_cell_index::move_state::CopyPosition;
use bulkhead_model::{AccountId, Epoch};
use bulkhead_transfer::{
    backup::{BackupKey, BackupPage, ObjectLockCall, RestoreObject},
    call::{self, Call, ImportReceipt, TransferFailure},
    chain_scan::ScanTerms,
    damage::DamageCall,
    signing::{ChainKey, SignedPage},
    terms::{ChainPurpose, JobTerms},
    ticket::TicketError,
};

pub(super) fn altered_backup_error() -> TransferError {
    TransferFailure::Permanent("a signature in the backup is invalid, so a transfer worker has altered it".into())
        .into()
}

impl TransferService {
    pub(super) fn signed_chain(&self) -> Option<(&BackupKey, &ChainPurpose)> {
        let Some(JobTerms::SignedChain { secrets_key, purpose }) = &self.terms else { return None };
        Some((secrets_key, purpose))
    }

    pub(super) fn sign_backup_page(&self, page: BackupPage, previous_position: &[u8]) -> BackupPage {
        let Some((secrets_key, ChainPurpose::Write { account_digest })) = self.signed_chain() else { return page };
        let key = ChainKey::new(secrets_key);
        let sign_backup = |digests| key.backup_signature(*account_digest, &page.exported.position, digests);
        let backup_signature = page.digests.as_ref().map(sign_backup);
        BackupPage { signatures: key.sign_page(&page, previous_position), backup_signature, ..page }
    }

    /// Rejects a call that would import something from a signed chain without a valid signature.
    pub(super) fn authenticate_backup_call(&self, call: &Call) -> Result<(), TransferError> {
        let chain = self.signed_chain().map(|(secrets_key, purpose)| (ChainKey::new(secrets_key), purpose));
        if let Call::RestoreSigned { page, .. } | Call::Damage(DamageCall::WriteFromSignedPage { page, .. }) = call {
            let (key, _) = chain.ok_or(TicketError::NotGranted)?;
            return if key.is_authentic(page) { Ok(()) } else { Err(altered_backup_error()) };
        }

        let Some((key, purpose)) = chain else { return Ok(()) };
        if let Call::RestoreObject(request) | Call::ObjectLock(ObjectLockCall::Restore(request)) = call {
            return authenticate_object(&key, purpose, request);
        }
        if matches!(call, Call::RestoreSealed { .. } | Call::Damage(DamageCall::Write { .. })) {
            return Err(TicketError::NotGranted.into());
        }
        Ok(())
    }

    /// Imports a page that [`Self::authenticate_backup_call`] has accepted.
    pub(super) async fn restore_signed_page(
        &self,
        account: AccountId,
        epoch_and_step: (Epoch, u64),
        page: SignedPage,
        lost_blobs: &[u128],
    ) -> Result<ImportReceipt, TransferError> {
        let (secrets_key, _) = self.signed_chain().ok_or(TicketError::NotGranted)?;
        let previous_position = match &page.previous_position[..] {
            [] => CopyPosition::default(),
            position => call::decode(position)?,
        };

        let transfer_page = self.decode_backup_page(&page.rows, page.inline_bodies, lost_blobs).await?;
        self.with_backup_key(secrets_key.clone())
            .import_page_by_step(account, epoch_and_step, transfer_page, Some(previous_position))
            .await
    }
}

fn authenticate_object(key: &ChainKey, purpose: &ChainPurpose, request: &RestoreObject) -> Result<(), TransferError> {
    let ChainPurpose::Scan(ScanTerms { restore: Some((filter, started_at)), .. }) = purpose else {
        return Err(TicketError::NotGranted.into());
    };
    if request.started_at != *started_at {
        return Err(TicketError::NotGranted.into());
    }

    let signature = key.object_signature(&filter.bucket, &request.key, &request.object, request.inline_body.as_ref());
    if request.signature == Some(signature) { Ok(()) } else { Err(altered_backup_error()) }
}
