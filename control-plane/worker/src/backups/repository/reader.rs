//! Restores a backup into a cell, either as a copy of the whole account or as selected objects in a bucket.
//!
//! The backup is read from a *chain* (a full backup and its incremental backups), one *page* (batch of exported
//! metadata) at a time. Pages are stored in the chain's *index files*, and object data in its *pack files*.

use super::{
    BackupError, BackupRepository, Chain, SecretsKey,
    chain::{MetadataPage, PackFile},
    scan::ScanClient,
};
use crate::limits::backups::{CONCURRENT_OBJECT_RESTORES, SKIPPED_ITEMS_LISTED_MAX};
use bulkhead_api::RestoreOutcome;
use bulkhead_model::{Epoch, Timestamp};
use bulkhead_service::fail_point::FailPoint;
use bulkhead_transfer::{
    CellClient, Throttle,
    backup::{CatalogueObject, ObjectLockCall, RestoreObject, RestoreObjectOutcome, parse_blob_id},
    call::{AccountStatus, Blob, Call, Chunk, ImportReceipt, TransferFailure},
    chain_scan::{ObjectFilter, ObjectSelector, SelectedObject},
    complete_import,
    ticket::SealedBackupKey,
};
use bytes::Bytes;
use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, Shared, join_all},
    stream,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, HashSet},
    sync::atomic::{AtomicBool, Ordering},
};

/// Reports the progress of a restore.
pub type ProgressFn<'p> = &'p (dyn Fn(&RestoreOutcome) + Sync);

/// The damaged blobs of one page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DamagedBlobs {
    #[serde(rename = "step")]
    page_number: usize,
    blobs: Vec<u128>,
}

pub struct BackupReader<'r> {
    repository: &'r BackupRepository,
    chain: &'r Chain,
    pack_files: Vec<&'r PackFile>,
    cell_client: &'r CellClient,
    throttle: Throttle,
    has_found_damage: AtomicBool,
    /// Whether to treat a chunk that was left out of the backup, because it was damaged in the cell, as an error. If
    /// false, the cell gets the chunk's remains.
    requires_all_chunks: bool,
}

/// Records an item that the restore has skipped, unless it is already listed.
pub fn record_skipped(outcome: &mut RestoreOutcome, item: String) {
    if !outcome.skipped_examples.contains(&item) {
        outcome.skipped_count += 1;
        outcome.skipped_examples.extend((outcome.skipped_examples.len() < SKIPPED_ITEMS_LISTED_MAX).then_some(item));
    }
}

/// The objects to restore.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ObjectSelection {
    pub bucket: String,
    pub prefix: String,
    #[serde(rename = "is_one_key")]
    pub is_single_key: bool,
    #[serde(rename = "into")]
    pub destination_bucket: String,
    #[serde(rename = "began")]
    pub started_at: Timestamp,
    /// The key that decrypts the account's secrets in the backup, itself encrypted so that only the cell can read it.
    /// It lets the cell re-encrypt objects whose account key it has lost.
    #[serde(default)]
    #[serde(rename = "secrets")]
    pub secrets_key: Option<SealedBackupKey>,
}

impl ObjectSelection {
    pub fn filter(&self) -> ObjectFilter {
        ObjectFilter { bucket: self.bucket.clone(), prefix: self.prefix.clone(), is_single_key: self.is_single_key }
    }
}

impl<'r> BackupReader<'r> {
    pub fn new(
        repository: &'r BackupRepository,
        chain: &'r Chain,
        cell_client: &'r CellClient,
        throttle: Throttle,
        requires_all_chunks: bool,
    ) -> Self {
        Self {
            repository,
            chain,
            pack_files: chain.pack_files().collect(),
            cell_client,
            throttle,
            has_found_damage: AtomicBool::new(false),
            requires_all_chunks,
        }
    }

    /// Whether any chunk that was read from the backup was damaged or missing.
    pub fn has_found_damage(&self) -> bool {
        self.has_found_damage.load(Ordering::Relaxed)
    }

