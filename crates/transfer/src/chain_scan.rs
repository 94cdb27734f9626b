//! Lets a cell check that a transfer worker has read a whole signed backup chain, and has acted on all of it.
//!
//! In a *scan*, the worker sends every page (batch of metadata) of the chain to one node, newest first. The node
//! authenticates each page and their order, and decides what else the worker must send: the selected objects in a
//! restore, or otherwise a random sample of the chunks. The control plane then asks the node for the result.
//!
//! A scan can also compute the digests that a restore of the chain would have, without storing anything. To bound the
//! node's memory, that can take several *passes* over the pages.
//!
//! A scan exists only in the node's memory. If the node fails, the job starts again.

use crate::{
    CellClient,
    backup::{Catalogue, CatalogueObject, RestoreObjectOutcome},
    call::{AccountDigests, Blob, Call, Chunk, ImportReceipt, TransferFailure},
    limits::{CALL_TIMEOUT, RESTORE_KEYS_MAX, SAMPLED_CHUNKS_MAX},
    signing::{self, ChainKey, PageSignatures, SignedPage},
};
use bulkhead_model::{ClaimId, Timestamp, tagged::Tagged};
use bulkhead_service::env::Rng;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Add new variants only at the end, because cells running other builds decode them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScanCall {
    /// Starts the scan in the job's terms on this node. It replaces the account's earlier scan of the same kind.
    Start,
    /// Returns [`ScanResponse`], as does the next call.
    Page(Box<ScannedPage>),
    Chunk(SampledChunk, Chunk),
    /// Ends a scan. Returns its [`ScanResult`], or `None` unless this node has seen the scan complete.
    Finish {
        id: u64,
    },
    /// Makes the node compare the pages that follow with the digests of the chain's last backup.
    StartComparison(Tagged<AccountDigests>),
    /// Follows the oldest page of a comparison. Returns [`PassOutcome`].
    EndPass,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PassOutcome {
    Equal,
    /// Describes the first difference.
    Different(String),
    /// The worker must send all pages again.
    NeedsAnotherPass,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScannedPage {
    pub rows: Bytes,
    pub inline_bodies: Vec<(u128, Bytes)>,
    pub catalogue: Catalogue,
    /// Each blob with its offset in the chain.
    pub blobs: Vec<(Blob, u64)>,
    pub signatures: PageSignatures,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SampledChunk {
    pub blob_and_offset: (Blob, u64),
    pub index_and_len: (u32, u32),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScanResponse {
    /// The response to the oldest page lists the sampled chunks, which the worker must send.
    Authentic(Vec<SampledChunk>),
    Altered,
}

/// The counts of the objects that a restore selected, by outcome. They are zero in a scan that samples chunks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanResult {
    pub restored_objects: u64,
    pub restored_bytes: u64,
    pub skipped_objects: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanTerms {
    /// A random number that identifies the job.
    pub id: u64,
    /// The export's position after the newest page of the backup.
    pub end_position: Vec<u8>,
    /// The objects to restore, and the time at which the restore started. If `None`, the scan samples chunks.
    pub restore: Option<(ObjectFilter, Timestamp)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectFilter {
    pub bucket: String,
    pub prefix: String,
    pub is_single_key: bool,
}

/// Finds the objects of a restore in the catalogues of a chain's pages. It must get the newest page first, because the
/// first entry that it sees for a key is taken as the key's latest state.
pub struct ObjectSelector {
    filter: ObjectFilter,
    /// The claim of the newest bucket with this name. The inner value is `None` if that bucket is deleted.
    newest_claim: Option<Option<ClaimId>>,
    seen_keys: BTreeSet<u128>,
}

#[derive(Clone, Copy)]
pub struct SelectedObject<'c> {
    pub key: &'c str,
    pub object: &'c CatalogueObject,
    pub signature: Option<u128>,
}

impl ObjectSelector {
    pub fn new(filter: ObjectFilter) -> Self {
        Self { filter, newest_claim: None, seen_keys: BTreeSet::new() }
    }

    pub fn has_found_bucket(&self) -> bool {
        self.newest_claim.flatten().is_some()
    }

    /// # Errors
    /// Fails if the filter matches too many keys.
    pub fn select<'c>(
        &mut self,
        catalogue: &'c Catalogue,
        signatures: Option<&PageSignatures>,
    ) -> Result<Vec<SelectedObject<'c>>, TransferFailure> {
        let ObjectFilter { bucket, prefix, is_single_key } = &self.filter;
        let Some(bucket_index) = catalogue.buckets.iter().position(|candidate| candidate.name == *bucket) else {
            return Ok(Vec::new());
        };
        let bucket = &catalogue.buckets[bucket_index];
        if *self.newest_claim.get_or_insert(bucket.claim) != bucket.claim {
            return Ok(Vec::new());
        }

        let signatures = signatures.and_then(|signatures| signatures.objects.get(bucket_index));
        let mut selected = Vec::new();
        for (index, (key, object)) in bucket.objects.iter().enumerate() {
            let is_match = if *is_single_key { key == prefix } else { key.starts_with(prefix) };
            if is_match
                && self.seen_keys.insert(signing::digest(key))
                && let Some(object) = object
            {
                let signature = signatures.and_then(|signatures| signatures.get(index)).copied();
                selected.push(SelectedObject { key, object, signature });
            }
        }

        if self.seen_keys.len() > RESTORE_KEYS_MAX {
            return Err(TransferFailure::Permanent(format!(
                "cannot restore more than {RESTORE_KEYS_MAX} keys at once; use --prefix to restore the bucket in parts"
            )));
        }
        Ok(selected)
    }
}

/// An object of the current page, which the worker may restore.
struct RestorableObject {
    size: u64,
    /// See [`RestoreObject::verify_cursor`](crate::backup::RestoreObject::verify_cursor). The node keeps it, because a
    /// worker could otherwise skip the damaged part of an existing object.
    verify_cursor: u64,
    import_id: Option<u64>,
}

/// A node's record of one scan.
pub struct ChainScan {
    key: ChainKey,
    end_position: Vec<u8>,
    /// The position at which the next page must end. `None` after the oldest page.
    next_position: Option<Vec<u8>>,
    selector: Option<ObjectSelector>,
    /// The selected objects of the current page that are not restored yet, by their signatures.
    restorable_objects: BTreeMap<u128, RestorableObject>,
    /// An object counts as skipped until it is restored.
    result: ScanResult,
    chunk_count: u64,
    sampled_chunks: Vec<SampledChunk>,
}

impl ChainScan {
    pub fn new(key: ChainKey, terms: ScanTerms) -> Self {
        Self {
            key,
            next_position: Some(terms.end_position.clone()),
            end_position: terms.end_position,
            selector: terms.restore.map(|(filter, _)| ObjectSelector::new(filter)),
            restorable_objects: BTreeMap::new(),
            result: ScanResult::default(),
            chunk_count: 0,
            sampled_chunks: Vec::new(),
        }
    }

    /// Expects the newest page again, and draws a new sample.
    pub fn start_next_pass(&mut self) {
        self.next_position = Some(self.end_position.clone());
        self.chunk_count = 0;
        self.sampled_chunks.clear();
    }

    /// # Errors
    /// Fails if this is not the next page, or if a restore selects too many keys.
    pub fn add_page(&mut self, page: ScannedPage, rng: &Rng) -> Result<ScanResponse, TransferFailure> {
        let ScannedPage { rows, inline_bodies, catalogue, blobs, signatures } = page;
        if self.next_position.as_ref() != Some(&signatures.position) {
            return Err(TransferFailure::Transient("the cell expects another page of the backup".into()));
        }

        let signed_blobs: Vec<_> = blobs.iter().map(|(blob, _)| *blob).collect();
        if !self.key.is_authentic(&SignedPage::new(rows, inline_bodies, &catalogue, &signed_blobs, &signatures)) {
            return Ok(ScanResponse::Altered);
        }

        if let Some(selector) = &mut self.selector {
            self.restorable_objects.clear();
            for SelectedObject { object, signature, .. } in selector.select(&catalogue, Some(&signatures))? {
                let object = RestorableObject { size: object.size, verify_cursor: 0, import_id: None };
                self.restorable_objects.extend(signature.map(|signature| (signature, object)));
                self.result.skipped_objects += 1;
            }
        } else {
            self.sample_chunks(&blobs, rng);
        }

        self.next_position = Some(signatures.previous_position).filter(|position| !position.is_empty());
        let is_oldest_page = self.next_position.is_none();
        Ok(ScanResponse::Authentic(if is_oldest_page { self.sampled_chunks.clone() } else { Vec::new() }))
    }

    /// This is reservoir sampling, in which every chunk of the chain has the same chance.
    fn sample_chunks(&mut self, blobs: &[(Blob, u64)], rng: &Rng) {
        for &blob_and_offset in blobs {
            for index_and_len in blob_and_offset.0.chunks() {
                let chunk = SampledChunk { blob_and_offset, index_and_len };
                self.chunk_count += 1;
                if self.sampled_chunks.len() < SAMPLED_CHUNKS_MAX {
                    self.sampled_chunks.push(chunk);
                } else if let Ok(slot) = usize::try_from(rng.below(self.chunk_count))
                    && let Some(sampled) = self.sampled_chunks.get_mut(slot)
                {
                    *sampled = chunk;
                }
            }
        }
    }

    pub fn add_chunk(&mut self, sampled: SampledChunk, chunk: &Chunk) -> ScanResponse {
        let key = self.key.chunk_key();
        if !key.is_authentic((sampled.blob_and_offset.0.id, sampled.index_and_len.0), chunk) {
            return ScanResponse::Altered;
        }

        // Before the oldest page, a worker could use this to replace the sample with chunks of later pages.
        if self.next_position.is_none() {
            self.sampled_chunks.retain(|wanted| *wanted != sampled);
        }
        ScanResponse::Authentic(Vec::new())
    }

    /// Returns the cursor with which the restore of the object that has this signature continues.
    ///
    /// # Errors
    /// Fails unless the current page has the latest version of that object, and the restore has selected it.
    pub fn verify_cursor(&self, signature: u128) -> Result<u64, TransferFailure> {
        let cursor = self.restorable_objects.get(&signature).map(|object| object.verify_cursor);
        cursor.ok_or_else(|| TransferFailure::Transient("the cell does not expect this object in the restore".into()))
    }

    pub fn record_outcome(&mut self, signature: u128, outcome: &RestoreObjectOutcome) {
        let Some(object) = self.restorable_objects.get_mut(&signature) else { return };
        match outcome {
            RestoreObjectOutcome::Intact { next: Some(next), .. } => object.verify_cursor = *next,
            RestoreObjectOutcome::Storing(ImportReceipt::NeedsChunks { import_id, .. }) => {
                object.import_id = Some(*import_id)
            }
            RestoreObjectOutcome::Intact { next: None, .. }
            | RestoreObjectOutcome::Storing(ImportReceipt::Imported(_)) => self.record_restored(signature),
            RestoreObjectOutcome::Skipped(_) => {}
        }
    }

    pub fn record_commit(&mut self, import_id: u64) {
        let object = self.restorable_objects.iter().find(|(_, object)| object.import_id == Some(import_id));
        if let Some((&signature, _)) = object {
            self.record_restored(signature);
        }
    }

    fn record_restored(&mut self, signature: u128) {
        if let Some(object) = self.restorable_objects.remove(&signature) {
            self.result.restored_objects += 1;
            self.result.restored_bytes += object.size;
            self.result.skipped_objects -= 1;
        }
    }

    /// Returns `None` if a page or a sampled chunk is missing, or if a restore has found no object.
    pub fn result(&self) -> Option<ScanResult> {
        let is_empty_restore = self.selector.is_some() && self.result == ScanResult::default();
        (self.next_position.is_none() && self.sampled_chunks.is_empty() && !is_empty_restore).then_some(self.result)
    }
}

/// Starts a scan, and returns a client whose current node has it. The first node to try is random, so that a job that
/// keeps failing on one node reaches another.
pub async fn start(cell_client: &CellClient, rng: &Rng) -> Result<CellClient, TransferFailure> {
    let node_client = cell_client.clone_for_node(usize::try_from(rng.below(1 << 16)).unwrap_or_default());
    node_client.call::<()>(&Call::Scan(ScanCall::Start)).await?;
    Ok(node_client)
}

/// Ends a scan on all nodes, and returns the results of those that have seen it complete.
pub async fn finish(cell_client: &CellClient, id: u64) -> Vec<ScanResult> {
    let responses = cell_client.call_all_nodes(&Call::Scan(ScanCall::Finish { id }), CALL_TIMEOUT).await;
    responses.into_iter().filter_map(|response: Result<Option<ScanResult>, _>| response.ok().flatten()).collect()
}
