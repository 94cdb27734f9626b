//! Divides the raw space of an erasure-coded cell between stored data, new writes and the coder, the background job
//! that converts replicated blobs to shards.
//!
//! ```text
//! | capacity.bytes as shards | transfers | new writes | writes in progress | coder |
//! ```
//!
//! Each kind of write may use its own part and all parts to the left of it. Transfers are therefore blocked before
//! tenant writes are, and no write is admitted into the space that the coder needs to make progress.

use crate::erasure::ErasureScheme;

const COPIES_PER_CHUNK: u64 = 3;
/// The largest PUT or part.
const BLOB_BYTES_MAX: u64 = 5 << 30;

/// The bytes in a cell's chunk store, by stage of erasure coding. Except in `garbage_raw_bytes`, each blob counts once,
/// with its length before replication or coding.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RawSpaceUsage {
    /// Blobs that are too small to be coded.
    pub too_small_to_code: u64,
    /// Blobs that have copies and will be coded.
    pub awaiting_coding: u64,
    /// Blobs that have both copies and shards.
    pub copies_and_shards: u64,
    pub shards_only: u64,
    /// All copies and shards of deleted blobs that have not been freed yet, in raw bytes.
    pub garbage_raw_bytes: u64,
}

impl RawSpaceUsage {
    /// The usage once coding and garbage collection have finished.
    pub fn after_erasure_coding(self) -> Self {
        let shards_only = self.awaiting_coding + self.copies_and_shards + self.shards_only;
        Self { too_small_to_code: self.too_small_to_code, shards_only, ..Self::default() }
    }
}

/// The kinds of writes, in the order in which they are rejected as the cell fills up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteKind {
    /// Data from a move, a standby, a restore or bucket replication.
    Transfer,
    NewTenantWrite,
    TenantWriteInProgress,
}

/// The limits on the raw bytes of a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RawSpaceBudget {
    scheme: ErasureScheme,
    capacity_bytes: u64,
    blob_bytes_max: u64,
}

impl RawSpaceBudget {
    /// Creates the budget for a cell. `capacity_bytes` is the blueprint's `capacity.bytes`.
    pub fn new(scheme: ErasureScheme, capacity_bytes: u64) -> Self {
        Self { scheme, capacity_bytes, blob_bytes_max: capacity_bytes.min(BLOB_BYTES_MAX) }
    }

    /// Lowers the assumed maximum blob size, so that a test can reach the limits with little data.
    pub fn with_blob_bytes_max(self, blob_bytes_max: u64) -> Self {
        Self { blob_bytes_max, ..self }
    }

    pub fn scheme(&self) -> ErasureScheme {
        self.scheme
    }

    /// The raw bytes that the disks must be able to hold.
    pub fn total_bytes(&self) -> u64 {
        self.limit(WriteKind::TenantWriteInProgress) + self.erasure_coding_reserve()
    }

    /// The raw bytes of all copies and shards.
    pub fn used_raw_bytes(&self, usage: RawSpaceUsage) -> u64 {
        COPIES_PER_CHUNK * (usage.too_small_to_code + usage.awaiting_coding + usage.copies_and_shards)
            + self.scheme.raw_bytes(usage.copies_and_shards + usage.shards_only)
            + usage.garbage_raw_bytes
    }

    /// Whether three copies of `len` more bytes fit now.
    pub fn has_room_for(&self, usage: RawSpaceUsage, kind: WriteKind, len: u64) -> bool {
        self.used_outside_coding_reserve(usage).saturating_add(len.saturating_mul(COPIES_PER_CHUNK)) <= self.limit(kind)
    }

    /// Whether the coder may add the shards of `len` bytes. If not, it must wait until copies have been freed.
    pub fn has_room_to_erasure_code(&self, usage: RawSpaceUsage, len: u64) -> bool {
        usage.copies_and_shards == 0
            || self.scheme.raw_bytes(usage.copies_and_shards + len) <= self.erasure_coding_reserve()
            || self.used_raw_bytes(usage) + self.scheme.raw_bytes(len)
                <= self.limit(WriteKind::Transfer) + self.erasure_coding_reserve()
    }

