//! Finds the mostly unused blobs of an account, and the versions that reference them. Pure.
//!
//! Each page of a survey reads a newer view, so the result may be outdated. That can waste a copy, but `apply` checks the runs of every version again.

use bulkhead_cell_index::{
    bookkeeping::BlobState,
    copy,
    format::{self, V14},
    keys::{self, objects, sharing::ACCOUNT_SAVINGS, versions, within},
    manifest::{Run, Source},
    record::{BlobId, BucketId, Object},
    relocation::{Holder, Ranges},
    sharing::Savings,
};
use bulkhead_cell_limits::packs::{
    BATCH_BLOBS, BATCH_RANGES, BATCH_USED_BYTES, HOLDERS_PER_COMMAND, RECORD_BYTES, SURVEY_CANDIDATE_BYTES,
    SURVEY_ENTRY_BYTES,
};
use bulkhead_cell_ops::dedup::rewrite::is_mostly_unused;
use bulkhead_model::AccountId;
use bulkhead_replica::{Family, Reader, StoreError};
use std::{collections::BTreeMap, ops::Range};

/// The next account that has manifests.
pub fn next_account(view: &dyn Reader, after: Option<AccountId>) -> Result<Option<AccountId>, StoreError> {
    let mut cursor = view.cursor(keys::replays::FAMILY);
    cursor.seek(&after.map_or(ACCOUNT_SAVINGS.to_vec(), |account| keys::sharing::account_savings(account).key))?;
    while let Some((_, value)) = within(&*cursor, &ACCOUNT_SAVINGS) {
        let Savings { account, manifests, .. } = format::decode(value)?;
        if manifests > 0 && Some(account) != after {
            return Ok(Some(account));
        }
        cursor.advance()?;
    }
    Ok(None)
}

/// A blob that is mostly unused, as far as the survey has read.
pub struct Candidate {
    pub source: Source,
    pub used: Ranges,
    /// Each with the size of its record.
    pub holders: BTreeMap<Holder, usize>,
    used_bytes: u64,
    holder_memory: usize,
}

impl Candidate {
    fn memory(&self) -> usize {
        self.holder_memory + size_of_val(self.used.as_slice())
    }
}

/// One round over the versions of an account.
pub struct Survey {
    pub account: AccountId,
    /// The packs of the last page that have no hints.
    pub unindexed: BTreeMap<BlobId, Source>,
    /// The round covers the blobs from `from` on, and before `until` once it has run out of memory.
    from: BlobId,
    until: Option<BlobId>,
    /// The rows that remain to be read, each range by its first key.
    unread: Vec<(Family, BucketId, Vec<u8>)>,
    /// `None` for a blob that is no longer a candidate.
    blobs: BTreeMap<BlobId, Option<Box<Candidate>>>,
    memory: usize,
    memory_max: usize,
}

impl Survey {
    pub fn new(view: &dyn Reader, account: AccountId, memory_max: usize) -> Result<Self, StoreError> {
        let mut unread = Vec::new();
        for (_, bucket) in copy::buckets(view, account)? {
            if keys::sharing::bucket_savings(bucket.id).get(view)?.is_some_and(|savings| savings.manifests > 0) {
                let first = objects::at(bucket.id, &[]);
                unread.extend([versions::FAMILY, objects::FAMILY].map(|family| (family, bucket.id, first.clone())));
            }
        }
        let (unindexed, blobs) = Default::default();
        Ok(Self { account, unindexed, from: 0.into(), until: None, unread, blobs, memory: 0, memory_max })
    }

    /// The round for the blobs that did not fit into this one.
    pub fn next_round(&self, view: &dyn Reader) -> Result<Option<Self>, StoreError> {
        self.until.map(|from| Ok(Self { from, ..Self::new(view, self.account, self.memory_max)? })).transpose()
    }

