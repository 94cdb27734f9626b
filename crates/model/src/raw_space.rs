//! Divides the raw space of an erasure-coded cell between stored data, new writes and the coder.
//!
//! ```text
//! | capacity.bytes as shards | transfers | new writes | writes in progress | coder |
//! ```
//!
//! Each kind of write may use its own part and all parts to the left of it. Transfers therefore wait before tenants
//! do, and no write is admitted into the space that the coder needs to make progress.

use crate::erasure::Scheme;

const COPIES: u64 = 3;
/// The largest PUT or part.
const BLOB_BYTES_MAX: u64 = 5 << 30;

/// The data in a cell's chunk store. Each blob counts once, with its length.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RawUsage {
    /// Blobs that are too small to be coded.
    pub replicated: u64,
    /// Blobs that have copies and will be coded.
    pub waiting: u64,
    /// Blobs that have both copies and shards.
    pub coded: u64,
    pub shards_only: u64,
    /// All copies and shards of deleted blobs that have not been freed yet, in raw bytes.
    pub garbage_raw: u64,
}

impl RawUsage {
    /// The usage once coding and garbage collection have finished.
    pub fn settled(self) -> Self {
        let shards_only = self.waiting + self.coded + self.shards_only;
        Self { replicated: self.replicated, shards_only, ..Self::default() }
    }
}

/// The kinds of writes, in the order in which they are refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteKind {
    /// Data from a move, a standby, a restore or bucket replication.
    Transfer,
    New,
    InProgress,
}

/// The limits on the raw bytes of a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RawBudget {
    scheme: Scheme,
    capacity: u64,
    largest_blob: u64,
}

impl RawBudget {
    /// `capacity` is the blueprint's `capacity.bytes`.
    pub fn new(scheme: Scheme, capacity: u64) -> Self {
        Self { scheme, capacity, largest_blob: capacity.min(BLOB_BYTES_MAX) }
    }

    /// Reserves space for smaller blobs than S3 allows, so that a test can reach the limits with little data.
    pub fn with_largest_blob(self, largest_blob: u64) -> Self {
        Self { largest_blob, ..self }
    }

    pub fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// The raw bytes that the disks must be able to hold.
    pub fn total(&self) -> u64 {
        self.limit(WriteKind::InProgress) + self.coder_room()
    }

    /// The raw bytes of all copies and shards.
    pub fn used(&self, usage: RawUsage) -> u64 {
        COPIES * (usage.replicated + usage.waiting + usage.coded)
            + self.scheme.raw_bytes(usage.coded + usage.shards_only)
            + usage.garbage_raw
    }

    /// Whether three copies of `len` more bytes fit now.
    pub fn admits(&self, usage: RawUsage, kind: WriteKind, len: u64) -> bool {
        self.outside_coder_room(usage).saturating_add(len.saturating_mul(COPIES)) <= self.limit(kind)
    }

    /// Whether the coder may add the shards of `len` bytes. If not, it must wait until copies have been freed.
    pub fn may_code(&self, usage: RawUsage, len: u64) -> bool {
        usage.coded == 0
            || self.scheme.raw_bytes(usage.coded + len) <= self.coder_room()
            || self.used(usage) + self.scheme.raw_bytes(len) <= self.limit(WriteKind::Transfer) + self.coder_room()
    }

    /// Whether blobs should be coded regardless of their age, because their shards would soon not fit beside them.
    pub fn is_short(&self, usage: RawUsage) -> bool {
        self.used(usage) + self.scheme.raw_bytes(usage.waiting) > self.scheme.raw_bytes(self.capacity)
    }

    /// The part of `capacity.bytes` that small blobs take beyond their length, because they keep three copies.
    pub fn replication_overhead(&self, usage: RawUsage) -> u64 {
        usage.replicated * COPIES * self.scheme.data() as u64 / self.scheme.total() as u64 - usage.replicated
    }

    fn limit(&self, kind: WriteKind) -> u64 {
        let percent = self.capacity / 100;
        let transfers = self.scheme.raw_bytes(self.capacity) + percent + percent.max(COPIES * self.largest_blob);
        match kind {
            WriteKind::Transfer => transfers,
            WriteKind::New => transfers + percent,
            WriteKind::InProgress => transfers + percent * 3 / 2,
        }
    }

    /// Space for the shards of blobs whose copies have not been freed yet.
    pub fn coder_room(&self) -> u64 {
        (self.capacity / 100 * 3 / 2).max(self.scheme.raw_bytes(self.largest_blob))
    }

    fn outside_coder_room(&self, usage: RawUsage) -> u64 {
        self.used(usage) - self.scheme.raw_bytes(usage.coded).min(self.coder_room())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_that_outruns_the_coder_fills_the_cell_without_overfilling_it_or_blocking_tenants() {
        const BLOB: u64 = BLOB_BYTES_MAX;
        for (scheme, blobs) in Scheme::ALL.into_iter().flat_map(|scheme| [(scheme, 10), (scheme, 5_000)]) {
            let budget = RawBudget::new(scheme, blobs * BLOB);
            let mut usage = RawUsage::default();
            // Each round is one grace period.
            while usage.shards_only < budget.capacity {
                while usage.shards_only + usage.waiting < budget.capacity {
                    if !budget.admits(usage, WriteKind::Transfer, BLOB) {
                        assert!(budget.is_short(usage), "the transfer would wait for blobs to age: {usage:?}");
                        break;
                    }
                    usage.waiting += BLOB;
                }
                while usage.waiting > 0 && budget.may_code(usage, BLOB) {
                    usage.waiting = usage.waiting - BLOB;
                    usage.coded = usage.coded + BLOB;
                }
                assert!(usage.coded > 0, "{scheme} makes no progress: {usage:?}");
                assert!(budget.used(usage) <= budget.total(), "{scheme} overfills: {usage:?}");
                assert!(budget.admits(usage, WriteKind::New, 1 << 20), "{scheme} blocks tenants: {usage:?}");
                usage.shards_only = usage.shards_only + usage.coded;
                usage.coded = 0;
            }
        }
    }

    #[test]
    fn small_blobs_fill_a_cell_at_three_fifths_of_its_capacity() {
        let usage = RawUsage { replicated: 600, ..RawUsage::default() };
        assert_eq!(RawBudget::new(Scheme::FivePlusFour, 1_000).replication_overhead(usage), 400);
    }
}
