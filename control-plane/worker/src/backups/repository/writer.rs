//! Adds one backup to a chain (a full backup and its incremental backups). Runs on a transfer worker. The cell exports
//! the account in *pages* (batches of metadata), which are stored in index files. Object data is stored in pack files.
//!
//! A worker that has lost contact with the control plane may still be writing. Two writers cannot mix their data,
//! because pack files have random names and only one writer can create a given index file. A writer stops if the cell
//! no longer retains the change feed for its chain, if the chain is removed, or if another fleet takes over the target.

use super::{
    BackupError, BackupRepository, ChainHandle, HistoryEvent, SecretsKey,
    chain::{self, BackupPointRecord, Chain, IndexFileSummary, MetadataPage, PackFile, PageHeader},
    signatures::{self, BackupSignature},
};
use crate::limits::backups::{
    DEDUP_BLOB_BYTES_MIN, DEDUP_BLOBS_MAX, FILE_BYTES_MAX, FILE_BYTES_MIN, FILE_MEMORY_DIVISOR, INDEX_FILE_INTERVAL,
    PAGE_ATTEMPTS, SKIPPED_CHUNKS_MAX,
};
use bulkhead_api::BackupPoint;
use bulkhead_model::{CellId, Epoch, Timestamp};
use bulkhead_service::fail_point::FailPoint;
use bulkhead_transfer::{
    CellClient, Throttle,
    backup::{self, BackupPage, ExportBackup, FeedWitness},
    call::{Blob, Call, Chunk, TransferFailure},
    signing,
};
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use std::{
    collections::HashMap,
    sync::atomic::{AtomicU64, Ordering},
};
use tokio::time::Instant;

/// The control plane's record of the account that is backed up.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AccountInfo {
    pub name: String,
    pub epoch: Epoch,
    pub regions: Vec<String>,
    /// When the control plane read the record. The backup is not dated earlier, even if the worker's clock is behind.
    #[serde(rename = "at")]
    pub read_at: Timestamp,
}

impl AccountInfo {
    /// Returns the value that stands for this record in the signature of a backup from `cell`.
    pub fn digest(&self, cell: &CellId) -> u128 {
        signing::digest(&(cell, &self.name, self.epoch, &self.regions, self.read_at))
    }
}

/// The cell and account that a backup reads from.
pub struct ExportSource<'e> {
    pub cell_client: &'e CellClient,
    pub account: &'e AccountInfo,
    pub secrets_key: &'e SecretsKey,
    pub throttle: &'e Throttle,
    /// The number of bytes copied so far.
    pub copied_bytes: &'e AtomicU64,
}

/// Adds a backup to a chain, after checking that the chain's existing files are intact.
///
/// # Errors
/// Fails if a request to the cell or the backup target fails. A later call continues from the last index file.
pub async fn write(
    repository: &BackupRepository,
    handle: &ChainHandle,
    source: &ExportSource<'_>,
) -> Result<BackupPoint, BackupError> {
    let load = || Chain::load(repository, handle.account, handle.name.clone());
    let mut chain = load().await?;
    loop {
        chain.verify_pages_and_pack_file_lengths(repository).await?;
        if chain.index_file_summaries.len() < handle.index_file_count {
            return Err(repository.different_contents_error(&chain.path));
        }

        check_skipped_chunks(&chain, source.cell_client).await?;
        let mut writer = Writer::new(repository, source, chain);
        let error = match writer.run().await {
            Ok(backup_point) => return Ok(backup_point),
            Err(error) => error,
        };

        chain = load().await?;
        // If another writer has added an index file, continue after it.
        if chain.index_file_summaries.len() <= writer.chain.index_file_summaries.len() {
            return Err(error);
        }
    }
}

/// Rejects an incremental backup if the cell can now read a chunk that is missing from the chain. Unchanged objects are
/// not exported again, so only a full backup can add a chunk that has become readable.
async fn check_skipped_chunks(chain: &Chain, cell_client: &CellClient) -> Result<(), BackupError> {
    let skipped = chain.skipped_chunks();
    if skipped.len() >= SKIPPED_CHUNKS_MAX && !chain.backup_points().is_empty() {
        return Err(BackupError::Refused("the previous backup lacks too many chunks".into()));
    }

    for (blob, index, len) in skipped {
        match cell_client.read_chunk(blob, (index, len)).await {
            Ok(chunk) if chunk.remains(len).is_some() => {}
            Ok(_) => {
                return Err(BackupError::Refused("a chunk that the previous backup lacks is readable again".into()));
            }
            // The chunk was freed or its node is down, so it would be missing from a full backup too. The next backup
            // checks again.
            Err(error) => tracing::debug!(%error, "cannot read a chunk that the previous backup lacks"),
        }
    }

    Ok(())
}

