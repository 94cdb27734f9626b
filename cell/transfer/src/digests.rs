//! Computes an account's digests (checksums of its index rows), without side effects. Equal digests prove that two
//! cells have the same metadata for the account.
//!
//! The index maintains bucket digests incrementally as it applies commands, so the cost does not depend on the number
//! of objects. Secrets are hashed after decryption.

use super::error::TransferError;
use bulkhead_cell_index::{
    account_scan,
    cell_key::CellKey,
    digest::{self, HashSum},
    encryption::AccountKey,
    feed::{self, RowChange},
    format,
    keys::{
        self, accounts, credentials, queues,
        row_types::{AccountRowType, CredentialRowType, RowCategory},
        undo,
    },
    move_state::{self, UNSERVED_EPOCH},
    record::{Account, BucketId},
};
use bulkhead_model::AccountId;
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_transfer::call::{AccountDigests, Digest};

/// Computes the account's digests.
///
/// # Errors
/// Fails if a rewind is running, the digest of a bucket is incomplete, or `cell_key` cannot decrypt a secret.
pub fn compute(
    view: &dyn StateReader,
    account: AccountId,
    cell_key: &CellKey,
) -> Result<AccountDigests, TransferError> {
    // Fail during a rewind, so that the account cannot move. A rewind's progress is not transferred, so another cell
    // could not finish it.
    if undo::running_rewind_marker(account).get(view)?.is_some() {
        return Err(TransferError::RewindInProgress);
    }
    compute_ignoring_rewind(view, account, cell_key)
}

/// Like [`compute`], but also allowed during a rewind. Use it only for accounts that are not moving.
///
/// # Errors
/// Fails if the digest of a bucket is incomplete, or `cell_key` cannot decrypt a secret.
pub fn compute_ignoring_rewind(
    view: &dyn StateReader,
    account: AccountId,
    cell_key: &CellKey,
) -> Result<AccountDigests, TransferError> {
    // An account that has never moved has no row for its secret.
    let secret_row = accounts::secret(account);
    let mut hash_sum =
        digest::hash_unnormalized_row(accounts::FAMILY, &secret_row.key, &cell_key.account_secret(view, account)?);
    let mut row_count = 1;

    let mut rows = account_scan::account_rows(view, account, &[RowCategory::Tenant], &[], usize::MAX)?;
    rows.retain(|row| row.key != secret_row.key);
    for row in rows.into_iter().chain(account_scan::access_key_rows(view, account)?) {
        if let Some(hash) = hash_account_row(account, &row, cell_key)? {
            hash_sum.add(hash);
            row_count += 1;
        }
    }

    let queue_totals = queues::totals(account).get(view)?.unwrap_or_default();
    hash_sum.add(queue_totals.checksum);
    row_count += queue_totals.messages;

    let bucket_digest =
        |(name, bucket): (String, bulkhead_cell_index::record::Bucket)| match digest_if_complete(view, bucket.id)? {
            Some(digest) => Ok((name, digest)),
            None => Err(TransferError::DigestNotReady(name)),
        };

    Ok(AccountDigests {
        presence: move_state::load(view, account)?.presence,
        account: Digest { rows: row_count, checksum: hash_sum.0 },
        buckets: account_scan::buckets(view, account)?.into_iter().map(bucket_digest).collect::<Result<_, _>>()?,
    })
}

/// Hashes a row of the account itself or of one of its access keys. Returns `None` if the row is deleted, or if the
/// account's digest does not cover it.
pub(super) fn hash_account_row(
    account: AccountId,
    RowChange { family_index, key, value }: &RowChange,
    cell_key: &CellKey,
) -> Result<Option<HashSum>, TransferError> {
    let Some(value) = value else { return Ok(None) };
    let family = keys::family_by_index(*family_index)?;
    let hash = |value: &[u8]| Some(digest::hash_unnormalized_row(family, key, value));
    if family == credentials::FAMILY {
        if CredentialRowType::of(key) != Some(CredentialRowType::Credential) {
            return Ok(hash(value));
        }
        let secret = cell_key.decrypt_secret(&credentials::parse_access_key(&key[1..])?, &format::decode(value)?);
        return Ok(hash(secret.map_err(|_| TransferError::UndecryptableSecrets)?.as_bytes()));
    }

    Ok(match AccountRowType::of(key) {
        Some(AccountRowType::Secret) => {
            let secret = cell_key.decrypt_account_secret(account, &format::decode(value)?);
            hash(&secret.map_err(|_| TransferError::UndecryptableSecrets)?)
        }
        Some(AccountRowType::AccountKey) => hash(&format::decode::<AccountKey>(value)?.id.0),
        Some(AccountRowType::Record) => {
            hash(&format::encode(&Account { epoch: UNSERVED_EPOCH, ..format::decode(value)? }))
        }
        Some(row_type) if row_type.category() == RowCategory::Usage => None,
        Some(_) | None => hash(value),
    })
}

/// Returns the account's buckets whose digests do not cover all of their rows yet.
pub fn buckets_with_incomplete_digest(view: &dyn StateReader, account: AccountId) -> Result<Vec<BucketId>, StoreError> {
    let mut incomplete_buckets = Vec::new();
    for (_, bucket) in account_scan::buckets(view, account)? {
        if digest_if_complete(view, bucket.id)?.is_none() {
            incomplete_buckets.push(bucket.id);
        }
    }
    Ok(incomplete_buckets)
}

fn digest_if_complete(view: &dyn StateReader, bucket: BucketId) -> Result<Option<Digest>, StoreError> {
    let digest = feed::bucket_digest(view, bucket)?.filter(|digest| digest.hashed_up_to.is_none());
    Ok(digest.map(|digest| Digest { rows: digest.row_count, checksum: digest.sum.0 }))
}
