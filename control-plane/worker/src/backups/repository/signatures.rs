//! Checks the signatures that a cell has put on a backup chain. Only the control plane can do that, because workers do
//! not get the key.
//!
//! A chain's name says whether it is signed. All of its keys are derived from that name, so a worker cannot change it.

use super::{BackupError, BackupRepository, Chain, ChainHandle, IndexFileSummary, writer::AccountInfo};
use crate::limits::backups::{AUTHENTICATED_CHUNKS_MAX, CONCURRENT_INDEX_FILE_READS};
use bulkhead_model::Timestamp;
use bulkhead_transfer::{
    signing::ChainKey,
    terms::{ChainPurpose, JobTerms},
};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};

/// Is part of the name of a signed chain.
pub(super) const SIGNED_MARKER: &str = "-signed";

pub(super) fn is_signed(chain_name: &str) -> bool {
    chain_name.contains(SIGNED_MARKER)
}

/// The cell's statement that a backup is complete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSignature {
    /// See [`AccountInfo::read_at`].
    pub read_at: Timestamp,
    pub mac: u128,
}

fn altered_error(file: &str) -> BackupError {
    BackupError::Damaged { file: file.to_owned(), reason: "not what the cell has signed".into() }
}

impl BackupRepository {
    /// Returns the terms of a job that uses the chain, or `None` if the chain is not signed.
    ///
    /// # Errors
    /// Fails if the repository was opened without the master key.
    pub fn job_terms(&self, chain: &ChainHandle, purpose: ChainPurpose) -> Result<Option<JobTerms>, BackupError> {
        let terms = || self.secrets_key(chain).map(|secrets_key| JobTerms::SignedChain { secrets_key, purpose });
        is_signed(&chain.name).then(terms).transpose()
    }
}

impl Chain {
    /// Returns `None` if the chain is not signed, or if this process is a worker.
    fn signing_key(&self, repository: &BackupRepository) -> Option<ChainKey> {
        repository.keys.secrets_key(&self.path).filter(|_| is_signed(&self.name)).as_ref().map(ChainKey::new)
    }

    /// Whether a copy at this position has imported all pages. Always true for a chain that is not signed.
    pub fn ends_at(&self, position: &[u8]) -> bool {
        let last_position = self.index_file_summaries.last().map(|(summary, _)| &summary.export_position);
        !is_signed(&self.name) || last_position == Some(&hex::encode(position))
    }

    /// Fails if the summary completes a backup that the cell has not signed.
    pub(super) fn authenticate_summary(
        &self,
        repository: &BackupRepository,
        file: &str,
        summary: &IndexFileSummary,
    ) -> Result<(), BackupError> {
        let Some((key, point)) = self.signing_key(repository).zip(summary.backup_point.as_ref()) else { return Ok(()) };
        let Some(BackupSignature { read_at, mac }) = point.signature else { return Err(altered_error(file)) };

        let name = summary.account_name.clone().unwrap_or_default();
        let account = AccountInfo { name, epoch: summary.epoch, regions: summary.regions.clone(), read_at };
        let position = hex::decode(&summary.export_position).unwrap_or_default();
        let expected_mac = key.backup_signature(account.digest(&summary.cell), &position, &point.digests);
        if mac == expected_mac && point.at >= read_at { Ok(()) } else { Err(altered_error(file)) }
    }

    /// Checks that the pages up to the last backup are authentic and complete, and so is a random sample of their
    /// chunks. Reading all chunks would send every backup through the control plane.
    pub async fn authenticate_contents(&self, repository: &BackupRepository) -> Result<(), BackupError> {
        let Some(key) = self.signing_key(repository) else { return Ok(()) };
        let Some(last_index) = self.backup_points().pop().map(|point| point.last_index_number) else { return Ok(()) };
        let locations = self.page_locations().into_iter().take_while(|(index, _)| *index <= last_index);
        let reads = (1..).zip(locations).map(|(number, location)| self.read_page(repository, number, location).boxed());
        let mut pages = stream::iter(Vec::from_iter(reads)).buffered(CONCURRENT_INDEX_FILE_READS);

        let mut position = Vec::new();
        let mut sample = Vec::new();
        let mut chunk_count = 0;
        while let Some(page) = pages.try_next().await? {
            let signed = page.to_signed().filter(|page| key.is_authentic(page) && page.previous_position == position);
            position = signed.ok_or_else(|| altered_error(&self.path))?.position;

            // This is reservoir sampling, in which every chunk has the same chance.
            for (blob, offset) in page.header.blobs {
                for chunk in blob.chunks() {
                    chunk_count += 1;
                    if sample.len() < AUTHENTICATED_CHUNKS_MAX {
                        sample.push(((blob, offset), chunk));
                    } else if let Ok(slot) = usize::try_from(repository.env.rng.below(chunk_count))
                        && let Some(sampled) = sample.get_mut(slot)
                    {
                        *sampled = ((blob, offset), chunk);
                    }
                }
            }
        }
        if hex::encode(position) != self.index_file_summaries[last_index as usize].0.export_position {
            return Err(altered_error(&self.path));
        }

        let pack_files: Vec<_> = self.pack_files().collect();
        for ((blob, offset), (index, len)) in sample {
            let chunk = self.read_chunk(repository, &pack_files, (blob, offset), (index, len)).await?;
            if !key.chunk_key().is_authentic((blob.id, index), &chunk) {
                return Err(altered_error(&self.path));
            }
        }
        Ok(())
    }
}
