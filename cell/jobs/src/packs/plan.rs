//! Finds the mostly unused blobs of an account, and the versions that reference them. Only reads the index.
//!
//! The account's versions are scanned in pages. Each page reads a newer view, so the result may be outdated. That can
//! cause a needless copy but no data loss, because the state machine checks the byte ranges of every version again when
//! it switches the version to the replacement blob.

use bulkhead_cell_index::{
    account_scan,
    bookkeeping::BlobState,
    format::{self, V14},
    keys::{self, entry_with_prefix, objects, sharing::ACCOUNT_SAVINGS_PREFIX, versions},
    manifest::{Run, SourceBlob},
    record::{BlobId, BucketId, Object},
    relocation::{ByteRanges, ReferencingVersion},
    sharing::DedupSavings,
};
use bulkhead_cell_limits::packs::{
    BATCH_BLOBS_MAX, BATCH_RANGES_MAX, BATCH_USED_BYTES_MAX, RECORD_BYTES_PER_STEP, RELOCATED_VERSIONS_PER_COMMAND,
    SCAN_ENTRY_BYTES, SCAN_FIRST_VERSION_BYTES,
};
use bulkhead_cell_ops::dedup::rewrite::is_mostly_unused;
use bulkhead_model::AccountId;
use bulkhead_raft_store::{StateColumnFamily, StateReader, StoreError};
use std::{collections::BTreeMap, ops::Range};

/// Returns the next account that has objects with manifests. Such an object is assembled from ranges (runs) of shared
/// blobs.
pub fn next_account_with_manifests(
    view: &dyn StateReader,
    after: Option<AccountId>,
) -> Result<Option<AccountId>, StoreError> {
    let mut cursor = view.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
    cursor
        .seek(&after.map_or(ACCOUNT_SAVINGS_PREFIX.to_vec(), |account| keys::sharing::account_savings(account).key))?;
    while let Some((_, value)) = entry_with_prefix(&*cursor, &ACCOUNT_SAVINGS_PREFIX) {
        let DedupSavings { account, manifest_count, .. } = format::decode(value)?;
        if manifest_count > 0 && Some(account) != after {
            return Ok(Some(account));
        }
        cursor.advance()?;
    }

    Ok(None)
}

/// A blob that is mostly unused, according to the versions that the scan has read so far.
pub struct RewriteCandidate {
    pub source: SourceBlob,
    pub used_ranges: ByteRanges,
    /// The versions that reference the blob, each with the size of its object record in the index.
    pub referencing_versions: BTreeMap<ReferencingVersion, usize>,
    used_bytes: u64,
    versions_memory_bytes: usize,
}

impl RewriteCandidate {
    fn memory_bytes(&self) -> usize {
        self.versions_memory_bytes + size_of_val(self.used_ranges.as_slice())
    }
}

/// A scan of an account's versions, which collects the blobs to rewrite. If the candidates do not fit in memory, the
/// scan is repeated in further rounds for the remaining blob ids.
pub struct PackScan {
    pub account: AccountId,
    /// The packs that the last page referenced and that have no entries in the fingerprint index.
    pub unindexed_packs: BTreeMap<BlobId, SourceBlob>,
    /// This round covers the blob ids from `first_blob` on. If it reaches its memory limit, it covers only those before
    /// `end_blob`.
    first_blob: BlobId,
    end_blob: Option<BlobId>,
    /// The ranges of rows that remain to be read, each given by its first key.
    unread_row_ranges: Vec<(StateColumnFamily, BucketId, Vec<u8>)>,
    /// The blobs that the round has considered. The value is `None` for a blob that is no longer a candidate.
    candidates_by_blob: BTreeMap<BlobId, Option<Box<RewriteCandidate>>>,
    memory_bytes: usize,
    memory_bytes_max: usize,
}

impl PackScan {
    pub fn new(view: &dyn StateReader, account: AccountId, memory_bytes_max: usize) -> Result<Self, StoreError> {
        let mut unread_row_ranges = Vec::new();
        for (_, bucket) in account_scan::buckets(view, account)? {
            if keys::sharing::bucket_savings(bucket.id).get(view)?.is_some_and(|savings| savings.manifest_count > 0) {
                let first_key = objects::key_prefix(bucket.id, &[]);
                unread_row_ranges
                    .extend([versions::FAMILY, objects::FAMILY].map(|family| (family, bucket.id, first_key.clone())));
            }
        }

        let (unindexed, blobs) = Default::default();
        Ok(Self {
            account,
            unindexed_packs: unindexed,
            first_blob: 0.into(),
            end_blob: None,
            unread_row_ranges,
            candidates_by_blob: blobs,
            memory_bytes: 0,
            memory_bytes_max,
        })
    }

    /// Returns the next round of the scan, which covers the blobs that did not fit into memory in this one, or `None`
    /// if all did.
    pub fn next_round(&self, view: &dyn StateReader) -> Result<Option<Self>, StoreError> {
        self.end_blob
            .map(|from| Ok(Self { first_blob: from, ..Self::new(view, self.account, self.memory_bytes_max)? }))
            .transpose()
    }

