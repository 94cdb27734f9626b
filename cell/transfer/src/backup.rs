//! Exports pages (batches of index rows) to a backup and imports them during a restore. Each exported page comes with a
//! catalogue, which lists its buckets and current objects. Secrets are encrypted with the backup's key, so that another
//! fleet can restore them.

use super::{NextPage, TransferService, error::TransferError, export::TransferPage, secrets::TransferKey};
use bulkhead_cell_index::{
    account_scan, feed, format,
    keys::{self, objects},
    record::{BlobId, Layout, Object},
    view::IndexView,
};
use bulkhead_cell_ops::{data_keys::object_secret_for_internal_use, encryption::UnwrappedAccountKey, etag};
use bulkhead_model::{AccountId, Epoch};
use bulkhead_transfer::{
    backup::{
        BackupKey, BackupPage, Catalogue, CatalogueBlob, CatalogueBucket, CatalogueObject, ExportBackup, FeedWitness,
        ObjectEncryptionKey, format_blob_id,
    },
    call::ImportReceipt,
    ticket::TicketError,
};
use bytes::Bytes;
use std::collections::BTreeSet;

impl TransferService {
    pub(super) fn with_backup_key(&self, key: BackupKey) -> Self {
        Self { transfer_key: TransferKey::from_bytes(key.0), ..self.clone() }
    }

    /// Exports a page only if the account still has the history from which the earlier pages were exported.
    pub(super) async fn export_witnessed_backup_page(
        &self,
        account: AccountId,
        ExportBackup { feed_consumer, position, witness, committed_position, key: _ }: ExportBackup,
    ) -> Result<(BackupPage, FeedWitness), TransferError> {
        let backup_service = self.with_backup_key(self.backup_key.clone().ok_or(TicketError::Invalid)?);
        let next_page =
            backup_service.export_next_page(account, feed_consumer, (&position, &committed_position), true).await?;

        let new_witness = check_history(&next_page, account, (&position, witness))?;
        Ok((backup_service.build_backup_page(account, next_page, &position).await?, new_witness))
    }

    pub(super) async fn export_backup_page(
        &self,
        account: AccountId,
        feed_consumer: String,
        (position, committed_position): (&[u8], &[u8]),
    ) -> Result<BackupPage, TransferError> {
        let backup_service = self.with_backup_key(self.backup_key.clone().ok_or(TicketError::Invalid)?);
        let next_page =
            backup_service.export_next_page(account, feed_consumer, (position, committed_position), true).await?;
        backup_service.build_backup_page(account, next_page, position).await
    }

    async fn build_backup_page(
        &self,
        account: AccountId,
        mut next_page: NextPage,
        position: &[u8],
    ) -> Result<BackupPage, TransferError> {
        let account_key = match next_page.view.account_key(account)? {
            Some(wrapped_key) => Some(self.node.keyring.unwrap_account_key(account, &wrapped_key).await?),
            None => None,
        };

        let catalogue =
            self.build_catalogue(&next_page.view, account_key.as_ref(), &next_page.exported_page.transfer_page)?;

        let inline_bodies = std::mem::take(&mut next_page.exported_page.transfer_page.page.inline_bodies);
        let inline_bodies = inline_bodies.into_iter().map(|(origin, body)| (origin.into(), body)).collect();
        // A backup has signatures of its own, which are added below.
        let exported = Self { chunk_key: None, ..self.clone() }.to_signed_page(&next_page);
        let blobs = next_page.exported_page.blobs;
        let mut shared_blobs = BTreeSet::new();
        for blob in &blobs {
            shared_blobs
                .extend(keys::sharing::shared_blob(blob.id.into()).get(next_page.view.reader())?.map(|_| blob.id));
        }

        let page = BackupPage {
            exported,
            digests: next_page.digests,
            inline_bodies,
            blobs,
            catalogue,
            shared_blobs,
            signatures: None,
            backup_signature: None,
        };
        Ok(self.sign_backup_page(page, position))
    }

    fn build_catalogue(
        &self,
        view: &IndexView,
        account_key: Option<&UnwrappedAccountKey>,
        transfer_page: &TransferPage,
    ) -> Result<Catalogue, TransferError> {
        let mut buckets = Vec::new();
        for bucket in &transfer_page.page.buckets {
            let mut objects = Vec::new();
            for row in bucket.rows.iter().filter(|row| row.family_index == objects::FAMILY.index) {
                let catalogue_object = row
                    .value
                    .as_ref()
                    .map(|record| self.to_catalogue_object(view, account_key, transfer_page, record))
                    .transpose()?;
                objects.push((keys::parse_version_row(objects::FAMILY, &row.key)?.1, catalogue_object));
            }

            let claim = bucket.bucket_metadata.as_ref().map(|metadata| metadata.bucket.claim_id);
            buckets.push(CatalogueBucket { name: bucket.name.clone(), claim, objects });
        }

        Ok(Catalogue { buckets })
    }

