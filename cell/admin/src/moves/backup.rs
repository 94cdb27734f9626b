//! Exports pages to a backup and imports them during a restore. Secrets are encrypted with the backup's key, so that another fleet can restore them.

use super::{Moves, error::MoveError, export::Parcel, secrets::TransferKey};
use bulkhead_cell_index::{
    copy, format,
    keys::{self, objects},
    record::{BlobId, Layout, Object},
    view::IndexView,
};
use bulkhead_cell_ops::{data_keys::for_backup, encryption::OpenKey, etag};
use bulkhead_model::{AccountId, Epoch};
use bulkhead_moves::{
    backup::{BackupKey, BackupPage, Catalogue, Described, DescribedBlob, Listed, ObjectKey, hex_id},
    call::Receipt,
};
use bytes::Bytes;
use std::collections::BTreeSet;

impl Moves {
    fn with_key(&self, key: BackupKey) -> Self {
        Self { key: TransferKey::of(key.0), ..self.clone() }
    }

    pub(super) async fn back(
        &self,
        account: AccountId,
        follower: String,
        (position, stored): (&[u8], &[u8]),
        key: BackupKey,
    ) -> Result<BackupPage, MoveError> {
        let this = self.with_key(key);
        let mut next = this.next_page(account, follower, (position, stored), true).await?;
        let account_key = match next.view.account_key(account)? {
            Some(stored) => Some(self.cell.keyring.open(account, &stored).await?),
            None => None,
        };
        let catalogue = this.catalogue(&next.view, account_key.as_ref(), &next.found.parcel)?;
        let bodies = std::mem::take(&mut next.found.parcel.page.bodies);
        let bodies = bodies.into_iter().map(|(origin, body)| (origin.into(), body)).collect();
        let exported = this.exported(&next);
        let blobs = next.found.blobs;
        let mut shared = BTreeSet::new();
        for blob in &blobs {
            shared.extend(keys::sharing::blob(blob.id.into()).get(next.view.reader())?.map(|_| blob.id));
        }
        Ok(BackupPage { exported, proof: next.proof, bodies, blobs, catalogue, shared })
    }

    fn catalogue(&self, view: &IndexView, account: Option<&OpenKey>, parcel: &Parcel) -> Result<Catalogue, MoveError> {
        let mut buckets = Vec::new();
        for bucket in &parcel.page.buckets {
            let mut objects = Vec::new();
            for row in bucket.rows.iter().filter(|row| row.family == objects::FAMILY.index) {
                let described =
                    row.value.as_ref().map(|record| self.describe(view, account, parcel, record)).transpose()?;
                objects.push((keys::version_row(objects::FAMILY, &row.key)?.1, described));
            }
            let claim = bucket.head.as_ref().map(|head| head.bucket.claim);
            buckets.push(Listed { name: bucket.name.clone(), claim, objects });
        }
        Ok(Catalogue { buckets })
    }

    fn describe(
        &self,
        view: &IndexView,
        account: Option<&OpenKey>,
        parcel: &Parcel,
        record: &[u8],
    ) -> Result<Described, MoveError> {
        let object: Object = format::decode(record)?;
        let key = match &object.encryption {
            None => ObjectKey::None,
            Some(encryption) => match for_backup(view, account.ok_or(MoveError::Secrets)?, &encryption.kind)? {
                Some(secret) => ObjectKey::Wrapped(hex::encode(self.key.wrap(&self.cell.env.rng, &secret))),
                None => ObjectKey::Unknown,
            },
        };
        let key = match (key, &object.manifest) {
            (ObjectKey::Wrapped(wrapped), Some(manifest)) => {
                let runs = manifest.runs.iter().map(|run| (run.source, run.offset, run.len)).collect();
                ObjectKey::Manifest { wrapped, runs }
            }
            (key, _) => key,
        };
        let (body, segments) = match &object.layout {
            Layout::Inline(blob) => (Some(hex_id((*blob).into())), &[][..]),
            Layout::Segments(segments) => (None, &segments[..]),
        };
        let blobs = segments.iter().map(|segment| {
            let stored = if object.encryption.is_some() { segment.encrypted() } else { *segment };
            let id = hex_id(parcel.sources.get(&segment.blob).copied().unwrap_or(segment.blob).into());
            DescribedBlob { id, origin: hex_id(segment.blob.into()), len: stored.len, chunk_bytes: stored.chunk_bytes }
        });
        let size = object.len;
        let modified = object.modified;
        let etag = etag::show(&object.etag);
        Ok(Described { size, modified, etag, key, body, blobs: blobs.collect(), record: hex::encode(record) })
    }

    pub(super) async fn restore(
        &self,
        account: AccountId,
        step: (Epoch, u64),
        (page, bodies): (&[u8], Vec<(u128, Bytes)>),
        lost: &[u128],
        key: BackupKey,
    ) -> Result<Receipt, MoveError> {
        let mut parcel: Parcel = format::decode(page)?;
        let lost: BTreeSet<BlobId> = lost.iter().map(|id| (*id).into()).collect();
        parcel.page.bodies = bodies.into_iter().map(|(origin, body)| (origin.into(), body)).collect();
        for row in parcel.page.buckets.iter_mut().flat_map(|bucket| &mut bucket.rows).filter(|_| !lost.is_empty()) {
            let layout =
                row.value.as_ref().map(|value| copy::layout(keys::family(row.family)?, &row.key, value)).transpose()?;
            if let Some(Layout::Segments(segments)) = layout.flatten()
                && segments.iter().any(|segment| parcel.sources.get(&segment.blob).is_some_and(|id| lost.contains(id)))
            {
                row.value = None;
            }
        }
        self.check_restored(&parcel).await?;
        self.with_key(key).receive(account, step, parcel).await
    }
}