    /// Reads a page of versions and returns an empty list or, after the last page, returns a batch of blobs to rewrite.
    /// Returns `None` when the round is over.
    pub fn advance(&mut self, view: &dyn StateReader) -> Result<Option<Vec<RewriteCandidate>>, StoreError> {
        let Some((family, bucket, from)) = self.unread_row_ranges.pop() else {
            return if self.candidates_by_blob.is_empty() { Ok(None) } else { self.take_batch(view).map(Some) };
        };
        let mut cursor = view.cursor(family);
        let mut bytes = 0;
        let mut packs = BTreeMap::new();
        cursor.seek(&from)?;

        while let Some((row, value)) = cursor.entry().filter(|(row, _)| row.starts_with(&bucket.0.to_be_bytes())) {
            if bytes >= RECORD_BYTES_PER_STEP {
                self.unread_row_ranges.push((family, bucket, row.to_vec()));
                break;
            }

            bytes += row.len() + value.len();
            if value.first() >= Some(&V14) && account_scan::is_object_row(family, row)? {
                let object: Object = format::decode(value)?;
                let version = (bucket, keys::parse_version_row(family, row)?.1, object.version().id);
                for Run { source, offset, len } in object.runs(0..object.len) {
                    let Some(source) = source else { continue };
                    packs.extend((source.piece_count > 0).then_some((source.segment.blob, source)));
                    self.record_used_range(source, offset..offset + len, (&version, value.len()));
                }
            }

            cursor.advance()?;
        }

        for (blob, source) in packs.split_off(&self.first_blob) {
            if keys::sharing::shared_blob(blob).get(view)?.is_some_and(|shared| shared.fingerprint_prefixes.is_empty())
            {
                self.unindexed_packs.insert(blob, source);
            }
        }

        Ok(Some(Vec::new()))
    }

    fn record_used_range(
        &mut self,
        source: SourceBlob,
        range: Range<u64>,
        (version, record_bytes): (&ReferencingVersion, usize),
    ) {
        let blob = source.segment.blob;
        let len = source.segment.len;
        // To save memory, do not create an entry for a blob that this range alone shows to be well used, which is the
        // common case. If a later range makes the blob a candidate, `take_batch` skips it, because this version is
        // missing from its `referencing_versions`.
        if blob < self.first_blob
            || self.end_blob.is_some_and(|end_blob| blob >= end_blob)
            || (!is_mostly_unused(len, range.end - range.start) && !self.candidates_by_blob.contains_key(&blob))
        {
            return;
        }

        let entry = self.candidates_by_blob.entry(blob).or_insert_with(|| {
            self.memory_bytes += SCAN_ENTRY_BYTES;
            let (used_ranges, referencing_versions) = Default::default();
            Some(Box::new(RewriteCandidate {
                source,
                used_ranges,
                referencing_versions,
                used_bytes: 0,
                versions_memory_bytes: 0,
            }))
        });

        let Some(mut candidate) = entry.take() else { return };
        self.memory_bytes -= candidate.memory_bytes();
        candidate.used_bytes += candidate.used_ranges.add(range);
        if !candidate.referencing_versions.contains_key(version) {
            let entry_bytes =
                if candidate.referencing_versions.is_empty() { SCAN_FIRST_VERSION_BYTES } else { SCAN_ENTRY_BYTES };
            candidate.versions_memory_bytes += entry_bytes + version.1.len();
            candidate.referencing_versions.insert(version.clone(), record_bytes);
        }

        // Drop a candidate that alone exceeds the memory limit. Otherwise a round that starts with it could make no
        // progress.
        let fits_in_memory = SCAN_ENTRY_BYTES + candidate.memory_bytes() <= self.memory_bytes_max;
        if fits_in_memory
            && candidate.used_ranges.as_slice().len() <= BATCH_RANGES_MAX
            && is_mostly_unused(len, candidate.used_bytes)
        {
            self.memory_bytes += candidate.memory_bytes();
            *entry = Some(candidate);
        }

        while self.memory_bytes > self.memory_bytes_max
            && let Some((last_blob, candidate)) = self.candidates_by_blob.pop_last()
        {
            self.memory_bytes -= SCAN_ENTRY_BYTES + candidate.map_or(0, |candidate| candidate.memory_bytes());
            self.end_blob = Some(last_blob);
        }
    }

    /// Removes and returns the next batch of candidates. Skips blobs with references that the scan has not seen, such
    /// as those from parts of multipart uploads, because rewriting them would free nothing.
    fn take_batch(&mut self, view: &dyn StateReader) -> Result<Vec<RewriteCandidate>, StoreError> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut range_count = 0;
        while batch.len() < BATCH_BLOBS_MAX
            && bytes < BATCH_USED_BYTES_MAX
            && range_count < BATCH_RANGES_MAX
            && let Some((blob, candidate)) = self.candidates_by_blob.pop_first()
        {
            let Some(candidate) = candidate else { continue };
            let ref_count = keys::undo::ref_counts(blob).get(view)?.map_or(1, |ref_counts| ref_counts.live_refs);
            if ref_count == candidate.referencing_versions.len() as u64
                && matches!(keys::blobs::row(blob).get(view)?, Some(BlobState::Referenced { .. }))
            {
                bytes += candidate.used_bytes;
                range_count += candidate.used_ranges.as_slice().len();
                batch.push(*candidate);
            }
        }

        Ok(batch)
    }
}

/// Removes and returns as many referencing versions as fit into one command.
pub fn take_version_batch(remaining_versions: &mut BTreeMap<ReferencingVersion, usize>) -> Vec<ReferencingVersion> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while batch.len() < RELOCATED_VERSIONS_PER_COMMAND
        && bytes < RECORD_BYTES_PER_STEP
        && let Some((version, record_bytes)) = remaining_versions.pop_first()
    {
        batch.push(version);
        bytes += record_bytes;
    }

    batch
}
