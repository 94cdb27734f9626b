//! The worker's part in a [scan](bulkhead_transfer::chain_scan), in which a cell checks a signed chain.

use super::{
    BackupError, BackupRepository, Chain,
    chain::{BackupPointRecord, MetadataPage},
    signatures,
};
use crate::limits::backups::COMPARED_OBJECTS_MAX;
use bulkhead_model::{Timestamp, tagged::Tagged};
use bulkhead_service::env::Rng;
use bulkhead_transfer::{
    CellClient,
    call::{AccountDigests, Call, Chunk},
    chain_scan::{self, ObjectFilter, PassOutcome, SampledChunk, ScanCall, ScanResponse, ScanTerms, ScannedPage},
};
use serde::de::DeserializeOwned;
use std::ops::Range;

/// Sends the pages of a chain to the node that has the scan, from the newest to the oldest.
pub(super) struct ScanClient<'c> {
    chain: &'c Chain,
    pub node_client: CellClient,
    /// The position at which the next page must end.
    next_position: Vec<u8>,
}

impl<'c> ScanClient<'c> {
    pub async fn start(chain: &'c Chain, cell_client: &CellClient, rng: &Rng) -> Result<Self, BackupError> {
        let node_client = chain_scan::start(cell_client, rng).await?;
        Ok(Self { chain, node_client, next_position: chain.end_position() })
    }

    /// Returns the chunks that the cell asks for.
    pub async fn send_page(&mut self, page: &MetadataPage) -> Result<Vec<SampledChunk>, BackupError> {
        let signatures = page.header.signatures.clone().filter(|signatures| signatures.position == self.next_position);
        let signatures = signatures.ok_or_else(|| signatures::altered_error(&self.chain.path))?;
        self.next_position.clone_from(&signatures.previous_position);

        let page = ScannedPage {
            rows: page.rows.clone(),
            inline_bodies: page.inline_bodies.clone(),
            catalogue: page.header.catalogue.clone(),
            blobs: page.header.blobs.clone(),
            signatures,
        };
        self.send(ScanCall::Page(Box::new(page))).await
    }

    /// Fails unless the last page that was sent is the first one that the cell exported.
    pub fn check_complete(&self) -> Result<(), BackupError> {
        if self.next_position.is_empty() { Ok(()) } else { Err(signatures::altered_error(&self.chain.path)) }
    }

    /// Fails unless the chunk has the cell's signature.
    pub async fn send_chunk(&self, location: SampledChunk, chunk: Chunk) -> Result<(), BackupError> {
        self.send(ScanCall::Chunk(location, chunk)).await.map(drop)
    }

    /// Returns true if the digests are equal, and false if the cell needs all pages again.
    async fn end_pass(&mut self) -> Result<bool, BackupError> {
        match self.call(ScanCall::EndPass).await? {
            PassOutcome::Equal => Ok(true),
            PassOutcome::NeedsAnotherPass => {
                self.next_position = self.chain.end_position();
                Ok(false)
            }
            PassOutcome::Different(difference) => Err(BackupError::Damaged {
                file: self.chain.path.clone(),
                reason: format!("damaged and cannot be restored: {difference}"),
            }),
        }
    }

    async fn call<A: DeserializeOwned>(&self, call: ScanCall) -> Result<A, BackupError> {
        self.node_client.call_current_node(&Call::Scan(call)).await.map_err(crate::upgrade::scan_error)
    }

    async fn send(&self, call: ScanCall) -> Result<Vec<SampledChunk>, BackupError> {
        match self.call(call).await? {
            ScanResponse::Authentic(wanted_chunks) => Ok(wanted_chunks),
            ScanResponse::Altered => Err(signatures::altered_error(&self.chain.path)),
        }
    }
}

