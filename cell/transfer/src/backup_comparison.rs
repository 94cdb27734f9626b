//! Computes the digests (checksums of an account's rows) that a restore of a backup chain would have, and compares them
//! with those in the backup. Stores nothing.
//!
//! The pages arrive newest first, so the first value of each row is the one that a restore would keep. The rows that
//! were seen must therefore be remembered. If there are too many, each pass over the pages handles only a share of
//! them.

use super::{digests, error::TransferError, export::TransferPage};
use bulkhead_cell_index::{
    cell_key::CellKey,
    digest::{BucketDigest, HashSum},
    feed::RowChange,
    format,
    keys::{
        self, buckets,
        owner::{RowOwner, owner_from_key},
        row_types::CredentialRowType,
    },
    move_state::BucketPage,
    record::BucketId,
};
use bulkhead_model::{AccessKeyId, AccountId, ClaimId};
use bulkhead_service::env::Rng;
use bulkhead_transfer::{
    call::{AccountDigests, Digest},
    chain_scan::PassOutcome,
    signing,
};
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct BackupComparison {
    account: AccountId,
    /// Decrypts the secrets in the pages.
    secrets_key: CellKey,
    expected: AccountDigests,
    /// Keeps tenants from choosing keys that have the same id in [`Pass::seen_rows`].
    salt: u128,
    rows_per_pass_max: usize,
    pass_count: usize,
    pass: Pass,
    sums: Sums,
}

#[derive(Default)]
struct Pass {
    number: usize,
    /// The number of rows in the pages so far, including repeated ones and those of other passes.
    row_count: usize,
    seen_rows: BTreeSet<u64>,
    /// The claim of each expected bucket. It is `None` from the page on that shows an earlier bucket of the same name,
    /// or none.
    claims: BTreeMap<String, Option<ClaimId>>,
}

#[derive(Default)]
struct Sums {
    account: HashSum,
    account_rows: u64,
    access_keys: BTreeMap<AccessKeyId, AccessKeyRows>,
    buckets: BTreeMap<String, BucketDigest>,
}

/// The rows of an access key count only if the key exists.
#[derive(Default)]
struct AccessKeyRows {
    has_credential: bool,
    hashes: Vec<HashSum>,
}

impl BackupComparison {
    pub fn new(
        account: AccountId,
        secrets_key: CellKey,
        expected: AccountDigests,
        rows_per_pass_max: usize,
        rng: &Rng,
    ) -> Self {
        Self {
            account,
            secrets_key,
            expected,
            salt: rng.u128(),
            rows_per_pass_max,
            pass_count: 1,
            pass: Pass::default(),
            sums: Sums::default(),
        }
    }

    /// Adds the rows of the next older page.
    pub fn add_page(&mut self, rows: &[u8]) -> Result<(), TransferError> {
        let TransferPage { page, .. } = format::decode(rows)?;
        page.rows.iter().try_for_each(|row| self.add_account_row(row))?;
        page.buckets.into_iter().try_for_each(|bucket| self.add_bucket(bucket))
    }

    fn add_account_row(&mut self, row: &RowChange) -> Result<(), TransferError> {
        if !self.is_newest_value("", row) {
            return Ok(());
        }
        let Some(hash) = digests::hash_account_row(self.account, row, &self.secrets_key)? else { return Ok(()) };

        if let RowOwner::AccessKey(id) = owner_from_key(keys::family_by_index(row.family_index)?, &row.key)? {
            let key_rows = self.sums.access_keys.entry(id).or_default();
            key_rows.has_credential |= CredentialRowType::of(&row.key) == Some(CredentialRowType::Credential);
            key_rows.hashes.push(hash);
        } else {
            self.sums.account.add(hash);
            self.sums.account_rows += 1;
        }
        Ok(())
    }

    fn add_bucket(&mut self, BucketPage { name, bucket_metadata, rows }: BucketPage) -> Result<(), TransferError> {
        let bucket = bucket_metadata.map(|metadata| metadata.bucket);
        let name_row = RowChange {
            family_index: buckets::FAMILY.index,
            key: buckets::by_name(&name).key.into(),
            value: bucket.as_ref().map(|bucket| format::encode(bucket).into()),
        };
        self.add_bucket_row(&name, &name_row)?;
        // If any other bucket still exists, the row for its name is difference enough.
        if !self.expected.buckets.contains_key(&name) {
            return Ok(());
        }

        let claim = bucket.map(|bucket| bucket.claim_id);
        let newest_claim = self.pass.claims.entry(name.clone()).or_insert(claim);
        if claim.is_none() || *newest_claim != claim {
            *newest_claim = None;
            return Ok(());
        }

        for row in rows {
            let key = keys::with_bucket_id(keys::family_by_index(row.family_index)?, &row.key, BucketId(0));
            self.add_bucket_row(&name, &RowChange { key: key.into(), ..row })?;
        }
        Ok(())
    }

    fn add_bucket_row(&mut self, bucket: &str, row: &RowChange) -> Result<(), TransferError> {
        if self.is_newest_value(bucket, row) && row.value.is_some() {
            let empty = BucketDigest { sum: HashSum::default(), row_count: 0, hashed_up_to: None };
            let digest = self.sums.buckets.entry(bucket.to_owned()).or_insert(empty);
            digest.apply_row_change(keys::family_by_index(row.family_index)?, &row.key, None, row.value.as_deref())?;
        }
        Ok(())
    }

    /// Whether the row belongs to this pass, and no newer page had it.
    fn is_newest_value(&mut self, bucket: &str, row: &RowChange) -> bool {
        let hash = signing::digest(&(self.salt, bucket, row.family_index, &row.key));
        self.pass.row_count += 1;
        hash % self.pass_count as u128 == self.pass.number as u128
            && !self.has_too_many_rows()
            && self.pass.seen_rows.insert(u64::try_from(hash >> 64).expect("half of 128 bits"))
    }

    fn has_too_many_rows(&self) -> bool {
        self.pass.seen_rows.len() > self.rows_per_pass_max
    }

    /// Must be called after the oldest page.
    pub fn end_pass(&mut self) -> PassOutcome {
        if self.has_too_many_rows() {
            // Start again with smaller shares. They differ in size, so leave some room.
            let row_count = self.pass.row_count + self.pass.row_count / 16;
            self.pass_count = row_count.div_ceil(self.rows_per_pass_max).max(self.pass_count.saturating_mul(2));
            self.pass = Pass::default();
            self.sums = Sums::default();
            return PassOutcome::NeedsAnotherPass;
        }

        self.pass = Pass { number: self.pass.number + 1, ..Pass::default() };
        if self.pass.number < self.pass_count {
            return PassOutcome::NeedsAnotherPass;
        }

        let Sums { mut account, mut account_rows, access_keys, buckets } = std::mem::take(&mut self.sums);
        for hash in access_keys.into_values().filter(|rows| rows.has_credential).flat_map(|rows| rows.hashes) {
            account.add(hash);
            account_rows += 1;
        }

        let to_digest = |digest: BucketDigest| Digest { rows: digest.row_count, checksum: digest.sum.0 };
        let actual = AccountDigests {
            presence: self.expected.presence,
            account: Digest { rows: account_rows, checksum: account.0 },
            buckets: buckets.into_iter().map(|(name, digest)| (name, to_digest(digest))).collect(),
        };
        self.expected.first_difference(&actual).map_or(PassOutcome::Equal, PassOutcome::Different)
    }
}
