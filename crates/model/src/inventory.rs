//! An order-independent digest of a cell's inventory: its accounts, keys and bucket names. The cell and the control
//! plane each compute it from their own records. If the digests are equal, the records need not be compared
//! individually.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use crate::{AccessKeyId, AccountId, ClaimId, Epoch};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// Counts and digest of what a cell holds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "HoldingsSum")]
pub struct InventoryDigest {
    pub accounts: u64,
    pub keys: u64,
    pub buckets: u64,
    /// 32 hex digits.
    pub digest: String,
    /// The highest claim (numbered reservation of a bucket name) that was seen, whether or not a bucket was created
    /// under it. Not part of the comparison.
    pub last_claim: ClaimId,
}

impl InventoryDigest {
    /// The digest of an empty cell.
    pub fn empty() -> Self {
        InventoryHasher::default().finish()
    }

    /// Whether both summarize the same accounts, keys and buckets.
    pub fn matches(&self, other: &Self) -> bool {
        let Self { accounts, keys, buckets, digest, last_claim: _ } = self;
        (accounts, keys, buckets, digest) == (&other.accounts, &other.keys, &other.buckets, &other.digest)
    }
}

/// Computes an [`InventoryDigest`] incrementally.
#[derive(Debug, Clone, Copy, Default)]
pub struct InventoryHasher {
    accounts: u64,
    keys: u64,
    buckets: u64,
    row_hash_sum: u128,
    last_claim: ClaimId,
}

impl InventoryHasher {
    /// Adds an account. The versions of its limits and settings are part of the digest, because a control plane with
    /// older versions would send changes that the cell ignores.
    pub fn add_account(&mut self, account: AccountId, epoch: Epoch, limits_version: u64, settings_version: u64) {
        self.accounts += 1;
        self.add_row(&format!("account {account} {epoch} {limits_version} {settings_version}"));
    }

    /// Adds a key of an account's root user.
    pub fn add_key(&mut self, key: &AccessKeyId, account: AccountId) {
        self.keys += 1;
        self.add_row(&format!("key {key} {account}"));
    }

    pub fn add_bucket(&mut self, bucket: &str, account: AccountId, claim: ClaimId) {
        self.buckets += 1;
        self.record_claim(claim);
        self.add_row(&format!("bucket {bucket} {account} {claim}"));
    }

    /// Records a claim (numbered reservation of a bucket name). It affects only `last_claim`, not the digest.
    pub fn record_claim(&mut self, claim: ClaimId) {
        self.last_claim = self.last_claim.max(claim);
    }

    pub fn finish(&self) -> InventoryDigest {
        let Self { accounts, keys, buckets, row_hash_sum, last_claim } = *self;
        InventoryDigest { accounts, keys, buckets, digest: format!("{row_hash_sum:032x}"), last_claim }
    }

    fn add_row(&mut self, row: &str) {
        let hash: [u8; 32] = Sha256::digest(row).into();
        let hash_prefix = hash.first_chunk().copied().unwrap_or_default();
        self.row_hash_sum = self.row_hash_sum.wrapping_add(u128::from_be_bytes(hash_prefix));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_ignores_order_and_depends_on_every_field() {
        let account = |n| AccountId::new(AccountId::FIRST + n).expect("in range");
        let digest_of = |buckets: &[(&str, u64, u64)]| {
            let mut hasher = InventoryHasher::default();
            buckets.iter().for_each(|(name, owner, claim)| hasher.add_bucket(name, account(*owner), ClaimId(*claim)));
            hasher.finish()
        };

        let baseline = digest_of(&[("a", 1, 1), ("b", 1, 2)]);
        assert_eq!(digest_of(&[("b", 1, 2), ("a", 1, 1)]), baseline);
        for other in [[("a", 1, 1), ("c", 1, 2)], [("a", 1, 1), ("b", 2, 2)], [("a", 1, 1), ("b", 1, 3)]] {
            assert_ne!(digest_of(&other), baseline, "{other:?}");
        }
    }
}
