//! Estimates the cost of a request in units, before the request is executed.
//!
//! One unit is the cost of a GET of a 4 KiB object: a linearizable read of the index and one lookup. The other costs
//! are relative to it and come from the measured CPU time per operation (see [`bulkhead_cell_limits`]). They only need
//! to be accurate to a factor of two, because the concurrency limit adapts by itself and all accounts are charged the
//! same costs.

use bulkhead_cell_limits::{
    BYTES_READ_PER_UNIT, BYTES_WRITTEN_PER_UNIT, COST_COMMIT, COST_INDEX_READ, DELETE_COMMAND_KEYS_MAX,
    DELETE_KEYS_MAX, DOCUMENT_BYTES_PER_DELETED_KEY, DOCUMENT_BYTES_PER_PART, INLINE_BYTES_MAX, KEYS_DELETED_PER_UNIT,
    KEYS_LISTED_PER_UNIT, LIST_KEYS_MAX, PART_NUMBER_MAX, PARTS_COMPLETED_PER_UNIT, STAGE_UNITS_MAX,
};
use bulkhead_s3::WorkKind;

/// The size that a request declares before its body is read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DeclaredRequestSize {
    /// The decoded length of the body. For an object, at most the length of the first chunk. `None` if not declared.
    pub body_bytes: Option<u64>,
    /// The `max-keys` parameter or its equivalent. `None` means the largest allowed value.
    pub max_keys: Option<u64>,
}

/// A cost in units.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cost(u32);

impl Cost {
    /// Creates a cost of at least one unit, because no work is free.
    pub fn from_units(units: u64) -> Self {
        Self(u32::try_from(units.max(1)).unwrap_or(u32::MAX))
    }

    /// Returns the cost at admission, which covers the first chunk of a body. Later chunks and the bytes of the
    /// response are charged as they are transferred ([`Cost::for_write`], [`Cost::for_read`]), because the client
    /// controls how long that takes. A body that is small enough to be stored inline in the index is covered by the
    /// cost of the commit.
    pub fn for_request(work_kind: WorkKind, declared: &DeclaredRequestSize) -> Self {
        let body_bytes = declared.body_bytes.unwrap_or(0);
        Self::from_units(match work_kind {
            WorkKind::Lookup => COST_INDEX_READ,
            WorkKind::ListPage(_) => {
                let listed_keys = declared.max_keys.unwrap_or(u64::MAX).min(LIST_KEYS_MAX as u64);
                COST_INDEX_READ + listed_keys / KEYS_LISTED_PER_UNIT
            }
            WorkKind::StoreBody if body_bytes > INLINE_BYTES_MAX as u64 => {
                Self::for_write(body_bytes).units().max(COST_COMMIT)
            }
            WorkKind::StoreBody | WorkKind::Commit => COST_COMMIT,
            WorkKind::AssembleParts => {
                let parts = (body_bytes / DOCUMENT_BYTES_PER_PART).min(PART_NUMBER_MAX.into());
                COST_COMMIT + parts / PARTS_COMPLETED_PER_UNIT
            }
            WorkKind::DeleteListedObjects => {
                let keys = (body_bytes / DOCUMENT_BYTES_PER_DELETED_KEY).clamp(1, DELETE_KEYS_MAX as u64);
                COST_COMMIT * keys.div_ceil(DELETE_COMMAND_KEYS_MAX as u64) + keys / KEYS_DELETED_PER_UNIT
            }
        })
    }

    /// Returns the cost of the index commit that follows the upload of a body.
    pub fn for_commit() -> Self {
        Self::from_units(COST_COMMIT)
    }

    /// Returns the cost of durably writing `bytes` on three nodes.
    pub fn for_write(bytes: u64) -> Self {
        Self::from_units(bytes.div_ceil(BYTES_WRITTEN_PER_UNIT))
    }

    /// Returns the cost of reading and verifying `bytes`.
    pub fn for_read(bytes: u64) -> Self {
        Self::from_units(bytes.div_ceil(BYTES_READ_PER_UNIT))
    }

    /// Returns the number of units that are charged to the account.
    pub fn units(self) -> u64 {
        self.0.into()
    }

    /// Returns the units of the concurrency limit that the work holds while it runs. The value is capped, so that any
    /// work fits within the minimum limit.
    pub fn held_units(self) -> u64 {
        self.units().min(STAGE_UNITS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_s3::Call;

    fn cost(call: Call, body_bytes: u64) -> u64 {
        Cost::for_request(call.work_kind(), &DeclaredRequestSize { body_bytes: Some(body_bytes), max_keys: None })
            .units()
    }

    #[test]
    fn small_read_costs_one_unit() {
        assert_eq!(cost(Call::GetObject, 0), 1);
        assert_eq!(Cost::for_read(4 << 10).units(), 1);
    }

    #[test]
    fn cost_depends_on_bytes_keys_and_commits() {
        assert_eq!(cost(Call::PutObject, 4 << 10), 4);
        assert_eq!(cost(Call::PutObject, 64 << 10), 4, "the cost of a commit is the minimum");
        assert_eq!(cost(Call::PutObject, (64 << 10) + 1), 4);
        assert_eq!(cost(Call::PutObject, 512 << 10), 16);
        assert_eq!(cost(Call::CopyObject, 512 << 10), 4, "CopyObject is charged later, as it reads and writes");
        assert_eq!(Cost::for_write(4 << 20).units(), 128);
        assert_eq!(Cost::for_read(1 << 20).units(), 8);
        assert_eq!(cost(Call::ListObjectsV2, 0), 51);

        let ten_keys = DeclaredRequestSize { body_bytes: None, max_keys: Some(10) };
        assert_eq!(Cost::for_request(Call::ListObjectsV2.work_kind(), &ten_keys).units(), 1);
        assert_eq!(cost(Call::DeleteObjects, 64 * 1_000), 4 * 4 + 500);
        assert_eq!(cost(Call::DeleteObjects, 60), 4);
        assert_eq!(cost(Call::CompleteMultipartUpload, 100 * 8), 4 + 2);

        assert_eq!(
            cost(Call::CompleteMultipartUpload, 8 << 20),
            4 + 2_500,
            "the part count is capped at the S3 maximum"
        );
    }

    #[test]
    fn writes_cost_at_least_a_commit_and_held_units_are_capped() {
        let maximum_size = DeclaredRequestSize { body_bytes: Some(u64::MAX), max_keys: Some(u64::MAX) };
        for call in Call::ALL {
            let cost = Cost::for_request(call.work_kind(), &DeclaredRequestSize::default()).units();
            assert!(cost >= if call.class().is_mutation() { COST_COMMIT } else { 1 }, "{}", call.name());
            assert!(Cost::for_request(call.work_kind(), &maximum_size).held_units() <= STAGE_UNITS_MAX);
        }
    }
}