impl Chain {
    /// Returns the terms of a new scan up to the chain's last backup, or `None` if the chain is not signed.
    pub fn scan_terms(&self, restore: Option<(ObjectFilter, Timestamp)>, rng: &Rng) -> Option<ScanTerms> {
        self.is_signed().then(|| ScanTerms { id: rng.u64(), end_position: self.end_position(), restore })
    }

    pub fn is_signed(&self) -> bool {
        signatures::is_signed(&self.name)
    }

    fn last_backup_index(&self) -> Option<usize> {
        self.index_file_summaries.iter().rposition(|(summary, _)| summary.backup_point.is_some())
    }

    fn end_position(&self) -> Vec<u8> {
        let position = self.last_backup_index().map(|index| &self.index_file_summaries[index].0.export_position);
        position.and_then(|position| hex::decode(position).ok()).unwrap_or_default()
    }

    /// Returns the number and location of each page up to the chain's last backup, newest first.
    pub(super) fn pages_newest_first(&self) -> Vec<(usize, (u32, Range<u64>))> {
        let last_index = self.last_backup_index();
        let locations = self.page_locations().into_iter().take_while(|(index, _)| Some(*index as usize) <= last_index);
        let mut pages: Vec<_> = (1..).zip(locations).collect();
        pages.reverse();
        pages
    }

    /// Lets the cell check that the pages up to the last backup are authentic and complete, and so is a random sample
    /// of their chunks. Also compares the pages with the backup's digests, unless the chain is very large and its
    /// witnesses show that it has a single history.
    pub async fn authenticate_in_cell(
        &self,
        repository: &BackupRepository,
        cell_client: &CellClient,
    ) -> Result<(), BackupError> {
        let point = self.last_backup_point()?;
        let has_witnesses = self.index_file_summaries.iter().all(|(summary, _)| summary.feed_witness.is_some());
        let digests = (point.objects <= COMPARED_OBJECTS_MAX || !has_witnesses).then_some(&point.digests);
        self.scan(repository, cell_client, digests).await.map(drop)
    }

    /// Lets the cell check what it would check in a restore: the signatures of all pages and chunks, and the digests.
    pub async fn check_like_restore(
        &self,
        repository: &BackupRepository,
        cell_client: &CellClient,
    ) -> Result<(), BackupError> {
        self.check_complete(repository).await?;
        let scan = self.scan(repository, cell_client, Some(&self.last_backup_point()?.digests)).await?;
        self.verify_chunks(repository, Some(&scan)).await
    }

    fn last_backup_point(&self) -> Result<&BackupPointRecord, BackupError> {
        let point = self.index_file_summaries.iter().rev().find_map(|(summary, _)| summary.backup_point.as_ref());
        point.ok_or_else(|| BackupError::Damaged { file: self.path.clone(), reason: "incomplete".into() })
    }

    /// Sends the pages, and the chunks that the cell samples. The cell compares the pages with `digests`, if given.
    async fn scan(
        &self,
        repository: &BackupRepository,
        cell_client: &CellClient,
        digests: Option<&AccountDigests>,
    ) -> Result<ScanClient<'_>, BackupError> {
        let mut scan = ScanClient::start(self, cell_client, &repository.env.rng).await?;
        if let Some(digests) = digests {
            scan.call::<()>(ScanCall::StartComparison(Tagged(digests.clone()))).await?;
        }

        let mut wanted_chunks = Vec::new();
        loop {
            for (number, location) in self.pages_newest_first() {
                wanted_chunks = scan.send_page(&self.read_page(repository, number, location).await?).await?;
            }
            scan.check_complete()?;
            if digests.is_none() || scan.end_pass().await? {
                break;
            }
        }

        let pack_files: Vec<_> = self.pack_files().collect();
        for wanted in wanted_chunks {
            let chunk = self.read_chunk(repository, &pack_files, wanted.blob_and_offset, wanted.index_and_len).await?;
            scan.send_chunk(wanted, chunk).await?;
        }
        Ok(scan)
    }
}