    async fn read_chunk(&self, blob_and_offset: (Blob, u64), (index, len): (u32, u32)) -> Result<Chunk, BackupError> {
        let chunk = self.chain.read_chunk(self.repository, &self.pack_files, blob_and_offset, (index, len)).await;
        self.has_found_damage.fetch_or(matches!(chunk, Err(BackupError::Damaged { .. })), Ordering::Relaxed);
        if self.requires_all_chunks && chunk.as_ref().is_ok_and(|chunk| chunk.remains(len).is_some()) {
            let reason = "not in the backup, because it was damaged when the backup was made".into();
            return Err(BackupError::Damaged { file: "the object".into(), reason });
        }
        chunk
    }

    /// Makes a call to the cell, and then sends the page's chunks that the cell requests in its response.
    async fn call_and_send_chunks(&self, page: &MetadataPage, call: &Call) -> Result<AccountStatus, BackupError> {
        let cell_client = self.cell_client.independent_clone();
        self.send_chunks(page, &cell_client, cell_client.call(call).await?, &AtomicBool::default()).await
    }

    /// Sends the chunks that the cell requested in `receipt`. `cell_client` must be connected to the node that returned
    /// the receipt. Sets `has_skipped_chunk` if the backup has only the remains of one of the chunks.
    async fn send_chunks(
        &self,
        page: &MetadataPage,
        cell_client: &CellClient,
        receipt: ImportReceipt,
        has_skipped_chunk: &AtomicBool,
    ) -> Result<AccountStatus, BackupError> {
        let read_error = Mutex::new(None);
        let read = |blob: Blob, (index, len): (u32, u32)| {
            let read_error = &read_error;
            let blob_and_offset = page.header.blobs.iter().find(|(candidate, _)| candidate.id == blob.id).copied();
            async move {
                let blob_and_offset = blob_and_offset
                    .ok_or_else(|| TransferFailure::Permanent("a blob is missing from a page of the backup".into()))?;
                self.read_chunk(blob_and_offset, (index, len))
                    .await
                    .inspect(|chunk| _ = has_skipped_chunk.fetch_or(chunk.remains(len).is_some(), Ordering::Relaxed))
                    .map_err(|error| TransferFailure::Transient(read_error.lock().insert(error).to_string()))
            }
            .boxed()
        };

        let result = complete_import(receipt, cell_client, &self.throttle, read).await;
        result.map_err(|failure| read_error.lock().take().unwrap_or(failure.into()))
    }

    /// Imports the backup's pages into the account's copy that started at `copy_epoch`, continuing after those that the
    /// copy already has. Omits the blobs in `blobs_to_skip`. If a page has other damaged blobs, stops before that page,
    /// adds the affected objects to `outcome`, and returns those blobs.
    ///
    /// # Errors
    /// Fails if an index file is damaged, or if a request to the cell or the backup target fails.
    pub async fn import_pages(
        &self,
        (copy_epoch, secrets_key): (Epoch, &SecretsKey),
        mut blobs_to_skip: Option<DamagedBlobs>,
        outcome: &mut RestoreOutcome,
        report_progress: ProgressFn<'_>,
    ) -> Result<Option<DamagedBlobs>, BackupError> {
        let imported_pages = usize::try_from(self.cell_client.status().await?.import_step).unwrap_or(usize::MAX);
        for (page_number, location) in (1..).zip(self.chain.page_locations()).skip(imported_pages) {
            let page = self.chain.read_page(self.repository, page_number, location).await?;
            let skipped_blobs =
                blobs_to_skip.take_if(|damaged| damaged.page_number == page_number).map(|damaged| damaged.blobs);
            let start_epoch = copy_epoch;
            let step = page_number as u64;
            let lost_blobs = skipped_blobs.clone().unwrap_or_default();
            let bodies = page.inline_bodies.clone();
            let call = match (page.to_signed(), secrets_key.clone()) {
                (Some(page), _) => Call::RestoreSigned { start_epoch, step, page, lost_blobs },
                (None, SecretsKey::Sealed(key)) => {
                    Call::RestoreSealed { start_epoch, step, page: page.rows.clone(), bodies, lost_blobs, key }
                }
            };

            let status = match self.call_and_send_chunks(&page, &call).await {
                Err(BackupError::Damaged { .. }) if skipped_blobs.is_none() => {
                    return Ok(Some(DamagedBlobs {
                        page_number,
                        blobs: self.find_damaged_blobs(&page, outcome).await?,
                    }));
                }
                result => result?,
            };

            if status.import_step < page_number as u64 {
                return Err(BackupError::Unavailable("the copy was replaced during the restore".into()));
            }

            FailPoint::BackupStep.hit();
            outcome.objects = status.objects;
            outcome.bytes = status.bytes;
            report_progress(outcome);
        }

        Ok(None)
    }