    fn to_catalogue_object(
        &self,
        view: &IndexView,
        account_key: Option<&UnwrappedAccountKey>,
        transfer_page: &TransferPage,
        record: &[u8],
    ) -> Result<CatalogueObject, TransferError> {
        let object: Object = format::decode(record)?;
        let encryption_key = match &object.encryption {
            None => ObjectEncryptionKey::None,
            Some(encryption) => {
                match object_secret_for_internal_use(
                    view,
                    account_key.ok_or(TransferError::UndecryptableSecrets)?,
                    &encryption.key_kind,
                )? {
                    Some(secret) => ObjectEncryptionKey::Wrapped(hex::encode(
                        self.transfer_key.wrap_secret(&self.node.env.rng, &secret),
                    )),
                    None => ObjectEncryptionKey::Unknown,
                }
            }
        };

        let encryption_key = match (encryption_key, &object.manifest) {
            (ObjectEncryptionKey::Wrapped(wrapped), Some(manifest)) => {
                let runs = manifest.runs.iter().map(|run| (run.source, run.offset, run.len)).collect();
                ObjectEncryptionKey::Manifest { wrapped, runs }
            }
            (encryption_key, _) => encryption_key,
        };

        let (inline_blob_id, segments) = match &object.layout {
            Layout::Inline(blob) => (Some(format_blob_id((*blob).into())), &[][..]),
            Layout::Segments(segments) => (None, &segments[..]),
        };

        let blobs = segments.iter().map(|segment| {
            let stored_segment = if object.encryption.is_some() { segment.with_encrypted_sizes() } else { *segment };
            let id = format_blob_id(
                transfer_page.source_ids_by_origin.get(&segment.blob).copied().unwrap_or(segment.blob).into(),
            );
            CatalogueBlob {
                id,
                origin_id: format_blob_id(segment.blob.into()),
                len: stored_segment.len,
                chunk_bytes: stored_segment.chunk_bytes,
            }
        });

        let size = object.len;
        let modified = object.modified_at;
        let etag = etag::format(&object.etag);
        Ok(CatalogueObject {
            size,
            modified,
            etag,
            encryption_key,
            inline_blob_id,
            blobs: blobs.collect(),
            record: hex::encode(record),
        })
    }

    pub(super) async fn restore_page(
        &self,
        account: AccountId,
        epoch_and_step: (Epoch, u64),
        (page, bodies): (&[u8], Vec<(u128, Bytes)>),
        lost_blobs: &[u128],
    ) -> Result<ImportReceipt, TransferError> {
        let key = self.backup_key.clone().ok_or(TicketError::Invalid)?;
        let transfer_page = self.decode_backup_page(page, bodies, lost_blobs).await?;
        self.with_backup_key(key).import_page_by_step(account, epoch_and_step, transfer_page, None).await
    }

    /// Decodes and validates a page, and removes the rows that refer to `lost_blobs`.
    pub(super) async fn decode_backup_page(
        &self,
        page: &[u8],
        bodies: Vec<(u128, Bytes)>,
        lost_blobs: &[u128],
    ) -> Result<TransferPage, TransferError> {
        let mut transfer_page: TransferPage = format::decode(page)?;
        let lost_blobs: BTreeSet<BlobId> = lost_blobs.iter().map(|id| (*id).into()).collect();
        transfer_page.page.inline_bodies = bodies.into_iter().map(|(origin, body)| (origin.into(), body)).collect();
        for row in
            transfer_page.page.buckets.iter_mut().flat_map(|bucket| &mut bucket.rows).filter(|_| !lost_blobs.is_empty())
        {
            let layout = row
                .value
                .as_ref()
                .map(|value| account_scan::row_layout(keys::family_by_index(row.family_index)?, &row.key, value))
                .transpose()?;
            if let Some(Layout::Segments(segments)) = layout.flatten()
                && segments.iter().any(|segment| {
                    transfer_page.source_ids_by_origin.get(&segment.blob).is_some_and(|id| lost_blobs.contains(id))
                })
            {
                row.value = None;
            }
        }

        self.validate_backup_page(&transfer_page).await?;
        Ok(transfer_page)
    }
}

/// Checks the witness of the position from which `next_page` was exported, and returns the witness of that page.
fn check_history(
    next_page: &NextPage,
    account: AccountId,
    (position, witness): (&[u8], Option<FeedWitness>),
) -> Result<FeedWitness, TransferError> {
    let view = next_page.view.reader();
    let witness_at = |feed_end| feed::witness(view, account, &next_page.exported_page.feed_consumer, feed_end);
    let is_same_history = match witness {
        Some(witness) => witness_at(witness.feed_end)? == Some(witness),
        None => position.is_empty(),
    };
    if !is_same_history {
        return Err(TransferError::OtherHistory);
    }

    let feed_end = feed::next_entry_number(view, account)?.ok_or(TransferError::TooFarBehindFeed)?;
    witness_at(feed_end)?.ok_or(TransferError::TooFarBehindFeed)
}
