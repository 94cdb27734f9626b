//! Digests with which two copies of a bucket can be compared without reading their rows. A digest is the sum of the
//! hashes of all rows.
//!
//! The sum does not depend on the order of the rows. The state machine maintains it by adding the hash of each new row
//! and subtracting the hash of the old one, so it is exact at every position of the Raft log. Bucket ids and blob ids
//! are omitted, because they differ between cells.

use super::{
    encryption::Encryption,
    format::{self, Record},
    keys::{buckets, objects, parts, uploads, versions},
    record::{Bucket, BucketId, Layout, Object, Part, Upload},
};
use bulkhead_raft_store::{StateColumnFamily, StoreError};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// A sum of hashes, modulo 2²⁵⁶, as four 64-bit digits with the least significant first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HashSum(pub [u64; 4]);

impl HashSum {
    pub fn add(&mut self, hash: Self) {
        let mut carry = false;
        for (digit, other) in self.0.iter_mut().zip(hash.0) {
            let (sum, digit_carry) = digit.overflowing_add(other);
            let (sum, carry_overflow) = sum.overflowing_add(u64::from(carry));
            *digit = sum;
            carry = digit_carry || carry_overflow;
        }
    }

    pub fn subtract(&mut self, hash: Self) {
        // Adds the two's complement of the hash.
        self.add(Self(hash.0.map(|digit| !digit)));
        self.add(Self([1, 0, 0, 0]));
    }
}

/// The digest of a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketDigest {
    pub sum: HashSum,
    /// Number of rows in the sum.
    pub row_count: u64,
    /// The column family index and key of the last row that the sum includes. `None` if it includes all rows.
    pub hashed_up_to: Option<(u8, Vec<u8>)>,
}

impl BucketDigest {
    /// Whether the row is within the range that has been hashed so far, so that it is included in the sum whenever it
    /// exists.
    pub fn includes_row(&self, family: StateColumnFamily, key: &[u8]) -> bool {
        self.hashed_up_to.as_ref().is_none_or(|(last_family, last_key)| (family.index, key) <= (*last_family, last_key))
    }

    /// Updates the digest for a row whose value changes.
    ///
    /// # Errors
    /// Fails if a value cannot be decoded.
    pub fn apply_row_change(
        &mut self,
        family: StateColumnFamily,
        key: &[u8],
        old_value: Option<&[u8]>,
        new_value: Option<&[u8]>,
    ) -> Result<(), StoreError> {
        if let Some(old_value) = old_value {
            self.sum.subtract(hash_bucket_row(family, key, old_value)?);
            self.row_count = self.row_count.saturating_sub(1);
        }

        if let Some(new_value) = new_value {
            self.sum.add(hash_bucket_row(family, key, new_value)?);
            self.row_count += 1;
        }
        Ok(())
    }
}

/// Hashes a row of a bucket, omitting the fields that differ between cells.
fn hash_bucket_row(family: StateColumnFamily, key: &[u8], value: &[u8]) -> Result<HashSum, StoreError> {
    let is_by_name_row = family == buckets::FAMILY && buckets::is_by_name_key(key);
    let key = match family {
        buckets::FAMILY if is_by_name_row => key.to_vec(),
        // Keys in `buckets` start with a one-byte row type, followed by the bucket id. Hash only the row type.
        buckets::FAMILY => key.iter().take(1).copied().collect(),
        _ => key.get(8..).unwrap_or_default().to_vec(),
    };

    let value = match family {
        buckets::FAMILY if is_by_name_row => normalize::<Bucket>(value, |bucket| bucket.id = BucketId(0))?,
        objects::FAMILY => normalize(value, clear_blob_references)?,
        versions::FAMILY if !versions::is_delete_marker(&key) => normalize(value, clear_blob_references)?,
        uploads::FAMILY => normalize::<Upload>(value, |upload| clear_origin_blob_ids(&mut upload.encryption))?,
        parts::FAMILY => normalize::<Part>(value, |part| (part.segments, part.origin_blob_ids) = Default::default())?,
        buckets::FAMILY | versions::FAMILY => value.to_vec(),
        StateColumnFamily { name, .. } => {
            return Err(StoreError::Corrupt {
                subject: "a row of a bucket",
                reason: format!("family {name} has none"),
            });
        }
    };

    Ok(hash_unnormalized_row(family, &key, &value))
}

/// Hashes a row as it is, without omitting any fields.
pub fn hash_unnormalized_row(family: StateColumnFamily, key: &[u8], value: &[u8]) -> HashSum {
    let lengths = [key.len() as u64, value.len() as u64].map(u64::to_be_bytes);
    let hash: [u8; 32] = Sha256::new()
        .chain_update([family.index])
        .chain_update(lengths.concat())
        .chain_update(key)
        .chain_update(value)
        .finalize()
        .into();

    let (digits, _) = hash.as_chunks::<8>();
    let mut sum = HashSum::default();
    for (target, digit) in sum.0.iter_mut().zip(digits) {
        *target = u64::from_be_bytes(*digit);
    }
    sum
}

fn clear_blob_references(object: &mut Object) {
    object.layout = Layout::Segments(Vec::new());
    clear_origin_blob_ids(&mut object.encryption);
}

fn clear_origin_blob_ids(encryption: &mut Option<Encryption>) {
    if let Some(encryption) = encryption {
        encryption.origin_blob_ids.clear();
    }
}

/// Re-encodes a value after resetting the fields that differ between cells.
fn normalize<T: Record>(value: &[u8], clear_local_fields: impl FnOnce(&mut T)) -> Result<Vec<u8>, StoreError> {
    let mut record = format::decode(value)?;
    clear_local_fields(&mut record);
    Ok(format::encode(&record))
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn subtracting_a_hash_undoes_adding_it(a: [u64; 4], b: [u64; 4]) {
            let mut sum = HashSum(a);
            sum.add(HashSum(b));
            sum.subtract(HashSum(b));
            proptest::prop_assert_eq!(sum, HashSum(a));
        }
    }
}
