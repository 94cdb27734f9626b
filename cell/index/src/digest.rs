//! Digests that prove two copies of a bucket equal, without reading them: the sum of a hash of each row.
//!
//! A sum does not depend on the order of its rows, and `apply` keeps it: the hash of a new row is added, that of the old one subtracted. So it is exact at
//! every position of the log. What differs between cells is left out: ids of buckets and blobs.

use super::{
    encryption::Encryption,
    format::{self, Record},
    keys::{buckets, objects, parts, uploads, versions},
    record::{Bucket, BucketId, Layout, Object, Part, Upload},
};
use bulkhead_replica::{Family, StoreError};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// A sum of hashes, modulo 2²⁵⁶. The lowest digit comes first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sum(pub [u64; 4]);

impl Sum {
    pub fn add(&mut self, hash: Self) {
        let mut carry = false;
        for (digit, other) in self.0.iter_mut().zip(hash.0) {
            let (sum, first) = digit.overflowing_add(other);
            let (sum, second) = sum.overflowing_add(u64::from(carry));
            *digit = sum;
            carry = first || second;
        }
    }

    pub fn subtract(&mut self, hash: Self) {
        // The complement of the hash, and one.
        self.add(Self(hash.0.map(|digit| !digit)));
        self.add(Self([1, 0, 0, 0]));
    }
}

/// The digest of a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketDigest {
    pub sum: Sum,
    /// Number of rows in the sum.
    pub rows: u64,
    /// The last row that is in the sum, by its family and key; `None` when all are.
    pub to: Option<(u8, Vec<u8>)>,
}

impl BucketDigest {
    /// Whether a row is in the sum, or will be once it exists.
    pub fn has(&self, family: Family, key: &[u8]) -> bool {
        self.to.as_ref().is_none_or(|(last, to)| (family.index, key) <= (*last, to))
    }

    /// Takes account of a row whose value changes.
    ///
    /// # Errors
    /// When a value does not decode.
    pub fn change(
        &mut self,
        family: Family,
        key: &[u8],
        before: Option<&[u8]>,
        after: Option<&[u8]>,
    ) -> Result<(), StoreError> {
        if let Some(before) = before {
            self.sum.subtract(hash(family, key, before)?);
            self.rows = self.rows.saturating_sub(1);
        }
        if let Some(after) = after {
            self.sum.add(hash(family, key, after)?);
            self.rows += 1;
        }
        Ok(())
    }
}

/// The hash of a row of a bucket, without what differs between cells.
fn hash(family: Family, key: &[u8], value: &[u8]) -> Result<Sum, StoreError> {
    let is_named = family == buckets::FAMILY && buckets::is_by_name(key);
    let key = match family {
        buckets::FAMILY if is_named => key.to_vec(),
        // The tag in front of the bucket's id.
        buckets::FAMILY => key.iter().take(1).copied().collect(),
        _ => key.get(8..).unwrap_or_default().to_vec(),
    };
    let value = match family {
        buckets::FAMILY if is_named => same::<Bucket>(value, |bucket| bucket.id = BucketId(0))?,
        objects::FAMILY => same(value, without_blobs)?,
        versions::FAMILY if !versions::is_marker(&key) => same(value, without_blobs)?,
        uploads::FAMILY => same::<Upload>(value, |upload| without_origins(&mut upload.encryption))?,
        parts::FAMILY => same::<Part>(value, |part| (part.segments, part.origins) = Default::default())?,
        buckets::FAMILY | versions::FAMILY => value.to_vec(),
        Family { name, .. } => {
            return Err(StoreError::Corrupt { what: "a row of a bucket", why: format!("family {name} has none") });
        }
    };
    Ok(leaf(family, &key, &value))
}

/// The hash of a row as it is.
pub fn leaf(family: Family, key: &[u8], value: &[u8]) -> Sum {
    let lengths = [key.len() as u64, value.len() as u64].map(u64::to_be_bytes);
    let hash: [u8; 32] = Sha256::new()
        .chain_update([family.index])
        .chain_update(lengths.concat())
        .chain_update(key)
        .chain_update(value)
        .finalize()
        .into();
    let (digits, _) = hash.as_chunks::<8>();
    let mut sum = Sum::default();
    for (to, digit) in sum.0.iter_mut().zip(digits) {
        *to = u64::from_be_bytes(*digit);
    }
    sum
}

fn without_blobs(object: &mut Object) {
    object.layout = Layout::Segments(Vec::new());
    without_origins(&mut object.encryption);
}

fn without_origins(encryption: &mut Option<Encryption>) {
    if let Some(encryption) = encryption {
        encryption.origins.clear();
    }
}

/// The value with the fields that differ between cells set to the same.
fn same<T: Record>(value: &[u8], set: impl FnOnce(&mut T)) -> Result<Vec<u8>, StoreError> {
    let mut record = format::decode(value)?;
    set(&mut record);
    Ok(format::encode(&record))
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn a_sum_forgets_what_is_subtracted(a: [u64; 4], b: [u64; 4]) {
            let mut sum = Sum(a);
            sum.add(Sum(b));
            sum.subtract(Sum(b));
            proptest::prop_assert_eq!(sum, Sum(a));
        }
    }
}