    /// Whether blobs should be coded regardless of their age, because there would soon be no space for their shards in
    /// addition to their copies.
    pub fn is_low_on_space(&self, usage: RawSpaceUsage) -> bool {
        self.used_raw_bytes(usage) + self.scheme.raw_bytes(usage.awaiting_coding)
            > self.scheme.raw_bytes(self.capacity_bytes)
    }

    /// Returns the part of `capacity.bytes` that small blobs take up beyond their own length, because they keep three
    /// copies instead of being coded.
    pub fn replication_overhead(&self, usage: RawSpaceUsage) -> u64 {
        usage.too_small_to_code * COPIES_PER_CHUNK * self.scheme.data_shards() as u64
            / self.scheme.total_shards() as u64
            - usage.too_small_to_code
    }

    fn limit(&self, kind: WriteKind) -> u64 {
        let one_percent = self.capacity_bytes / 100;
        let transfer_limit = self.scheme.raw_bytes(self.capacity_bytes)
            + one_percent
            + one_percent.max(COPIES_PER_CHUNK * self.blob_bytes_max);
        match kind {
            WriteKind::Transfer => transfer_limit,
            WriteKind::NewTenantWrite => transfer_limit + one_percent,
            WriteKind::TenantWriteInProgress => transfer_limit + one_percent * 3 / 2,
        }
    }

    /// Space for the shards of blobs whose copies have not been freed yet.
    pub fn erasure_coding_reserve(&self) -> u64 {
        (self.capacity_bytes / 100 * 3 / 2).max(self.scheme.raw_bytes(self.blob_bytes_max))
    }

    fn used_outside_coding_reserve(&self, usage: RawSpaceUsage) -> u64 {
        self.used_raw_bytes(usage) - self.scheme.raw_bytes(usage.copies_and_shards).min(self.erasure_coding_reserve())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fast_transfer_fills_cell_without_overfilling_or_blocking_tenants() {
        const BLOB_BYTES: u64 = BLOB_BYTES_MAX;
        for (scheme, blobs) in ErasureScheme::ALL.into_iter().flat_map(|scheme| [(scheme, 10), (scheme, 5_000)]) {
            let budget = RawSpaceBudget::new(scheme, blobs * BLOB_BYTES);
            let mut usage = RawSpaceUsage::default();
            // Each iteration simulates one grace period, after which the copies of coded blobs are freed.
            while usage.shards_only < budget.capacity_bytes {
                while usage.shards_only + usage.awaiting_coding < budget.capacity_bytes {
                    if !budget.has_room_for(usage, WriteKind::Transfer, BLOB_BYTES) {
                        assert!(
                            budget.is_low_on_space(usage),
                            "the transfer would have to wait until blobs are old enough to be coded: {usage:?}"
                        );
                        break;
                    }
                    usage.awaiting_coding += BLOB_BYTES;
                }

                while usage.awaiting_coding > 0 && budget.has_room_to_erasure_code(usage, BLOB_BYTES) {
                    usage.awaiting_coding -= BLOB_BYTES;
                    usage.copies_and_shards += BLOB_BYTES;
                }

                assert!(usage.copies_and_shards > 0, "{scheme} makes no progress: {usage:?}");
                assert!(budget.used_raw_bytes(usage) <= budget.total_bytes(), "{scheme} overfills: {usage:?}");
                assert!(
                    budget.has_room_for(usage, WriteKind::NewTenantWrite, 1 << 20),
                    "{scheme} blocks tenants: {usage:?}"
                );
                usage.shards_only += usage.copies_and_shards;
                usage.copies_and_shards = 0;
            }
        }
    }

    #[test]
    fn small_blobs_fill_a_cell_at_three_fifths_of_its_capacity() {
        let usage = RawSpaceUsage { too_small_to_code: 600, ..RawSpaceUsage::default() };
        assert_eq!(RawSpaceBudget::new(ErasureScheme::FivePlusFour, 1_000).replication_overhead(usage), 400);
    }
}