    /// Reads all blobs of a page, and returns those that are damaged.
    async fn find_damaged_blobs(
        &self,
        page: &MetadataPage,
        outcome: &mut RestoreOutcome,
    ) -> Result<Vec<u128>, BackupError> {
        let mut damaged_blobs = Vec::new();
        let mut reported_objects = HashSet::new();
        for &(blob, offset) in &page.header.blobs {
            for chunk in blob.chunks() {
                match self.read_chunk((blob, offset), chunk).await {
                    Ok(_) => {}
                    Err(damage @ BackupError::Damaged { .. }) => {
                        for object_name in referencing_objects(page, blob.id) {
                            if reported_objects.insert(object_name.clone()) {
                                record_skipped(outcome, format!("{object_name}: {damage}"));
                            }
                        }
                        damaged_blobs.push(blob.id);
                        break;
                    }
                    Err(error) => return Err(error),
                }
            }
        }

        Ok(damaged_blobs)
    }

    /// Restores each selected object atomically.
    ///
    /// # Errors
    /// Fails in the same cases as [`BackupReader::import_pages`].
    pub async fn restore_objects(
        &self,
        selection: &ObjectSelection,
        restores_object_locks: bool,
        outcome: &mut RestoreOutcome,
        report_progress: ProgressFn<'_>,
    ) -> Result<(), BackupError> {
        let mut selector = ObjectSelector::new(selection.filter());
        let mut scan = match self.chain.is_signed() {
            true => Some(ScanClient::start(self.chain, self.cell_client, &self.repository.env.rng).await?),
            false => None,
        };
        let cell_client = &scan.as_ref().map_or(self.cell_client, |scan| &scan.node_client).clone();

        for (page_number, location) in self.chain.pages_newest_first() {
            let page = self.chain.read_page(self.repository, page_number, location).await?;
            let objects = selector.select(&page.header.catalogue, page.header.signatures.as_ref())?;
            if let Some(scan) = &mut scan {
                scan.send_page(&page).await?;
            }
            if objects.is_empty() {
                continue;
            }

            let bodies: BTreeMap<_, _> = page.inline_bodies.iter().cloned().collect();

            // If objects share a blob, the later ones wait until the first has been restored, so that the cell receives
            // the blob only once.
            let mut restores = Vec::new();
            let mut first_restore_by_blob = BTreeMap::<&String, Shared<BoxFuture<'_, _>>>::new();
            for selected @ SelectedObject { key, object, .. } in objects {
                let dependencies: Vec<_> =
                    object.blobs.iter().filter_map(|blob| first_restore_by_blob.get(&blob.id).cloned()).collect();
                let restore =
                    self.restore_object(cell_client, (&page, &bodies), selection, restores_object_locks, selected);
                let restore = join_all(dependencies).then(move |_| restore).boxed().shared();
                for blob in &object.blobs {
                    first_restore_by_blob.entry(&blob.id).or_insert_with(|| restore.clone());
                }
                restores.push(restore.map(move |restore| (key, restore)).boxed());
            }

            let mut restores = stream::iter(restores).buffer_unordered(CONCURRENT_OBJECT_RESTORES);
            while let Some((key, result)) = restores.next().await {
                match result {
                    Ok(Ok(size)) => (outcome.objects, outcome.bytes) = (outcome.objects + 1, outcome.bytes + size),
                    Ok(Err(reason)) => record_skipped(outcome, format!("{}/{key}: {reason}", selection.bucket)),
                    Err(damage @ BackupError::Damaged { .. }) => {
                        record_skipped(outcome, format!("{}/{key}: {damage}", selection.bucket))
                    }
                    Err(BackupError::Refused(reason)) => {
                        return Err(BackupError::Refused(format!("{}/{key}: {reason}", selection.destination_bucket)));
                    }
                    Err(error) => return Err(error),
                }
            }

            FailPoint::BackupStep.hit();
            report_progress(outcome);
        }

        if let Some(scan) = scan {
            scan.check_complete()?;
        }
        if !selector.has_found_bucket() {
            return Err(BackupError::Refused(format!("the backup has no bucket {}", selection.bucket)));
        }
        if outcome.objects + outcome.skipped_count == 0 {
            return Err(BackupError::Refused(format!("the backup has no such object in bucket {}", selection.bucket)));
        }
        Ok(())
    }