/// Reads a chunk from the cell, with its signature if the chain is signed.
async fn read_chunk(
    cell_client: &CellClient,
    blob: u128,
    (index, len): (u32, u32),
    is_signed: bool,
) -> Result<(Chunk, Option<u64>), TransferFailure> {
    let cell_client = cell_client.independent_clone();
    let call = Call::ReadChunk { blob, index, len };
    let (chunk, signature): (Chunk, _) = match is_signed {
        true => cell_client.call(&call).await.map(|(chunk, signature)| (chunk, Some(signature)))?,
        false => (cell_client.call(&call).await?, None),
    };

    if chunk.is_intact_or_remains(len) {
        return Ok((chunk, signature));
    }
    Err(TransferFailure::Transient("a chunk was corrupted in transit".into()))
}

struct Writer<'w> {
    repository: &'w BackupRepository,
    source: &'w ExportSource<'w>,
    chain: Chain,
    /// The offset in the chain's pack files of each large or shared blob that has already been stored, by blob id.
    blob_offsets: HashMap<u128, u64>,
    /// The cursor of the cell's export as stored in the last index file. `position` is the cursor after the last page,
    /// which may not be in an index file yet.
    committed_position: Bytes,
    position: Bytes,
    /// Identifies the history from which all pages so far were exported. The cell refuses to continue in another one.
    feed_witness: Option<FeedWitness>,
    /// The number of pages in the chain so far.
    page_count: usize,
    /// The contents of the pack file that is being filled. `pack_offset` is its offset in the chain's pack files, taken
    /// as one byte stream.
    pack: Vec<u8>,
    pack_offset: u64,
    /// The summary of the next index file. `encrypted_pages` holds that file's pages.
    summary: IndexFileSummary,
    encrypted_pages: Vec<u8>,
    last_index_file_at: Instant,
}

impl<'w> Writer<'w> {
    fn new(repository: &'w BackupRepository, source: &'w ExportSource<'w>, chain: Chain) -> Self {
        let last_position =
            chain.index_file_summaries.last().and_then(|(summary, _)| hex::decode(&summary.export_position).ok());
        let position = Bytes::from(last_position.unwrap_or_default());
        let offset = chain.pack_files().next_back().map_or(0, |last| last.offset + last.len);
        Self {
            repository,
            source,
            blob_offsets: chain
                .index_file_summaries
                .iter()
                .flat_map(|(summary, _)| summary.blobs.iter().copied())
                .collect(),
            committed_position: position.clone(),
            position,
            feed_witness: chain.index_file_summaries.last().and_then(|(summary, _)| summary.feed_witness),
            page_count: chain.index_file_summaries.iter().map(|(summary, _)| summary.page_sizes.len()).sum(),
            pack: Vec::new(),
            pack_offset: offset,
            summary: Self::empty_summary(source),
            encrypted_pages: Vec::new(),
            last_index_file_at: repository.env.clock.now(),
            chain,
        }
    }

    fn empty_summary(
        ExportSource { cell_client, account: AccountInfo { name, epoch, regions, .. }, .. }: &ExportSource<'_>,
    ) -> IndexFileSummary {
        let cell = cell_client.cell.clone();
        let regions = regions.clone();
        let position = String::new();
        IndexFileSummary {
            cell,
            epoch: *epoch,
            regions,
            export_position: position,
            feed_witness: None,
            pack_files: Vec::new(),
            page_sizes: Vec::new(),
            blobs: Vec::new(),
            backup_point: None,
            account_name: Some(name.clone()),
            skipped_chunks: Vec::new(),
            claim: None,
        }
    }

    /// Returns the size at which a pack file or an index file is written.
    fn file_bytes(&self) -> usize {
        let bytes = self.repository.env.budgets.transfer_bytes / FILE_MEMORY_DIVISOR;
        usize::try_from(bytes).unwrap_or(usize::MAX).clamp(FILE_BYTES_MIN, FILE_BYTES_MAX)
    }

