//! Verifies a backup chain (a full backup and its incremental backups) by reading it back from the backup target. This
//! is done before a new backup depends on the chain, and before older chains are removed.
//!
//! A chain consists of *index files*, which hold *pages* (batches of metadata), and *pack files*, which hold the
//! chunks.

use super::{
    BackupError, BackupRepository, Chain, ChainMarker,
    chain::{damaged_error, read_range},
    scan::ScanClient,
};
use crate::limits::backups::CONCURRENT_INDEX_FILE_READS;
use bulkhead_transfer::{call::Blob, chain_scan::SampledChunk};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};

impl Chain {
    /// Fails if the chain is already known to be damaged.
    pub(super) fn check_usable(&self) -> Result<(), BackupError> {
        if self.has_marker(ChainMarker::Damaged) {
            return Err(BackupError::Damaged { file: self.path.clone(), reason: "marked as damaged".into() });
        }
        self.index_file_error.clone().map_or(Ok(()), Err)
    }

    /// Checks that the chain has a completed backup, and that no file is missing or too short. Reads only the last byte
    /// of each file, so it transfers no tenant data and can run in any region.
    pub(super) async fn check_complete(&self, repository: &BackupRepository) -> Result<(), BackupError> {
        self.check_usable()?;
        if self.backup_points().is_empty() {
            return Err(BackupError::Damaged { file: self.path.clone(), reason: "incomplete".into() });
        }

        let index_file_checks = (0..).zip(&self.index_file_summaries).map(|(number, (summary, header_len))| {
            verify_length(repository, self.index_file_path(number), header_len + summary.page_sizes.iter().sum::<u64>())
                .boxed()
        });
        let pack_file_checks =
            self.pack_files().map(|pack| verify_length(repository, self.pack_file_path(&pack.name), pack.len).boxed());
        let checks: Vec<_> = index_file_checks.chain(pack_file_checks).collect();
        stream::iter(checks).buffered(CONCURRENT_INDEX_FILE_READS).try_collect().await
    }

    /// Reads the chain back from the target.
    ///
    /// # Errors
    /// Returns [`BackupError::Damaged`] if a page or chunk cannot be read.
    pub async fn verify(&self, repository: &BackupRepository) -> Result<(), BackupError> {
        self.verify_pages_and_pack_file_lengths(repository).await?;
        // Verify the chunks only once, because reading them is expensive. If Object Lock or missing permissions prevent
        // the removal of older chains, this function is called again every day.
        if self.has_marker(ChainMarker::Verified) { Ok(()) } else { self.verify_chunks(repository, None).await }
    }

    /// Like [`Chain::verify`], but always reads the chunks.
    ///
    /// # Errors
    /// Returns [`BackupError::Damaged`] if a page or chunk cannot be read.
    pub async fn verify_completely(&self, repository: &BackupRepository) -> Result<(), BackupError> {
        self.verify_pages_and_pack_file_lengths(repository).await?;
        self.verify_chunks(repository, None).await
    }

    /// Decrypts and thereby checks every page of every index file, and checks that no pack file is missing or too
    /// short. Does not read the chunks.
    pub(super) async fn verify_pages_and_pack_file_lengths(
        &self,
        repository: &BackupRepository,
    ) -> Result<(), BackupError> {
        self.check_usable()?;
        let page_checks = (1..).zip(self.page_locations()).map(|(page_number, location)| {
            self.read_page(repository, page_number, location).map(|page| page.map(drop)).boxed()
        });
        let pack_file_checks =
            self.pack_files().map(|pack| verify_length(repository, self.pack_file_path(&pack.name), pack.len).boxed());
        let checks: Vec<_> = page_checks.chain(pack_file_checks).collect();
        stream::iter(checks).buffered(CONCURRENT_INDEX_FILE_READS).try_collect().await
    }

    /// Decrypts and thereby checks every chunk that a page refers to. The cell of `scan` also checks their signatures.
    pub(super) async fn verify_chunks(
        &self,
        repository: &BackupRepository,
        scan: Option<&ScanClient<'_>>,
    ) -> Result<(), BackupError> {
        let pack_files = &self.pack_files().collect::<Vec<_>>();
        let mut max_verified_offset = None;
        for (page_number, location) in (1..).zip(self.page_locations()) {
            let mut blobs = self.read_page(repository, page_number, location).await?.header.blobs;
            // Skip the blobs that were verified with an earlier page. They have lower offsets than this page's new
            // blobs.
            blobs.retain(|(blob, offset)| blob.len > 0 && Some(*offset) > max_verified_offset);
            max_verified_offset = blobs.iter().map(|(_, offset)| *offset).max().max(max_verified_offset);

            let new_blobs: Vec<_> = blobs.iter().map(|(blob, _)| *blob).collect();
            let concurrency = Blob::chunk_concurrency(&new_blobs, &repository.env.budgets);
            let mut reads = Vec::new();
            for (blob, offset) in blobs {
                for index_and_len in blob.chunks() {
                    let read = async move {
                        let chunk = self.read_chunk(repository, pack_files, (blob, offset), index_and_len).await?;
                        let Some(scan) = scan else { return Ok(()) };
                        scan.send_chunk(SampledChunk { blob_and_offset: (blob, offset), index_and_len }, chunk).await
                    };
                    reads.push(read.boxed());
                }
            }

            stream::iter(reads).buffered(concurrency).try_collect::<()>().await?;
        }

        Ok(())
    }
}

async fn verify_length(repository: &BackupRepository, file: String, len: u64) -> Result<(), BackupError> {
    let last_byte = read_range(repository, &file, len.saturating_sub(1)..len).await?;
    if last_byte.is_empty() { Err(damaged_error(&file)) } else { Ok(()) }
}