    /// Restores one object. Returns its size, or the reason why the cell has skipped it.
    async fn restore_object(
        &self,
        cell_client: &CellClient,
        (page, bodies): (&MetadataPage, &BTreeMap<u128, Bytes>),
        selection: &ObjectSelection,
        restores_object_locks: bool,
        SelectedObject { key, object, signature }: SelectedObject<'_>,
    ) -> Result<Result<u64, String>, BackupError> {
        let body =
            object.inline_blob_id.as_deref().and_then(parse_blob_id).and_then(|blob_id| bodies.get(&blob_id).cloned());
        let bucket = selection.destination_bucket.clone();
        let key = key.to_owned();
        let started_at = selection.started_at;
        let secrets_key = selection.secrets_key.clone();
        let mut request = RestoreObject {
            bucket,
            key,
            object: object.clone(),
            inline_body: body,
            started_at,
            verify_cursor: 0,
            sealed_backup_key: secrets_key,
            signature,
        };
        let cell_client = cell_client.independent_clone();

        loop {
            let call_started_at = self.throttle.clock.now();
            let object_call = Box::new(request.clone());
            let call = if restores_object_locks {
                Call::ObjectLock(ObjectLockCall::Restore(object_call))
            } else {
                Call::RestoreObject(object_call)
            };

            // In a signed chain, only the node that has the scan accepts the object.
            let response = match self.chain.is_signed() {
                true => cell_client.call_current_node(&call).await.map_err(TransferFailure::from)?,
                false => cell_client.call(&call).await?,
            };

            match response {
                RestoreObjectOutcome::Storing(receipt) => {
                    let has_skipped_chunk = AtomicBool::default();
                    return match self.send_chunks(page, &cell_client, receipt, &has_skipped_chunk).await {
                        // The cell refuses the remains of a chunk if the object needs a lost block.
                        Err(BackupError::Refused(reason)) if has_skipped_chunk.load(Ordering::Relaxed) => {
                            Ok(Err(format!("{reason}; the backup lacks data that was damaged when it was made")))
                        }
                        result => result.map(|_| Ok(object.size)),
                    };
                }
                RestoreObjectOutcome::Skipped(reason) => return Ok(Err(reason)),
                RestoreObjectOutcome::Intact { next, bytes } => {
                    tokio::time::sleep_until(
                        call_started_at + self.throttle.transfer_time(bytes * CONCURRENT_OBJECT_RESTORES as u64),
                    )
                    .await;
                    let Some(next) = next else { return Ok(Ok(object.size)) };
                    request.verify_cursor = next;
                }
            }
        }
    }
}

/// The objects of a page that reference a blob.
fn referencing_objects(page: &MetadataPage, id: u128) -> Vec<String> {
    let references_blob = |object: &Option<CatalogueObject>| {
        object.iter().flat_map(|object| &object.blobs).any(|blob| parse_blob_id(&blob.id) == Some(id))
    };
    let mut object_names = Vec::new();
    for bucket in &page.header.catalogue.buckets {
        object_names.extend(
            bucket
                .objects
                .iter()
                .filter(|(_, object)| references_blob(object))
                .map(|(key, _)| format!("{}/{key}", bucket.name)),
        );
    }

    if object_names.is_empty() {
        vec![format!("a noncurrent version or an upload part (blob {id:x})")]
    } else {
        object_names
    }
}