    /// Copies pages until the backup has caught up with the account. Fails if the cell no longer has the change feed
    /// entries that the backup needs.
    async fn run(&mut self) -> Result<BackupPoint, BackupError> {
        let cell_client = self.source.cell_client;
        let clock = &self.repository.env.clock;
        let mut failures = 0;
        let started_at = clock.now();
        let wall_started_at = clock.wall_time();

        loop {
            let page_started_at = clock.now();
            // A jump of the wall clock must not date the backup in the future.
            let backup_time = clock
                .wall_time()
                .min(wall_started_at.plus(page_started_at - started_at))
                .max(self.source.account.read_at);
            let pack_count_before = self.summary.pack_files.len();
            let (mut page, feed_witness) = self.next_page().await?;
            self.feed_witness = feed_witness;
            let digests = page.digests.take();
            let signature =
                page.backup_signature.map(|mac| BackupSignature { read_at: self.source.account.read_at, mac });
            let is_last = page.exported.is_last;
            let is_busy = page.exported.is_busy;

            match self.store_page(page).await? {
                Ok(()) => failures = 0,
                Err(_) if failures + 1 < PAGE_ATTEMPTS => {
                    failures += 1;
                    continue;
                }
                Err(failure) => return Err(BackupError::Unavailable(failure.to_string())),
            }

            if let Some(digests) = digests {
                let status = cell_client.status().await?;
                self.write_index_file(Some(BackupPointRecord {
                    at: backup_time,
                    objects: status.objects,
                    bytes: status.bytes,
                    digests,
                    signature,
                }))
                .await?;

                return self
                    .chain
                    .backup_points()
                    .pop()
                    .ok_or_else(|| BackupError::Refused("the chain contains no completed backup".into()));
            }

            // Prefer to write the index file just after a pack file was completed, because writing it also flushes the
            // partly filled pack file.
            let is_index_file_due = clock.now() >= self.last_index_file_at + INDEX_FILE_INTERVAL
                && (self.summary.pack_files.len() > pack_count_before || self.pack.is_empty());
            if is_index_file_due || self.encrypted_pages.len() >= self.file_bytes() {
                self.write_index_file(None).await?;
            }

            if is_last {
                while !cell_client.call::<bool>(&Call::AdvanceDigests).await? {}
            } else if is_busy {
                self.source.throttle.yield_to_tenants(clock.now() - page_started_at).await;
            }
        }
    }

    /// Fetches the next page from the cell. Fails if the cell no longer retains the change feed for this chain, or
    /// has another history.
    async fn next_page(&self) -> Result<(BackupPage, Option<FeedWitness>), TransferFailure> {
        let feed_consumer = backup::feed_consumer_name(&self.chain.name);
        let position = self.position.clone();
        let committed_position = self.committed_position.clone();
        let SecretsKey::Sealed(key) = self.source.secrets_key.clone();
        let request = ExportBackup { feed_consumer, position, witness: self.feed_witness, committed_position, key };

        crate::upgrade::export_backup_page(self.source.cell_client, request).await
    }

    /// Stores a page with its chunks. The inner error means that a chunk could not be read, possibly because its object
    /// has since been deleted.
    async fn store_page(
        &mut self,
        BackupPage { exported, inline_bodies, blobs, catalogue, shared_blobs: shared_blob_ids, signatures, .. }: BackupPage,
    ) -> Result<Result<(), TransferFailure>, BackupError> {
        let Some(rows) = exported.page else { return Ok(Ok(())) };
        let source = self.source;
        let started_at = self.repository.env.clock.now();
        let mut offsets: HashMap<_, _> =
            blobs.iter().filter_map(|blob| Some((blob.id, *self.blob_offsets.get(&blob.id)?))).collect();
        let new_blobs: Vec<_> = blobs.iter().copied().filter(|blob| !offsets.contains_key(&blob.id)).collect();
        let chunks = new_blobs.clone().into_iter().flat_map(|blob| blob.chunks().map(move |chunk| (blob, chunk)));
        let is_signed = signatures::is_signed(&self.chain.name);
        let read = |(blob, chunk): (Blob, (u32, u32))| {
            async move { (blob, chunk, read_chunk(source.cell_client, blob.id, chunk, is_signed).await) }.boxed()
        };
        let concurrency = Blob::chunk_concurrency(&new_blobs, &self.repository.env.budgets);
        let mut chunks = stream::iter(chunks).map(read).buffered(concurrency).boxed();
        let mut total_bytes = 0;

        while let Some((blob, (index, len), chunk)) = chunks.next().await {
            let (chunk, signature) = match chunk {
                Ok(chunk_and_signature) => chunk_and_signature,
                Err(failure) => return Ok(Err(failure)),
            };

            let offset = self.pack_offset + self.pack.len() as u64;
            offsets.entry(blob.id).or_insert(offset);
            let remains = chunk.remains(len);
            if remains.is_some() && self.summary.skipped_chunks.len() < SKIPPED_CHUNKS_MAX {
                self.summary.skipped_chunks.push((blob.id, index, len));
            }

            let (label, plaintext) = match remains {
                Some(remains) => (super::repair::skipped_chunk_label(offset), remains),
                None => (format!("chunk {offset}"), chunk.bytes.clone()),
            };

            let plaintext = match signature {
                Some(signature) => [&plaintext[..], &signature.to_be_bytes()].concat().into(),
                None => plaintext,
            };
            self.chain.cipher.encrypt_into(&self.repository.env.rng, &label, &plaintext, &mut self.pack);
            if self.pack.len() >= self.file_bytes() {
                self.write_pack_file().await?;
            }

            total_bytes += chunk.bytes.len() as u64;
            source.copied_bytes.fetch_add(len.into(), Ordering::Relaxed);
            if source.throttle.clock.now() < started_at + source.throttle.transfer_time(total_bytes) {
                tokio::time::sleep_until(started_at + source.throttle.transfer_time(total_bytes)).await;
            }
        }

        source.copied_bytes.fetch_add(inline_bodies.iter().map(|(_, body)| body.len() as u64).sum(), Ordering::Relaxed);
        let offset_of = |blob: &Blob| offsets.get(&blob.id).copied().unwrap_or(0);
        let may_track_small_blobs = self.blob_offsets.len() < DEDUP_BLOBS_MAX / 2;
        for blob in new_blobs
            .iter()
            .filter(|blob| {
                blob.len >= DEDUP_BLOB_BYTES_MIN || may_track_small_blobs && shared_blob_ids.contains(&blob.id)
            })
            .take(DEDUP_BLOBS_MAX.saturating_sub(self.blob_offsets.len()))
        {
            self.blob_offsets.insert(blob.id, offset_of(blob));
            self.summary.blobs.push((blob.id, offset_of(blob)));
        }

        let blobs = blobs.iter().map(|blob| (*blob, offset_of(blob)));
        let sizes = inline_bodies.iter().map(|(blob_id, body)| (*blob_id, body.len()));
        let page = MetadataPage {
            header: PageHeader { catalogue, blobs: blobs.collect(), inline_body_sizes: sizes.collect(), signatures },
            inline_bodies,
            rows,
        };
        let len_before = self.encrypted_pages.len();
        self.page_count += 1;
        self.position = exported.position;

        self.chain.cipher.encrypt_into(
            &self.repository.env.rng,
            &format!("page {}", self.page_count),
            &page.encode(),
            &mut self.encrypted_pages,
        );

        self.summary.page_sizes.push((self.encrypted_pages.len() - len_before) as u64);
        Ok(Ok(()))
    }

