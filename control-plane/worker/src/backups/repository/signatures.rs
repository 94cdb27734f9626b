//! Checks the signatures that a cell has put on a chain's backups. Only the control plane can do that, because workers
//! do not get the key. The signatures of pages and chunks are checked by cells.
//!
//! A chain's name says whether it is signed. All of its keys are derived from that name, so a worker cannot change it.

use super::{BackupError, BackupRepository, Chain, ChainHandle, IndexFileSummary, writer::AccountInfo};
use bulkhead_model::Timestamp;
use bulkhead_transfer::{
    signing::ChainKey,
    terms::{ChainPurpose, JobTerms},
};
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

pub(super) fn altered_error(file: &str) -> BackupError {
    BackupError::Damaged { file: file.to_owned(), reason: "not what was signed when it was backed up".into() }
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
}