    /// Reads a page of versions, or, after the last page, returns some blobs to rewrite. Returns `None` when the round is over.
    pub fn advance(&mut self, view: &dyn Reader) -> Result<Option<Vec<Candidate>>, StoreError> {
        let Some((family, bucket, from)) = self.unread.pop() else {
            return if self.blobs.is_empty() { Ok(None) } else { self.take_batch(view).map(Some) };
        };
        let mut cursor = view.cursor(family);
        let mut bytes = 0;
        let mut packs = BTreeMap::new();
        cursor.seek(&from)?;
        while let Some((row, value)) = cursor.entry().filter(|(row, _)| row.starts_with(&bucket.0.to_be_bytes())) {
            if bytes >= RECORD_BYTES {
                self.unread.push((family, bucket, row.to_vec()));
                break;
            }
            bytes += row.len() + value.len();
            if value.first() >= Some(&V14) && copy::is_object(family, row)? {
                let object: Object = format::decode(value)?;
                let holder = (bucket, keys::version_row(family, row)?.1, object.version().id);
                for Run { source, offset, len } in object.runs(0..object.len) {
                    let Some(source) = source else { continue };
                    packs.extend((source.pieces > 0).then_some((source.segment.blob, source)));
                    self.add(source, offset..offset + len, (&holder, value.len()));
                }
            }
            cursor.advance()?;
        }
        for (blob, source) in packs.split_off(&self.from) {
            if keys::sharing::blob(blob).get(view)?.is_some_and(|shared| shared.hints.is_empty()) {
                self.unindexed.insert(blob, source);
            }
        }
        Ok(Some(Vec::new()))
    }

    fn add(&mut self, source: Source, range: Range<u64>, (holder, record_bytes): (&Holder, usize)) {
        let blob = source.segment.blob;
        let len = source.segment.len;
        // Most packs have one long run and need no entry. `take_batch` notices the missing holder.
        if blob < self.from
            || self.until.is_some_and(|until| blob >= until)
            || (!is_mostly_unused(len, range.end - range.start) && !self.blobs.contains_key(&blob))
        {
            return;
        }
        let entry = self.blobs.entry(blob).or_insert_with(|| {
            self.memory += SURVEY_ENTRY_BYTES;
            let (used, holders) = Default::default();
            Some(Box::new(Candidate { source, used, holders, used_bytes: 0, holder_memory: 0 }))
        });
        let Some(mut candidate) = entry.take() else { return };
        self.memory -= candidate.memory();
        candidate.used_bytes += candidate.used.add(range);
        if !candidate.holders.contains_key(holder) {
            let entry_bytes = if candidate.holders.is_empty() { SURVEY_CANDIDATE_BYTES } else { SURVEY_ENTRY_BYTES };
            candidate.holder_memory += entry_bytes + holder.1.len();
            candidate.holders.insert(holder.clone(), record_bytes);
        }
        // Every round must have room for its first blob.
        let fits = SURVEY_ENTRY_BYTES + candidate.memory() <= self.memory_max;
        if fits && candidate.used.as_slice().len() <= BATCH_RANGES && is_mostly_unused(len, candidate.used_bytes) {
            self.memory += candidate.memory();
            *entry = Some(candidate);
        }
        while self.memory > self.memory_max
            && let Some((last, candidate)) = self.blobs.pop_last()
        {
            self.memory -= SURVEY_ENTRY_BYTES + candidate.map_or(0, |candidate| candidate.memory());
            self.until = Some(last);
        }
    }

    /// Skips blobs with references that the survey has not seen, such as those of parts. Rewriting them would free nothing.
    fn take_batch(&mut self, view: &dyn Reader) -> Result<Vec<Candidate>, StoreError> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut ranges = 0;
        while batch.len() < BATCH_BLOBS
            && bytes < BATCH_USED_BYTES
            && ranges < BATCH_RANGES
            && let Some((blob, candidate)) = self.blobs.pop_first()
        {
            let Some(candidate) = candidate else { continue };
            let rows = keys::undo::shares(blob).get(view)?.map_or(1, |shares| shares.rows);
            if rows == candidate.holders.len() as u64
                && matches!(keys::blobs::row(blob).get(view)?, Some(BlobState::Named { .. }))
            {
                bytes = bytes + candidate.used_bytes;
                ranges = ranges + candidate.used.as_slice().len();
                batch.push(*candidate);
            }
        }
        Ok(batch)
    }
}

/// Removes and returns the versions for one command.
pub fn take_holders(holders: &mut BTreeMap<Holder, usize>) -> Vec<Holder> {
    let mut taken = Vec::new();
    let mut bytes = 0;
    while taken.len() < HOLDERS_PER_COMMAND
        && bytes < RECORD_BYTES
        && let Some((holder, record_bytes)) = holders.pop_first()
    {
        taken.push(holder);
        bytes += record_bytes;
    }
    taken
}