    /// Fails if the backup was stopped or replaced, or its files were removed. Writing another file would then recreate
    /// a removed chain.
    async fn check_still_active(&self) -> Result<(), BackupError> {
        self.next_page().await?;
        let last_index_file =
            (0..).zip(&self.chain.index_file_summaries).last().map(|(number, _)| self.chain.index_file_path(number));
        match self.summary.pack_files.last().map(|pack| self.chain.pack_file_path(&pack.name)).or(last_index_file) {
            Some(last_file) => chain::read_range(self.repository, &last_file, 0..1).await.map(drop),
            None if self.repository.history(self.chain.account).await?.0.contains(&HistoryEvent::ChainStarted) => {
                Ok(())
            }
            None => Err(BackupError::Refused("the account's backups were removed from the target".into())),
        }
    }

    async fn write(&self, name: &str, bytes: Vec<u8>) -> Result<(), BackupError> {
        self.repository.write(name, bytes.into(), self.repository.retain_until(&self.chain.name)).await
    }

    async fn write_pack_file(&mut self) -> Result<(), BackupError> {
        self.check_still_active().await?;
        let name = format!("{:032x}", self.repository.env.rng.u128());
        let bytes = std::mem::take(&mut self.pack);
        let len = bytes.len() as u64;
        self.write(&self.chain.pack_file_path(&name), bytes).await?;
        FailPoint::BackupStep.hit();
        self.summary.pack_files.push(PackFile { name, offset: self.pack_offset, len });
        self.pack_offset += len;
        Ok(())
    }

    async fn write_index_file(&mut self, backup_point: Option<BackupPointRecord>) -> Result<(), BackupError> {
        if !self.pack.is_empty() {
            self.write_pack_file().await?;
        }

        self.check_still_active().await?;
        let summary = std::mem::replace(&mut self.summary, Self::empty_summary(self.source));
        let export_position = hex::encode(&self.position);
        let summary = IndexFileSummary {
            export_position,
            feed_witness: self.feed_witness,
            backup_point,
            claim: self.repository.claim,
            ..summary
        };
        let number = u32::try_from(self.chain.index_file_summaries.len()).unwrap_or(u32::MAX);
        let mut encrypted_summary = Vec::new();
        let plaintext = serde_json::to_vec(&summary).expect("plain data");
        self.chain.cipher.encrypt_into(
            &self.repository.env.rng,
            &format!("index {number}"),
            &plaintext,
            &mut encrypted_summary,
        );

        let mut file = chain::length_prefixed(&encrypted_summary);
        let header_len = file.len() as u64;
        file.append(&mut self.encrypted_pages);
        self.write(&self.chain.index_file_path(number), file).await?;
        FailPoint::BackupStep.hit();
        self.chain.index_file_summaries.push((summary, header_len));
        self.committed_position = self.position.clone();
        self.last_index_file_at = self.repository.env.clock.now();
        Ok(())
    }
}
